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
        - port: 7400
        - port: 8080
        - port: 9092
        {{- if ((.Values.config).kafka).internal_addr | toString | regexMatch ":[0-9]+$" }}
        - port: {{ regexFind "[0-9]+$" .Values.config.kafka.internal_addr }}
        {{- else if (.Values.externalAccess).enabled }}
        - port: 9094
        {{- end }}
      {{- with (.Values.networkPolicy).clients }}
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: altair-apply, app.kubernetes.io/instance: {{ $.Release.Name }} }
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
