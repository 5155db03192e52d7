{{- if dig "enabled" true (.Values.networkPolicy | default dict) }}
# Without TLS, any host that reaches the inter-broker port is trusted as a broker.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "altair.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "altair.labels" . | nindent 14 }}
    - ports:
        {{- range include "altair.clientPorts" . | fromYaml }}
        - port: {{ . }}
        {{- end }}
      {{- with (.Values.networkPolicy).clients }}
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: altair-apply, app.kubernetes.io/instance: {{ quote $.Release.Name }} }
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
