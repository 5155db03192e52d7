{{- define "altair.cliContainer" -}}
{{ include "altair.image" . }}
env:
  - { name: ALTAIR_ADDR, value: "{{ include "altair.name" . }}.{{ .Release.Namespace }}.svc:7400" }
  {{- if include "altair.tlsSecret" . }}
  - { name: ALTAIR_CA, value: /etc/altair/ca.crt }
  {{- end }}
  {{- with include "altair.adminSecret" . }}
  - { name: ALTAIR_USER, value: {{ ((($.Values.config).security).admin).name | default "admin" | quote }} }
  - name: ALTAIR_PASSWORD
    valueFrom: { secretKeyRef: { name: {{ quote . }}, key: password } }
  {{- end }}
  {{- with .Values.apply.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources:
  requests: { cpu: 50m, memory: 64Mi }
  limits: { memory: 256Mi }
{{ include "altair.containerSecurityContext" . }}
volumeMounts:
  - { name: config, mountPath: /etc/altair }
{{- end }}

{{- if (.Values.apply).resources }}
{{- $name := printf "%s-apply" (include "altair.name" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "altair.labels" . | nindent 4 }}
data:
  resources.yaml: {{ toYaml .Values.apply.resources | printf "%s\n" | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "altair.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 3
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      # These labels must not match the selectors of the brokers' Services, disruption budget and network policy.
      labels: { app.kubernetes.io/name: altair-apply, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- if not (hasKey .Values.pod "securityContext") }}
      {{- include "altair.podSecurityContext" . | nindent 6 }}
      {{- end }}
      {{- with pick .Values.pod "imagePullSecrets" "nodeSelector" "tolerations" "securityContext" "serviceAccountName" }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      initContainers:
        - name: wait
          args: [cli, --timeout, 5m, cluster, health, --wait]
          {{- include "altair.cliContainer" . | nindent 10 }}
      containers:
        - name: apply
          args: {{ concat (list "cli" "--timeout" "1m" "apply" "--file" "/etc/altair/resources.yaml") (.Values.apply.extraArgs | default list) | toJson }}
          {{- include "altair.cliContainer" . | nindent 10 }}
      volumes:
        - name: config
          projected:
            sources:
              - configMap: { name: {{ $name }} }
              {{- with include "altair.caSecret" . }}
              - secret: { name: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] }
              {{- end }}
{{- end }}
