owner: shop
x-defaults: &defaults {partitions: 2, config: {retention_ms: 7d}}
topics:
  - {<<: *defaults, name: orders, partitions: 3, labels: {team: shop}}
  - {<<: *defaults, name: orders.dlq, protected: true}
  - name: orders.eu
queues:
  - {name: billing, topics: [orders], lease_ms: 1m, max_attempts: 5, dead_letter_topic: orders.dlq}
subscriptions:
  - {name: europe, topics: [orders], to: orders.eu}
schemas:
  - {subject: orders-value, text: '"string"', compatibility: full}
users:
  - {name: billing, roles: [workers]}
acls:
  - {principal: billing, allow: [read, describe], deny: [write], topic: orders, prefix: true}
quotas:
  - {user: billing, fetch_bytes: 10MiB}
