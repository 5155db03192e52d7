# Brokers. Three bear the loss of one, five the loss of two. More may come later; fewer needs `altair-cli broker remove` first.
replicas: 3

image:
  repository: altair
  tag: dev
  pullPolicy: IfNotPresent

# Anything of docs/config.md, such as { topics: { auto_create: true } }; it goes before what the chart sets.
config: {}

storage:
  # Of each broker. For more later, see "Expand volumes" in docs/install.md.
  size: 100Gi
  # Empty: the cluster's default. It should be on SSDs, with ext4 or xfs.
  className: ""

resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# Name of a secret with tls.crt, tls.key and ca.crt, as cert-manager makes them, for *.<release>-peers.<namespace>.svc,
# <release>.<namespace>.svc, and for servers and clients.
tls:
  secret: ""

# Name of a secret whose `password` is that of the first user, `admin`. With it every request needs a login.
security:
  secret: ""

# More of the pod's specification: nodeSelector, tolerations, imagePullSecrets, another affinity.
pod: {}

monitoring:
  # For the Prometheus operator: a ServiceMonitor and the alert rules.
  enabled: false
  # Labels by which your Prometheus finds both.
  labels: {}
  # Name of a secret with `username` and `password` of a user who may describe the cluster, where logins are needed.
  secret: ""
  # Dashboards for the sidecar of Grafana's chart.
  dashboards: false
