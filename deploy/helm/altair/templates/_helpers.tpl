{{- /* `helm upgrade --reuse-values` omits the defaults of newer values, so templates allow them to be absent. */}}

{{- define "altair.name" -}}
{{- if contains "altair" .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-altair" (.Release.Name | trunc 43 | trimSuffix "-") }}{{ end }}
{{- end }}

{{- define "altair.labels" -}}
app.kubernetes.io/name: altair
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- /* The seed brokers bootstrap the cluster, and brokers that are added later join through them. */}}
{{- define "altair.seeds" -}}
{{- $name := include "altair.name" . }}
{{- range $number := untilStep 1 (int (add1 (min 3 .Values.replicas))) 1 }}
{{- printf "- %s-%d.%s-peers.${ALTAIR_NAMESPACE}.svc:7500\n" $name $number $name }}
{{- end }}
{{- end }}

{{- /* A wildcard address as a YAML scalar. The argument is a list of the root context and the port. */}}
{{- define "altair.listenAddress" -}}
{{- if eq (toString (first .).Values.ipFamily) "IPv6" }}"[::]:{{ last . }}"{{ else }}0.0.0.0:{{ last . }}{{ end }}
{{- end }}

{{- define "altair.config" -}}
node:
  id: ${ALTAIR_NUMBER}
  rack: ${ALTAIR_ZONE:-}
  # Gives Services time to stop routing clients to a broker before it shuts down.
  stop_delay_ms: 5s
cluster:
  name: {{ include "altair.name" . }}
  seeds: {{- include "altair.seeds" . | trim | nindent 4 }}
  bootstrap_expect: {{ min 3 .Values.replicas }}
grpc:
  addr: {{ include "altair.listenAddress" (list . 7400) }}
http:
  addr: {{ include "altair.listenAddress" (list . 8080) }}
peer:
  addr: {{ include "altair.listenAddress" (list . 7500) }}
  advertise: ${ALTAIR_POD}.{{ include "altair.name" . }}-peers.${ALTAIR_NAMESPACE}.svc:7500
storage:
  data_dir: /var/lib/altair
telemetry:
  log_format: json
{{- if include "altair.tlsSecret" . }}
{{- $files := empty (include "altair.generatesCa" .) | ternary "/etc/altair/tls" "/run/altair/broker" }}
tls:
  mode: required
  cert: {{ $files }}.crt
  key: {{ $files }}.key
  ca: /etc/altair/ca.crt
  {{- if .Values.tls.clientsCaSecret }}
  clients_ca: /etc/altair/clients-ca.crt
  {{- end }}
{{- else if or .Values.tls.caSecret .Values.tls.clientsCaSecret }}
{{- fail "A CA in tls.caSecret or tls.clientsCaSecret requires TLS: set security.enabled, tls.secret or tls.certManager.enabled" }}
{{- end }}
{{- if (.Values.encryption).secret }}
encryption:
  keys_file: /etc/altair/disk.keys
{{- end }}
{{- with (.Values.remoteStorage).url }}
remote_storage:
  url: {{ quote . }}
  {{- with $.Values.remoteStorage.endpoint }}
  endpoint: {{ quote . }}
  {{- end }}
{{- end }}
{{- if include "altair.adminSecret" . }}
security:
  enabled: true
  admin:
    password: ${ALTAIR_ADMIN_PASSWORD}
{{- end }}
{{- end }}

{{- /* The configuration that all brokers share: the generated settings, `config` and the ingress host. */}}
{{- define "altair.sharedConfig" -}}
{{- $host := and (.Values.ingress).enabled .Values.ingress.host }}
{{- if or .Values.config $host }}
{{- $config := mergeOverwrite (include "altair.config" . | fromYaml) (deepCopy (.Values.config | default dict)) }}
{{- if $host }}
{{- $hosts := $config.http.hosts | default list }}
{{- if kindIs "string" $hosts }}{{ $hosts = nospace $hosts | splitList "," }}{{ end }}
{{- $_ := set $config.http "hosts" (append $hosts $host | uniq) }}
{{- end }}
{{- toYaml $config }}
{{- else }}
{{- include "altair.config" . }}
{{- end }}
{{- end }}

{{- /* The ports of the client listeners by name, as YAML. `config` can move them, with nested or dotted keys. */}}
{{- define "altair.clientPorts" -}}
{{- $config := .Values.config | default dict }}
{{- $ports := dict "grpc" 7400 "http" 8080 "kafka" 9092 }}
{{- if (.Values.externalAccess).enabled }}{{ $_ := set $ports "secondKafka" 9094 }}{{ end }}
{{- range $name, $key := dict "grpc" "grpc.addr" "http" "http.addr" "kafka" "kafka.addr" "secondKafka" "kafka.internal_addr" }}
{{- $path := splitList "." $key }}
{{- $address := get $config $key | default (get (get $config (first $path) | default dict) (last $path)) }}
{{- with toString $address | regexFind ":[0-9]+$" | trimPrefix ":" | atoi }}{{ $_ := set $ports $name . }}{{ end }}
{{- end }}
{{- toYaml $ports }}
{{- end }}

{{- /* The external addresses of a broker, as YAML. The argument is a list of the root context and the broker ID. */}}
{{- define "altair.external" -}}
{{- $root := first . }}
{{- $id := last . }}
{{- $access := $root.Values.externalAccess }}
{{- $host := get ($access.hosts | default dict) (toString $id) }}
{{- if and $access.domain (not $host) }}
{{- $host = printf "%s-%d.%s" (include "altair.name" $root) $id $access.domain }}
dnsName: {{ $host }}
{{- end }}
{{- $ports := dict "kafka" 9092 "grpc" 7400 }}
{{- if not (and $host (eq (toString $access.type) "LoadBalancer")) }}
{{- $ports = dict "kafka" (add ($access.kafkaNodePortBase | default 30010) $id) "grpc" (add ($access.grpcNodePortBase | default 30040) $id) }}
nodePorts: {{ toJson $ports }}
{{- end }}
host: {{ quote $host }}
{{- if contains ":" $host }}{{ $host = printf "[%s]" $host }}{{ end }}
{{- $nodeHost := eq (toString $root.Values.ipFamily) "IPv6" | ternary "[${ALTAIR_NODE_IP}]" "${ALTAIR_NODE_IP}" }}
{{- range $protocol, $port := $ports }}
{{ $protocol }}: "{{ $host | default $nodeHost }}:{{ $port }}"
{{- end }}
{{- end }}

{{- define "altair.createsServiceAccount" -}}
{{- if and (or (.Values.serviceAccount).create (.Values.rackAwareness).enabled) (not .Values.pod.serviceAccountName) }}true{{ end }}
{{- end }}

{{- define "altair.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- /* Converts a quantity to bytes for comparison, because Kubernetes normalizes 1024Gi to 1Ti. */ -}}
{{- define "altair.bytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- range until (get (dict "" 0 "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit)) }}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) }}
{{- end }}
{{- $bytes }}
{{- end -}}
