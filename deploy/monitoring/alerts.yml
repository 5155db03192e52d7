# Prometheus alert rules. Each alert has a runbook in docs/troubleshooting.md.
# critical: clients are affected now.
# warning: clients will be affected soon, or one more failure would cause an outage.
groups:
  - name: altair
    rules:
      - alert: AltairPartitionsLeaderless
        expr: max by (cluster) (altair_partitions_leaderless) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} partitions have no leader and reject writes'
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairNoMajority
        expr: max by (cluster) (altair_component_health{component="metadata"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No broker can reach the metadata quorum
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairDiskFull
        expr: altair_health_conditions{kind="disk-full"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Broker {{ $labels.instance }} is rejecting writes because it is out of disk space
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairBrokerDown
        expr: up{job="altair"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} is not responding
          runbook: docs/troubleshooting.md#a-broker-does-not-start
          explain: altair-cli explain
      - alert: AltairNotWatched
        expr: absent(up{job="altair"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus has no scrape targets for Altair brokers
          runbook: docs/troubleshooting.md#other-alerts
      - alert: AltairUnderReplicated
        expr: max by (cluster) (altair_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} partitions are under-replicated'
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
      - alert: AltairDiskFailing
        expr: altair_health_conditions{kind="disk-failing"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of broker {{ $labels.instance }} hangs or cannot be read
          runbook: docs/troubleshooting.md#a-disk-hangs-or-cannot-be-read
          explain: altair-cli explain
      - alert: AltairLinkBroken
        expr: max by (cluster) (altair_health_conditions{kind="link-broken"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Running brokers cannot connect to each other
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairBrokerSlow
        expr: altair_health_conditions{kind="broker-slow"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} is much slower than its peers and gives up its leaderships
          runbook: docs/troubleshooting.md#a-broker-is-slow
          explain: altair-cli explain
      - alert: AltairReplicaFailed
        expr: altair_health_conditions{kind="replica-failed"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} has replicas that are corrupt or cannot be opened
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairRecordsLost
        expr: altair_health_conditions{kind=~"records-lost|replicas-diverged"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Broker {{ $labels.instance }} has records that are lost or differ between replicas
          runbook: docs/troubleshooting.md#a-segment-is-corrupt
          explain: altair-cli explain
      - alert: AltairDataDamaged
        expr: altair_health_conditions{kind="data-damaged"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} has damaged files that it has not repaired
          runbook: docs/troubleshooting.md#a-segment-is-corrupt
          explain: altair-cli explain
      - alert: AltairCronSchedule
        expr: altair_health_conditions{kind=~"cron-.+"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} reports that a cron schedule is late or skips ticks
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairSizeLimit
        expr: altair_health_conditions{kind="size-limit"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} reports that 80% of a size limit is in use
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairClockUncertain
        expr: altair_health_conditions{kind="wrong-clock"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} reports a wrong clock or a jump of the time in its /health
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairTaskFailing
        expr: altair_health_conditions{kind="task-failing"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A background task of broker {{ $labels.instance }} keeps failing
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairRecordsRefused
        expr: sum by (cluster, reason) (rate(altair_messages_failed_total{reason!="not_leader"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanize }} records per second are failing to be stored: {{ $labels.reason }}'
          runbook: docs/troubleshooting.md#writes-fail
          explain: altair-cli explain
      - alert: AltairRestarts
        expr: resets(altair_uptime_seconds[1h]) > 3
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} has restarted {{ $value }} times in the last hour
          runbook: docs/troubleshooting.md#a-broker-does-not-start
          explain: altair-cli explain
      - alert: AltairDiskFilling
        expr: altair_disk_free_bytes / altair_disk_total_bytes < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The disk of broker {{ $labels.instance }} has {{ $value | humanizePercentage }} free space left'
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairDiskFullTomorrow
        # Ignores disks that are mostly empty, because their usage grows only until retention takes effect.
        expr: |-
          predict_linear(altair_disk_free_bytes[6h], 86400) < 0
            and altair_disk_free_bytes / altair_disk_total_bytes < 0.5
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The disk of broker {{ $labels.instance }} will be full within 24 hours at the current rate
          runbook: docs/troubleshooting.md#the-disk-is-full
          explain: altair-cli explain
      - alert: AltairMemoryShort
        expr: altair_memory_bytes / altair_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Broker {{ $labels.instance }} is using {{ $value | humanizePercentage }} of its memory limit'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairDiskSlow
        expr: histogram_quantile(0.99, rate(altair_wal_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The p99 fsync latency of broker {{ $labels.instance }} is {{ $value | humanizeDuration }}'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairConnectionsRefused
        expr: sum by (cluster, instance, limit) (rate(altair_connections_refused_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Broker {{ $labels.instance }} is rejecting connections because it has reached limits.{{ $labels.limit }}'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain
      - alert: AltairConsumersLate
        expr: max by (cluster, group, topic) (altair_group_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Consumer group {{ $labels.group }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}'
          runbook: docs/troubleshooting.md#consumers-fall-behind
          explain: altair-cli explain group {{ $labels.group }}
      - alert: AltairQueueLate
        expr: max by (cluster, group) (altair_queue_oldest_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Queue {{ $labels.group }} has a record that is still unacknowledged after {{ $value | humanizeDuration }}'
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain queue {{ $labels.group }}
      - alert: AltairQueueLostRecords
        expr: sum by (cluster, group) (increase(altair_queue_lost[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: Records of queue {{ $labels.group }} were removed before a worker acknowledged them
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain queue {{ $labels.group }}
      - alert: AltairDeadLetters
        # A broker counts from when it became the partition's leader, so the value drops after a leader change.
        expr: sum by (cluster, group) (increase(altair_queue_dead[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Queue {{ $labels.group }} is dead-lettering records
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain queue {{ $labels.group }}
      - alert: AltairEndpointsDown
        expr: sum by (cluster) (altair_push_circuits_open) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Failing webhook endpoints (circuit breaker open): {{ $value }}'
          runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
          explain: altair-cli explain
      - alert: AltairMirrorLagging
        expr: max by (cluster, mirror, topic) (altair_mirror_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain topic {{ $labels.topic }}
      - alert: AltairMirrorStopped
        expr: max by (cluster, mirror, topic) (altair_mirror_topic_stopped) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Mirror {{ $labels.mirror }} has stopped copying topic {{ $labels.topic }}'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain topic {{ $labels.topic }}
      - alert: AltairMirrorLostRecords
        expr: sum by (cluster, mirror, topic) (increase(altair_mirror_lost_records_total[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: 'Records of topic {{ $labels.topic }} expired before mirror {{ $labels.mirror }} copied them'
          runbook: docs/troubleshooting.md#other-alerts
          explain: altair-cli explain topic {{ $labels.topic }}
      - alert: AltairRemoteStorageUnavailable
        expr: altair_remote_unavailable > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} cannot use remote storage
          runbook: docs/troubleshooting.md#remote-storage-fails
          explain: altair-cli explain
      - alert: AltairUploadsStalled
        expr: altair_remote_stalled_partitions > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Broker {{ $labels.instance }} has stopped uploading some partitions, so its disk fills up
          runbook: docs/troubleshooting.md#remote-storage-fails
          explain: altair-cli explain
      - alert: AltairRemoteObjectUnreadable
        expr: altair_remote_unreadable_partitions > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Broker {{ $labels.instance }} has found a missing or corrupt object in remote storage
          runbook: docs/troubleshooting.md#remote-storage-fails
          explain: altair-cli explain
      - alert: AltairRemoteSegmentsQuarantined
        expr: max by (cluster) (altair_remote_quarantined_partitions) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Remote storage has records that the cluster lacks, so no objects are deleted
          runbook: docs/troubleshooting.md#remote-storage-fails
          explain: altair-cli explain
      - alert: AltairRemoteStorageShared
        expr: max by (cluster) (altair_remote_shared) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A copy of the cluster has used the same objects, so none are deleted
          runbook: docs/troubleshooting.md#remote-storage-fails
          explain: altair-cli explain
