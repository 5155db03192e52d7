# A single broker for evaluation.
replicas: 1
storage: { size: 5Gi }
resources:
  requests: { cpu: 100m, memory: 512Mi }
  limits: { memory: 512Mi }
