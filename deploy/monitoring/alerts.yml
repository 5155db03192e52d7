# What to alert on. docs/troubleshooting.md says what to do about each.
# critical: clients notice it now. warning: they will, or the next failure is one too many.
groups:
  - name: altair
    rules:
      - alert: AltairPartitionsLeaderless
        expr: max by (cluster) (altair_partitions_leaderless) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} partitions have no leader and take no writes'
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairNoMajority
        expr: max by (cluster) (altair_component_health{component="metadata"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No broker hears a majority of those that vote on metadata
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairDiskFull
        expr: altair_component_health{component="disk"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Broker {{ $labels.instance }} refuses records for want of disk space
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairBrokerDown
        expr: up{job="altair"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} does not answer
          runbook: docs/troubleshooting.md#a-broker-does-not-start
          explain: altair-cli explain
      - alert: AltairNotWatched
        expr: absent(up{job="altair"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus knows no broker
          runbook: docs/troubleshooting.md#other-alerts
      - alert: AltairUnderReplicated
        expr: max by (cluster) (altair_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} partitions have replicas that are not in sync'
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairUnhealthy
        expr: altair_health_status < 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} is not healthy
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairRecordsRefused
        expr: sum by (cluster, reason) (rate(altair_messages_failed_total{reason!="not_leader"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanize }} records a second are not stored: {{ $labels.reason }}'
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairRestarts
        expr: resets(altair_uptime_seconds[1h]) > 3
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} has started again {{ $value }} times within an hour
          runbook: docs/troubleshooting.md#a-broker-does-not-start
          explain: altair-cli explain
      - alert: AltairDiskFilling
        expr: altair_disk_free_bytes / altair_disk_total_bytes < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The disk of broker {{ $labels.instance }} has {{ $value | humanizePercentage }} left'
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairDiskFullTomorrow
        # A disk that is mostly empty is on its way to what retention keeps.
        expr: |-
          predict_linear(altair_disk_free_bytes[6h], 86400) < 0
            and altair_disk_free_bytes / altair_disk_total_bytes < 0.5
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The disk of broker {{ $labels.instance }} is full within a day if this goes on
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairMemoryShort
        expr: altair_memory_bytes / altair_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Broker {{ $labels.instance }} occupies {{ $value | humanizePercentage }} of its memory'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairDiskSlow
        expr: histogram_quantile(0.99, rate(altair_wal_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Every hundredth write of broker {{ $labels.instance }} waits {{ $value | humanizeDuration }} for the disk'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairConnectionsRefused
        expr: sum by (cluster, instance, limit) (rate(altair_connections_refused_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Broker {{ $labels.instance }} refuses clients: limits.{{ $labels.limit }} is reached'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairConsumersLate
        expr: max by (cluster, group, topic) (altair_group_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in topic {{ $labels.topic }}'
          runbook: docs/troubleshooting.md#consumers-fall-behind
          explain: altair-cli explain group {{ $labels.group }}
      - alert: AltairQueueLate
        expr: max by (cluster, group) (altair_queue_oldest_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Queue {{ $labels.group }} has a record that is not done after {{ $value | humanizeDuration }}'
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain queue {{ $labels.group }}
      - alert: AltairDeadLetters
        # A broker counts from when it began to lead, so the number falls when leaders change.
        expr: sum by (cluster, group) (increase(altair_queue_dead[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Queue {{ $labels.group }} gives records up
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain queue {{ $labels.group }}
      - alert: AltairEndpointsDown
        expr: sum by (cluster) (altair_push_circuits_open) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'HTTP endpoints that fail: {{ $value }}'
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain
