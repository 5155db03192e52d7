# Node drains evict one broker at a time, and wait until it is ready again before evicting the next.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "altair.labels" . | nindent 6 }}
