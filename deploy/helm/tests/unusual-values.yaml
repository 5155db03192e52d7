# Names that YAML reads as numbers or booleans unless they are quoted, and listeners on other ports.
security: { secret: "2024" }
tls: { secret: "007" }
encryption: { secret: "true" }
remoteStorage: { url: "s3://data/a: b", endpoint: "http://minio:9000", region: "1", secret: "3" }
storage: { className: "1" }
pod: { serviceAccountName: "5" }
rackAwareness: { enabled: true }
externalAccess: { enabled: true }
networkPolicy: { clients: [{ podSelector: {} }] }
apply: { resources: { topics: [{ name: orders }] } }
config:
  kafka: { addr: "0.0.0.0:9192", internal_addr: "0.0.0.0:9194" }
