{{- $name := include "altair.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- include "altair.checkSecurityDowngrade" (list . $existing) }}
{{- with $existing }}
{{- include "altair.checkPodsReady" (list $ .) }}
{{- /* Kubernetes rejects a new volume size in an existing StatefulSet, so fail early with instructions. */}}
{{- $size := (index .spec.volumeClaimTemplates 0).spec.resources.requests.storage }}
{{- if ne (include "altair.bytes" $size) (include "altair.bytes" $.Values.storage.size) }}
{{- $patch := printf "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%s\"}}}}" $.Values.storage.size }}
{{- fail (printf "storage.size is %s, but the existing volumes are %s. Expand each broker's volume, delete the StatefulSet while keeping its pods, then run this upgrade again:\n\n  kubectl -n %s patch pvc data-%s-1 -p '%s'    # repeat for each broker\n  kubectl -n %s delete statefulset %s --cascade=orphan" $.Values.storage.size $size $.Release.Namespace $name $patch $.Release.Namespace $name) }}
{{- end }}
{{- end }}
{{- $scheme := empty (include "altair.tlsSecret" .) | ternary "HTTP" "HTTPS" }}
{{- $external := (.Values.externalAccess).enabled }}
{{- $ports := include "altair.clientPorts" . | fromYaml }}
{{- $generatesCa := include "altair.generatesCa" . }}
{{- $readsNode := (.Values.rackAwareness).enabled }}
{{- $configFile := empty $external | ternary "/etc/altair/altair.yaml" "/etc/altair/altair-$(ALTAIR_NUMBER).yaml" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "altair.name" . }}-peers
  replicas: {{ .Values.replicas }}
  # The pod {{ include "altair.name" . }}-1 runs broker 1.
  ordinals: { start: 1 }
  # A broker becomes ready only when it can reach a quorum, so all pods must start in parallel. Rolling
  # updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ hasKey .Values "minReadySeconds" | ternary .Values.minReadySeconds 10 | int }}
  {{- $strategy := merge (deepCopy (.Values.updateStrategy | default dict)) (dict "type" "RollingUpdate") }}
  {{- /* Kubernetes rejects OnDelete unless the patch also removes the rollingUpdate that it has defaulted. */}}
  {{- if eq $strategy.type "OnDelete" }}{{ $_ := set $strategy "rollingUpdate" nil }}{{ end }}
  updateStrategy: {{- toYaml $strategy | nindent 4 }}
  selector:
    matchLabels: {{- include "altair.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "altair.labels" . | nindent 8 }}
        {{- with omit (.Values.podLabels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A configuration change triggers a rolling restart.
        checksum/config: {{ include "altair.sharedConfig" . | sha256sum }}
        {{- if $external }}
        checksum/addresses: {{ pick .Values.externalAccess "type" "domain" "hosts" "kafkaNodePortBase" "grpcNodePortBase" | toJson | sha256sum }}
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Shutdown takes 5 s for Services to update, then up to 20 s to transfer leadership and flush data.
      terminationGracePeriodSeconds: {{ dig "terminationGracePeriodSeconds" 60 .Values.pod | toJson }}
      automountServiceAccountToken: {{ dig "automountServiceAccountToken" false .Values.pod | toJson }}
      enableServiceLinks: {{ dig "enableServiceLinks" false .Values.pod | toJson }}
      {{- if not (hasKey .Values.pod "securityContext") }}
      {{- include "altair.podSecurityContext" . | nindent 6 }}
      {{- end }}
      {{- if include "altair.createsServiceAccount" . }}
      serviceAccountName: {{ $name }}
      {{- end }}
      {{- if not (hasKey .Values.pod "affinity") }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "altair.labels" . | nindent 20 }}
      {{- end }}
      {{- with omit .Values.pod "initContainers" "containers" "volumes" "terminationGracePeriodSeconds" "automountServiceAccountToken" "enableServiceLinks" }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- if or $generatesCa $readsNode .Values.pod.initContainers }}
      initContainers:
        {{- if $generatesCa }}
        {{- include "altair.certificateContainer" . | nindent 8 }}
        {{- end }}
        {{- if $readsNode }}
        {{- include "altair.zoneContainer" (list . $configFile) | nindent 8 }}
        {{- $configFile = "/run/altair/altair.yaml" }}
        {{- end }}
        {{- with .Values.pod.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: altair
          {{- include "altair.image" . | nindent 10 }}
          args: [serve, --config, {{ $configFile }}]
          env:
            - name: ALTAIR_POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ALTAIR_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ALTAIR_NUMBER
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # Empty if Kubernetes does not label pods with their zone.
            - name: ALTAIR_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- with include "altair.adminSecret" . }}
            - name: ALTAIR_ADMIN_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: password } }
            {{- end }}
            {{- if $external }}
            - name: ALTAIR_NODE_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            {{- end }}
            {{- with (.Values.remoteStorage).region }}
            - { name: AWS_REGION, value: {{ quote . }} }
            {{- end }}
            {{- with $secret := (.Values.remoteStorage).secret }}
            {{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - name: {{ . }}
              valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ . }} } }
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: grpc, containerPort: {{ $ports.grpc }} }
            - { name: http, containerPort: {{ $ports.http }} }
            - { name: kafka, containerPort: {{ $ports.kafka }} }
            - { name: peer, containerPort: 7500 }
            {{- if $external }}
            - { name: kafka-external, containerPort: {{ $ports.secondKafka }} }
            {{- end }}
          # Allows up to an hour for log recovery after a crash.
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 1800
          # Checks only that the process responds, because a restart cannot restore a lost quorum.
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A restarted broker becomes ready when its replicas have caught up, so that the next one can stop.
          readinessProbe:
            httpGet: { path: "/health/ready?catch_up=rollout", port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "altair.containerSecurityContext" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/altair }
            - { name: config, mountPath: /etc/altair }
            {{- if or $generatesCa $readsNode }}
            - { name: generated, mountPath: /run/altair, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.pod.containers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ include "altair.name" . }} }
              {{- if .Values.tls.caSecret }}
              - secret: { name: {{ quote .Values.tls.caSecret }}, items: [{ key: ca.crt, path: ca.crt }] }
              {{- if not $generatesCa }}
              - secret:
                  name: {{ include "altair.tlsSecret" . | quote }}
                  items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
              {{- end }}
              {{- else if include "altair.tlsSecret" . }}
              - secret: { name: {{ include "altair.tlsSecret" . | quote }}{{ if $generatesCa }}, items: [{ key: ca.crt, path: ca.crt }]{{ end }} }
              {{- end }}
              {{- with .Values.tls.clientsCaSecret }}
              - secret: { name: {{ quote . }}, items: [{ key: ca.crt, path: clients-ca.crt }] }
              {{- end }}
              {{- with (.Values.encryption).secret }}
              - secret: { name: {{ quote . }}, items: [{ key: disk.keys, path: disk.keys }] }
              {{- end }}
        {{- if or $generatesCa $readsNode }}
        - { name: generated, emptyDir: { medium: Memory } }
        {{- end }}
        {{- if $generatesCa }}
        - { name: ca, secret: { secretName: {{ $name }}-ca, defaultMode: 0440 } }
        {{- end }}
        {{- if $readsNode }}
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
        {{- end }}
        {{- with concat (.Values.extraVolumes | default list) (.Values.pod.volumes | default list) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
