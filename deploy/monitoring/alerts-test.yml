# Unit tests for the alert rules. Run `promtool test rules deploy/monitoring/alerts-test.yml`.
# The input series are healthy for 30 minutes, and then meet all alert conditions at once.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="altair", cluster="shop", instance="a"}', values: "1x30 0x120" }
      - { series: 'altair_partitions_leaderless{cluster="shop", instance="a"}', values: "0x30 3x120" }
      - { series: 'altair_partitions_leaderless{cluster="shop", instance="b"}', values: "0x30 2x120" }
      - { series: 'altair_partitions_under_replicated{cluster="shop", instance="a"}', values: "0x30 7x120" }
      - { series: 'altair_component_health{cluster="shop", instance="a", component="metadata"}', values: "0x30 0x120" }
      - { series: 'altair_component_health{cluster="shop", instance="b", component="metadata"}', values: "1x30 0x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="disk-full"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="disk-failing"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="broker-slow"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="link-broken"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="replica-failed"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="task-failing"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="size-limit"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="cron-overdue"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="wrong-clock"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="records-lost"}', values: "0x30 1x120" }
      - { series: 'altair_health_conditions{cluster="shop", instance="a", kind="data-damaged"}', values: "0x30 1x120" }
      - { series: 'altair_health_status{cluster="shop", instance="a"}', values: "1x30 0.5x120" }
      - { series: 'altair_messages_failed_total{cluster="shop", instance="a", reason="overloaded"}', values: "0x30 60+60x120" }
      - { series: 'altair_messages_failed_total{cluster="shop", instance="a", reason="not_leader"}', values: "0+60x150" }
      - { series: 'altair_uptime_seconds{cluster="shop", instance="a"}', values: "0+60x30 60 120 0 60 0 60 0 60 0 60 0+60x110" }
      - { series: 'altair_disk_total_bytes{cluster="shop", instance="a"}', values: "1000x150" }
      - { series: 'altair_disk_free_bytes{cluster="shop", instance="a"}', values: "500x30 100x120" }
      - { series: 'altair_memory_limit_bytes{cluster="shop", instance="a"}', values: "1000x150" }
      - { series: 'altair_memory_bytes{cluster="shop", instance="a"}', values: "500x30 950x120" }
      - { series: 'altair_wal_sync_seconds_bucket{cluster="shop", instance="a", le="0.1"}', values: "0+60x30 1800x120" }
      - { series: 'altair_wal_sync_seconds_bucket{cluster="shop", instance="a", le="0.2"}', values: "0+60x150" }
      - { series: 'altair_wal_sync_seconds_bucket{cluster="shop", instance="a", le="+Inf"}', values: "0+60x150" }
      - { series: 'altair_connections_refused_total{cluster="shop", instance="a", limit="connections"}', values: "0x30 60+60x120" }
      - { series: 'altair_group_lag_seconds{cluster="shop", instance="a", group="billing", topic="orders"}', values: "60x30 600x120" }
      - { series: 'altair_group_lag_seconds{cluster="shop", instance="b", group="billing", topic="orders"}', values: "60x150" }
      - { series: 'altair_queue_oldest_seconds{cluster="shop", instance="a", group="packing"}', values: "60x30 7200x120" }
      - { series: 'altair_queue_lost{cluster="shop", instance="a", group="packing"}', values: "5x30 6+1x120" }
      - { series: 'altair_queue_dead{cluster="shop", instance="a", group="packing"}', values: "5x30 6+1x120" }
      - { series: 'altair_push_circuits_open{cluster="shop", instance="a"}', values: "0x30 1x120" }
      - { series: 'altair_mirror_lag_seconds{cluster="shop", instance="a", mirror="eu", topic="orders"}', values: "1x30 600x120" }
      - { series: 'altair_mirror_topic_stopped{cluster="shop", instance="a", mirror="eu", topic="orders"}', values: "0x30 1x120" }
      - { series: 'altair_mirror_lost_records_total{cluster="shop", instance="a", mirror="eu", topic="orders"}', values: "5x30 6+1x120" }
      - { series: 'altair_remote_unavailable{cluster="shop", instance="a"}', values: "0x29 1x121" }
      - { series: 'altair_remote_stalled_partitions{cluster="shop", instance="a"}', values: "0x29 1x121" }
      - { series: 'altair_remote_unreadable_partitions{cluster="shop", instance="a"}', values: "0x29 1x121" }
      - { series: 'altair_remote_shared{cluster="shop", instance="a"}', values: "0x29 1x121" }
      - { series: 'altair_remote_quarantined_partitions{cluster="shop", instance="a"}', values: "0x29 1x121" }
    alert_rule_test:
      - { eval_time: 30m, alertname: AltairPartitionsLeaderless }
      - eval_time: 2h
        alertname: AltairPartitionsLeaderless
        exp_alerts:
          - exp_labels: { cluster: shop, severity: critical }
            exp_annotations:
              summary: 3 partitions have no leader and reject writes
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDiskFailing }
      - eval_time: 2h
        alertname: AltairDiskFailing
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: disk-failing, severity: critical }
            exp_annotations:
              summary: The disk of broker a hangs or cannot be read
              runbook: docs/troubleshooting.md#a-disk-hangs-or-cannot-be-read
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairLinkBroken }
      - eval_time: 2h
        alertname: AltairLinkBroken
        exp_alerts:
          - exp_labels: { cluster: shop, severity: warning }
            exp_annotations:
              summary: Running brokers cannot connect to each other
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairBrokerSlow }
      - eval_time: 2h
        alertname: AltairBrokerSlow
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: broker-slow, severity: warning }
            exp_annotations:
              summary: Broker a is much slower than its peers and gives up its leaderships
              runbook: docs/troubleshooting.md#a-broker-is-slow
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairReplicaFailed }
      - eval_time: 2h
        alertname: AltairReplicaFailed
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: replica-failed, severity: warning }
            exp_annotations:
              summary: Broker a has replicas that are corrupt or cannot be opened
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRecordsLost }
      - eval_time: 2h
        alertname: AltairRecordsLost
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: records-lost, severity: critical }
            exp_annotations:
              summary: Broker a has records that are lost or differ between replicas
              runbook: docs/troubleshooting.md#a-segment-is-corrupt
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDataDamaged }
      - eval_time: 2h
        alertname: AltairDataDamaged
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: data-damaged, severity: warning }
            exp_annotations:
              summary: Broker a has damaged files that it has not repaired
              runbook: docs/troubleshooting.md#a-segment-is-corrupt
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairCronSchedule }
      - eval_time: 2h
        alertname: AltairCronSchedule
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: cron-overdue, severity: warning }
            exp_annotations:
              summary: Broker a reports that a cron schedule is late or skips ticks
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairSizeLimit }
      - eval_time: 2h
        alertname: AltairSizeLimit
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: size-limit, severity: warning }
            exp_annotations:
              summary: Broker a reports that 80% of a size limit is in use
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairClockUncertain }
      - eval_time: 2h
        alertname: AltairClockUncertain
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: wrong-clock, severity: warning }
            exp_annotations:
              summary: Broker a reports a wrong clock or a jump of the time in its /health
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairTaskFailing }
      - eval_time: 2h
        alertname: AltairTaskFailing
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, kind: task-failing, severity: warning }
            exp_annotations:
              summary: A background task of broker a keeps failing
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairNoMajority }
      - eval_time: 2h
        alertname: AltairNoMajority
        exp_alerts:
          - exp_labels: { cluster: shop, severity: critical }
            exp_annotations:
              summary: No broker can reach the metadata quorum
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDiskFull }
      - eval_time: 2h
        alertname: AltairDiskFull
        exp_alerts:
          - exp_labels: { cluster: shop, kind: disk-full, instance: a, severity: critical }
            exp_annotations:
              summary: Broker a is rejecting writes because it is out of disk space
              runbook: docs/troubleshooting.md#the-disk-is-full
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairBrokerDown }
      - eval_time: 2h
        alertname: AltairBrokerDown
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, job: altair, severity: warning }
            exp_annotations:
              summary: Broker a is not responding
              runbook: docs/troubleshooting.md#a-broker-does-not-start
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairUnderReplicated }
      - eval_time: 2h
        alertname: AltairUnderReplicated
        exp_alerts:
          - exp_labels: { cluster: shop, severity: warning }
            exp_annotations:
              summary: 7 partitions are under-replicated
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairUnhealthy }
      - eval_time: 2h
        alertname: AltairUnhealthy
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: Broker a is not healthy
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRecordsRefused }
      - eval_time: 2h
        alertname: AltairRecordsRefused
        exp_alerts:
          - exp_labels: { cluster: shop, reason: overloaded, severity: warning }
            exp_annotations:
              summary: '1 records per second are failing to be stored: overloaded'
              runbook: docs/troubleshooting.md#writes-fail
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRestarts }
      - eval_time: 45m
        alertname: AltairRestarts
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: Broker a has restarted 6 times in the last hour
              runbook: docs/troubleshooting.md#a-broker-does-not-start
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDiskFilling }
      - eval_time: 2h
        alertname: AltairDiskFilling
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: The disk of broker a has 10% free space left
              runbook: docs/troubleshooting.md#the-disk-is-full
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDiskFullTomorrow }
      - eval_time: 2h
        alertname: AltairDiskFullTomorrow
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: The disk of broker a will be full within 24 hours at the current rate
              runbook: docs/troubleshooting.md#the-disk-is-full
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairMemoryShort }
      - eval_time: 2h
        alertname: AltairMemoryShort
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: Broker a is using 95% of its memory limit
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairDiskSlow }
      - eval_time: 2h
        alertname: AltairDiskSlow
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: The p99 fsync latency of broker a is 199ms
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairConnectionsRefused }
      - eval_time: 2h
        alertname: AltairConnectionsRefused
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, limit: connections, severity: warning }
            exp_annotations:
              summary: 'Broker a is rejecting connections because it has reached limits.connections'
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairConsumersLate }
      - eval_time: 2h
        alertname: AltairConsumersLate
        exp_alerts:
          - exp_labels: { cluster: shop, group: billing, severity: warning, topic: orders }
            exp_annotations:
              summary: Consumer group billing is 10m 0s behind on topic orders
              runbook: docs/troubleshooting.md#consumers-fall-behind
              explain: altair-cli explain group billing
      - { eval_time: 30m, alertname: AltairQueueLate }
      - eval_time: 2h
        alertname: AltairQueueLate
        exp_alerts:
          - exp_labels: { cluster: shop, group: packing, severity: warning }
            exp_annotations:
              summary: Queue packing has a record that is still unacknowledged after 2h 0m 0s
              runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
              explain: altair-cli explain queue packing
      - { eval_time: 30m, alertname: AltairQueueLostRecords }
      - eval_time: 2h
        alertname: AltairQueueLostRecords
        exp_alerts:
          - exp_labels: { cluster: shop, group: packing, severity: critical }
            exp_annotations:
              summary: Records of queue packing were removed before a worker acknowledged them
              runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
              explain: altair-cli explain queue packing
      - { eval_time: 30m, alertname: AltairDeadLetters }
      - eval_time: 2h
        alertname: AltairDeadLetters
        exp_alerts:
          - exp_labels: { cluster: shop, group: packing, severity: warning }
            exp_annotations:
              summary: Queue packing is dead-lettering records
              runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
              explain: altair-cli explain queue packing
      - { eval_time: 30m, alertname: AltairEndpointsDown }
      - eval_time: 2h
        alertname: AltairEndpointsDown
        exp_alerts:
          - exp_labels: { cluster: shop, severity: warning }
            exp_annotations:
              summary: 'Failing webhook endpoints (circuit breaker open): 1'
              runbook: docs/troubleshooting.md#a-queue-or-subscription-is-stuck
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairMirrorLagging }
      - eval_time: 2h
        alertname: AltairMirrorLagging
        exp_alerts:
          - exp_labels: { cluster: shop, mirror: eu, topic: orders, severity: warning }
            exp_annotations:
              summary: Mirror eu is 10m 0s behind on topic orders
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain topic orders
      - { eval_time: 30m, alertname: AltairMirrorStopped }
      - eval_time: 2h
        alertname: AltairMirrorStopped
        exp_alerts:
          - exp_labels: { cluster: shop, mirror: eu, topic: orders, severity: critical }
            exp_annotations:
              summary: Mirror eu has stopped copying topic orders
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain topic orders
      - { eval_time: 30m, alertname: AltairMirrorLostRecords }
      - eval_time: 2h
        alertname: AltairMirrorLostRecords
        exp_alerts:
          - exp_labels: { cluster: shop, mirror: eu, topic: orders, severity: critical }
            exp_annotations:
              summary: Records of topic orders expired before mirror eu copied them
              runbook: docs/troubleshooting.md#other-alerts
              explain: altair-cli explain topic orders
      - { eval_time: 30m, alertname: AltairRemoteStorageUnavailable }
      - eval_time: 2h
        alertname: AltairRemoteStorageUnavailable
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: Broker a cannot use remote storage
              runbook: docs/troubleshooting.md#remote-storage-fails
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairUploadsStalled }
      - eval_time: 2h
        alertname: AltairUploadsStalled
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: warning }
            exp_annotations:
              summary: Broker a has stopped uploading some partitions, so its disk fills up
              runbook: docs/troubleshooting.md#remote-storage-fails
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRemoteSegmentsQuarantined }
      - eval_time: 2h
        alertname: AltairRemoteSegmentsQuarantined
        exp_alerts:
          - exp_labels: { cluster: shop, severity: warning }
            exp_annotations:
              summary: Remote storage has records that the cluster lacks, so no objects are deleted
              runbook: docs/troubleshooting.md#remote-storage-fails
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRemoteStorageShared }
      - eval_time: 2h
        alertname: AltairRemoteStorageShared
        exp_alerts:
          - exp_labels: { cluster: shop, severity: warning }
            exp_annotations:
              summary: A copy of the cluster has used the same objects, so none are deleted
              runbook: docs/troubleshooting.md#remote-storage-fails
              explain: altair-cli explain
      - { eval_time: 30m, alertname: AltairRemoteObjectUnreadable }
      - eval_time: 2h
        alertname: AltairRemoteObjectUnreadable
        exp_alerts:
          - exp_labels: { cluster: shop, instance: a, severity: critical }
            exp_annotations:
              summary: Broker a has found a missing or corrupt object in remote storage
              runbook: docs/troubleshooting.md#remote-storage-fails
              explain: altair-cli explain
  - interval: 1m
    input_series:
      - { series: 'up{job="altair", cluster="shop", instance="a"}', values: "1x10" }
    alert_rule_test:
      - { eval_time: 10m, alertname: AltairNotWatched }
      - eval_time: 30m
        alertname: AltairNotWatched
        exp_alerts:
          - exp_labels: { job: altair, severity: warning }
            exp_annotations:
              summary: Prometheus has no scrape targets for Altair brokers
              runbook: docs/troubleshooting.md#other-alerts
