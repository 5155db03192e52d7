{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- /* The broker limits the size of requests itself. */}}
{{- $annotations := dict "nginx.ingress.kubernetes.io/proxy-body-size" "0" }}
{{- if include "altair.tlsSecret" . }}
{{- $_ := set $annotations "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
{{- /* Behind TLS, the broker cannot detect that a password reached the controller in cleartext. */}}
{{- $_ = set $annotations "nginx.ingress.kubernetes.io/force-ssl-redirect" "true" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
  annotations: {{- mergeOverwrite $annotations ($ingress.annotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - { secretName: {{ quote . }}, hosts: {{ list $ingress.host | compact | toJson }} }
  {{- end }}
  rules:
    - http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: {{ include "altair.name" . }}, port: { name: http } } }
      {{- with $ingress.host }}
      host: {{ quote . }}
      {{- end }}
{{- end }}
