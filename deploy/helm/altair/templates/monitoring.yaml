{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "altair.name" . }}
  labels:
    {{- include "altair.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The alert rules expect the job name `altair`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "altair.labels" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: http
      {{- if include "altair.tlsSecret" . }}
      scheme: https
      tlsConfig:
        ca: { secret: { name: {{ include "altair.caSecret" . | quote }}, key: ca.crt } }
        serverName: {{ include "altair.name" . }}.{{ .Release.Namespace }}.svc
      {{- end }}
      {{- with .Values.monitoring.secret }}
      basicAuth:
        username: { name: {{ quote . }}, key: username }
        password: { name: {{ quote . }}, key: password }
      {{- end }}
      relabelings:
        - { targetLabel: cluster, replacement: {{ include "altair.name" . }} }
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "altair.name" . }}
  labels:
    {{- include "altair.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "altair.name" . }}-dashboards
  labels:
    {{- include "altair.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  {{- range $path, $text := .Files.Glob "files/grafana/*.json" }}
  altair-{{ base $path }}: {{ $text | toString | toJson }}
  {{- end }}
{{- end }}
