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
  # Volume size per broker. To increase it later, see "Expand volumes" in docs/kubernetes.md.
  size: 100Gi
  # The storage class; empty selects the cluster's default. Use SSDs with ext4 or XFS.
  className: ""

# Without a CPU limit or the setting node.worker_threads, a broker runs one worker thread per core of its node.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# The primary IP family of the Kubernetes cluster: IPv4 or IPv6. IPv6 listeners also accept IPv4 connections.
ipFamily: IPv4
# Omits the fixed user and group IDs, so that OpenShift can assign them.
openShift: false

# How long a restarted pod must be ready before a rolling update stops the next one.
minReadySeconds: 10
# The StatefulSet's update strategy. With the type OnDelete, a pod is updated only when you delete it.
updateStrategy:
  type: RollingUpdate
# Lets `helm upgrade` proceed while a broker is down, although the rolling update can then lose the quorum.
allowUnreadyUpgrade: false
# Lets `helm upgrade` turn off TLS, authentication, encryption at rest or `networkPolicy.clients`, or accept
# plaintext connections again. Remove it after that upgrade, because saved values keep the check disabled.
allowSecurityDowngrade: false

podDisruptionBudget:
  enabled: true
  # A topic with three replicas tolerates only one unavailable broker, whatever the size of the cluster.
  maxUnavailable: 1
  # With IfHealthyBudget, node drains hang while the cluster has no quorum, because no pod is ready then.
  unhealthyPodEvictionPolicy: AlwaysAllow

security:
  # Enables authentication and TLS. The chart generates the password and the certificate authority (CA) unless
  # you provide them. With `helm template` or Argo CD, provide both; see docs/kubernetes.md.
  enabled: false
  # Name of a Secret whose `password` key is the password of the initial user, `admin`. Setting it enables
  # authentication for all requests, even without `enabled`.
  secret: ""

tls:
  # Name of a Secret with tls.crt, tls.key and ca.crt. Setting it enables TLS. The certificate must cover
  # *.<release>-peers.<namespace>.svc, <release>.<namespace>.svc and the external addresses, and must allow both
  # server and client authentication.
  secret: ""
  # Name of a Secret whose ca.crt replaces that of the brokers' certificate. It can hold several CAs. Requires TLS.
  # If the issuer is an intermediate CA, put it there. Otherwise brokers trust every issuer below the same root.
  caSecret: ""
  # Name of a Secret whose ca.crt is trusted for client certificates, but not for brokers. Requires TLS.
  clientsCaSecret: ""
  certManager:
    # Enables TLS with a certificate from cert-manager, which stores it in `secret` or in <release>-tls.
    enabled: false
    # Empty creates a CA for this cluster. Brokers trust every server certificate of the issuer as a broker.
    issuerRef: {}
  # Additional DNS names and IP addresses for a certificate from the chart or from cert-manager.
  extraHosts: []

# One Service per broker, for Kafka and gRPC clients outside Kubernetes. A broker that gets no host from `domain`
# or `hosts` advertises the IP address of its node and its node ports.
externalAccess:
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # Broker 1 advertises <release>-1.<domain>. The Services are annotated for ExternalDNS.
  domain: ""
  # DNS names or IP addresses by broker ID, such as { "1": 203.0.113.7 }. They override `domain`.
  hosts: {}
  # A broker's node port is the base plus its ID.
  kafkaNodePortBase: 30010
  grpcNodePortBase: 30040
  annotations: {}
  # Additional Service spec fields, such as loadBalancerSourceRanges or loadBalancerClass.
  service: {}

# An Ingress for the HTTP API and the console.
ingress:
  enabled: false
  # Empty selects the cluster's default class.
  className: ""
  # Empty matches every host.
  host: ""
  # Name of a Secret with the certificate for `host`.
  tlsSecret: ""
  annotations: {}

# The bootstrap Service for clients inside Kubernetes.
service:
  annotations: {}

# Allows only the brokers to reach the inter-broker port. Outgoing connections are not restricted.
networkPolicy:
  enabled: true
  # The NetworkPolicy peers that can reach the client ports. Empty allows all sources.
  clients: []

# Brokers use their pod's zone label as their rack. If your Kubernetes does not set that label, enable this to
# read the node's label in an init container. It adds a ClusterRole that can get nodes.
rackAwareness:
  enabled: false
  nodeLabel: topology.kubernetes.io/zone
  # Any image with sh, sed and curl.
  image: curlimages/curl:8.11.1

# A Job that runs `altair-cli apply` after each installation and upgrade.
apply:
  # The content of a resource file (docs/resource-files.md). Empty creates no Job.
  resources: {}
  # Additional arguments, such as [--prune, --yes].
  extraArgs: []
  # Environment variables for the secrets that the resources refer to.
  extraEnv: []

# Name of a Secret whose `disk.keys` key holds the root keys, one per line. Setting it encrypts the volumes. Set
# it before the first start, because brokers refuse keys for unencrypted data; see docs/encryption.md.
encryption:
  secret: ""

# The bucket for tiered storage; see docs/tiered-storage.md.
remoteStorage:
  # s3://bucket/prefix, or file:///dir inside a ReadWriteMany volume from `extraVolumes`. Empty disables it.
  url: ""
  # URL of an S3-compatible server other than Amazon S3.
  endpoint: ""
  region: ""
  # Name of a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty to use the IAM role of
  # the service account.
  secret: ""

# Creates a ServiceAccount for the brokers. To use an existing one, set `pod.serviceAccountName` instead.
serviceAccount:
  create: false
  # For example { eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/altair" }.
  annotations: {}

# Additional pod spec fields, such as nodeSelector, tolerations, imagePullSecrets or a custom affinity.
pod: {}
podAnnotations: {}
podLabels: {}
# Additions to the broker's container and pod, in the syntax of Kubernetes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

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
