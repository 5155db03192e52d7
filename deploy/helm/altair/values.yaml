# Number of brokers. Three tolerate the loss of one broker, and five the loss of two. You can increase this
# later. Before you decrease it, decommission the extra brokers with `altair-cli broker remove`.
replicas: 3

image:
  repository: altair
  tag: dev
  pullPolicy: IfNotPresent

# Broker settings from docs/config.md, such as { topics: { auto_create: true } }. They override the settings
# that the chart generates.
config: {}

storage:
  # Volume size per broker. To increase it later, see "Expand volumes" in docs/install.md.
  size: 100Gi
  # The storage class; empty selects the cluster's default. Use SSDs with ext4 or XFS.
  className: ""

# Without a CPU limit or the setting node.worker_threads, a broker runs one worker thread per core of its node.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# Name of a Secret with tls.crt, tls.key and ca.crt, as cert-manager creates it. Setting it enables TLS. The
# certificate must cover *.<release>-peers.<namespace>.svc and <release>.<namespace>.svc, and must allow both
# server and client authentication.
tls:
  secret: ""

# Name of a Secret whose `password` key is the password of the initial user, `admin`. Setting it enables
# authentication for all requests.
security:
  secret: ""

# Name of a Secret whose `disk.keys` key holds the root keys, one per line. Setting it encrypts the volumes. Set
# it before the first start, because brokers refuse keys for unencrypted data; see docs/encryption.md.
encryption:
  secret: ""

# Additional pod spec fields, such as nodeSelector, tolerations, imagePullSecrets or a custom affinity.
pod: {}

monitoring:
  # Creates a ServiceMonitor and a PrometheusRule with the alerts, for the Prometheus Operator.
  enabled: false
  # Labels that your Prometheus uses to select the ServiceMonitor and the PrometheusRule.
  labels: {}
  # Required with authentication: the name of a Secret with the `username` and `password` of a user that has
  # the `describe` permission on the cluster.
  secret: ""
  # Creates a ConfigMap with the dashboards, for the dashboard sidecar of the Grafana chart.
  dashboards: false
