{{- /* The name of the Secret with the administrator's password. Empty without authentication. */}}
{{- define "altair.adminSecret" -}}
{{- if .Values.security.secret }}{{ .Values.security.secret }}
{{- else if .Values.security.enabled }}{{ include "altair.name" . }}-admin
{{- end }}
{{- end }}

{{- /* Not empty if the chart generates the certificate authority. */}}
{{- define "altair.generatesCa" -}}
{{- if and .Values.security.enabled (not .Values.tls.secret) (not (.Values.tls.certManager).enabled) }}true{{ end }}
{{- end }}

{{- /* The name of the Secret with the brokers' certificate, or with the generated CA. Empty without TLS. */}}
{{- define "altair.tlsSecret" -}}
{{- if .Values.tls.secret }}{{ .Values.tls.secret }}
{{- else if (.Values.tls.certManager).enabled }}{{ include "altair.name" . }}-tls
{{- else if .Values.security.enabled }}{{ include "altair.name" . }}-ca
{{- end }}
{{- end }}

{{- /* The name of the Secret whose ca.crt the brokers and their clients trust. Empty without TLS. */}}
{{- define "altair.caSecret" -}}
{{- .Values.tls.caSecret | default (include "altair.tlsSecret" .) }}
{{- end }}

{{- /* The comma-separated hosts of the brokers' certificate. Wildcards keep them independent of `replicas`. */}}
{{- define "altair.certificateHosts" -}}
{{- $name := include "altair.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (print $service ".svc") (print $service ".svc.cluster.local") (printf "*.%s-peers.%s.svc" $name .Release.Namespace) "localhost" "127.0.0.1" }}
{{- if (.Values.externalAccess).enabled }}
{{- with .Values.externalAccess.domain }}{{ $hosts = append $hosts (print "*." .) }}{{ end }}
{{- range .Values.externalAccess.hosts }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}
{{- concat $hosts (.Values.tls.extraHosts | default list) | uniq | join "," }}
{{- end }}

{{- define "altair.podSecurityContext" -}}
securityContext:
  runAsNonRoot: true
  {{- if not .Values.openShift }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "altair.containerSecurityContext" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
