{{- $budget := .Values.podDisruptionBudget | default dict }}
{{- if dig "enabled" true $budget }}
# Node drains evict one broker at a time, and wait until it is ready again before evicting the next.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ dig "maxUnavailable" 1 $budget }}
  unhealthyPodEvictionPolicy: {{ $budget.unhealthyPodEvictionPolicy | default "AlwaysAllow" }}
  selector:
    matchLabels: {{- include "altair.labels" . | nindent 6 }}
{{- end }}
