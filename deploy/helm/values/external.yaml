# A secured cluster behind load balancers, with racks, an Ingress and a topic.
security: { enabled: true }
externalAccess:
  enabled: true
  type: LoadBalancer
  domain: brokers.example.com
ingress: { enabled: true, host: altair.example.com, tlsSecret: altair-ingress }
rackAwareness: { enabled: true }
apply:
  resources:
    topics:
      - { name: orders, partitions: 6, replication_factor: 3, config: { retention_ms: 604800000 } }
