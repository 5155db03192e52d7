# Situations with only the facts that matter, and the cause that must come first. Times are ms since 1970, now is 1000000.

- explain: cluster
  expect: nothing
  state: ok
  facts:
    brokers: { 1: { leaders: 5 }, 2: { leaders: 4 }, 3: { leaders: 5 } }
    standings: { whole: 14 }
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, lag: 500, lag_ms: 900 } } } }

- explain: cluster
  expect: broker-down
  state: threatened
  says: [Broker 3 is down (since 00:10 UTC)., Reads and writes continue, "If one more broker fails, 203 partitions reject writes", No spare broker can host the affected replicas]
  facts:
    brokers:
      1: { carries_alone: 203 }
      2: { carries_alone: 180 }
      3: { presence: down, since_ms: 600000, replaceable: false }
    standings: { whole: 14, behind: 203 }

- explain: cluster
  expect: no-majority
  state: stopped
  says: [Brokers 2 and 3 are down, 12 partitions reject writes]
  facts:
    undecided: no majority without brokers 2 and 3
    brokers: { 1: {}, 2: { presence: down, since_ms: 600000 }, 3: { presence: down, since_ms: 660000 } }
    standings: { no_majority: 8, leaderless: 4 }

- explain: topic orders
  expect: too-few-in-sync
  facts:
    brokers: { 1: {}, 2: {}, 3: { presence: down, since_ms: 600000 } }
    partitions: { orders/0: { leader: 1, replicas: [1, 2, 3], standing: too_few } }

- explain: group billing
  expect: slow-handler
  also: []
  says: ["Lag is 4,409 records, and the oldest unconsumed record is 41s old; the lag is growing by 200/s"]
  facts: &late
    partitions: { orders/7: { readers: [{ client: worker, read: 9100, asked_ms: 999000, busy: 97 }] } }
    groups:
      billing:
        members: [[worker, host]]
        written: [2200, 2200, 2200, 2200, 2200, 2200]
        read: [200, 200, 200, 200, 200, 200]
        partitions: { orders/7: { owner: worker, end: 9120, committed: 4711, committed_ms: 999900, lag: 4409, lag_ms: 41000 } }

- explain: group billing
  expect: never-commits
  facts:
    partitions: { orders/7: { readers: [{ client: worker, read: 9100, asked_ms: 999000 }] } }
    groups: { billing: { members: [[worker, host]], partitions: { orders/7: { owner: worker, end: 9120, committed: 4711, committed_ms: 600000, lag: 4409, lag_ms: 41000 } } } }

- explain: group billing
  expect: hot-key
  also: [slow-handler]
  facts:
    partitions:
      orders/0: { keys: [{ key: acme, share: 81 }], readers: [{ client: a, read: 100, asked_ms: 999000 }] }
      orders/1: { keys: [{ key: x, share: 1 }], readers: [{ client: b, read: 100, asked_ms: 999000 }] }
    groups:
      billing:
        members: [[a, host], [b, host]]
        partitions:
          orders/0: { owner: a, committed: 100, committed_ms: 999900, lag: 4000, lag_ms: 41000 }
          orders/1: { owner: b, committed: 100, committed_ms: 999900, lag: 90, lag_ms: 11000 }

- explain: group billing
  expect: slow-partition
  facts:
    groups:
      billing:
        members: [[a, host], [b, host], [c, host]]
        partitions:
          orders/0: { owner: a, committed_ms: 999900, lag: 3 }
          orders/1: { owner: b, committed_ms: 999900, lag: 5 }
          orders/2: { owner: c, committed_ms: 999900, lag: 900, lag_ms: 41000 }

- explain: group billing
  expect: poison-record
  next: altair-cli message trace orders/0@4711
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 4900, began: 4711, again: 7, asked_ms: 999000 }] } }
    groups:
      billing:
        members: [[worker, host]]
        moves: &moves
          - { time_ms: 950000, client: worker, text: member "worker" left }
          - { time_ms: 955000, client: worker, text: member "worker" joined }
          - { time_ms: 960000, client: worker, text: member "worker" left }
          - { time_ms: 965000, client: worker, text: member "worker" joined }
        partitions: { orders/0: { owner: worker, committed: 4711, committed_ms: 900000, lag: 3000, lag_ms: 99000 } }

- explain: group billing
  expect: flapping-member
  also: [slow-handler]
  facts:
    groups:
      billing:
        members: [[worker, host]]
        moves: *moves
        partitions: { orders/0: { owner: worker, committed: 4711, committed_ms: 999900, lag: 3000, lag_ms: 99000 } }

# The consumer crashes so quickly that no sample of the group contains it.
- explain: group billing
  expect: poison-record
  also: []
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 4900, began: 4711, again: 7, asked_ms: 990000 }] } }
    groups:
      billing:
        emptied_ms: 990200
        partitions: { orders/0: { committed: 4711, committed_ms: 900000, lag: 3000, lag_ms: 99000 } }

# The group has been empty since long before, so the client that restarts at its offset is an unrelated one.
- explain: group billing
  expect: nobody-reads
  also: []
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 4900, began: 4711, again: 7, asked_ms: 990000 }] } }
    groups:
      billing:
        emptied_ms: 950000
        partitions: { orders/0: { committed: 4711, committed_ms: 900000, lag: 3000, lag_ms: 99000 } }

# The group has a member again, so the other client that restarts at its offset is an unrelated one.
- explain: group billing
  expect: slow-handler
  facts:
    partitions: { orders/0: { readers: [{ client: other, read: 4900, began: 4711, again: 7, asked_ms: 990000 }] } }
    groups:
      billing:
        emptied_ms: 990200
        members: [[worker, host]]
        partitions: { orders/0: { owner: worker, committed: 4711, committed_ms: 999000, lag: 3000, lag_ms: 99000 } }

# The last member has just committed and left.
- explain: group billing
  expect: nobody-reads
  also: []
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 5000, asked_ms: 999000 }] } }
    groups:
      billing:
        emptied_ms: 999100
        partitions: { orders/0: { committed: 4711, committed_ms: 999000, lag: 3000, lag_ms: 99000 } }

# The offsets were reset, and an unrelated client reads the partition.
- explain: group billing
  expect: nobody-reads
  also: []
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 5000, asked_ms: 999000 }] } }
    groups:
      billing:
        read: [0, 0]
        partitions: { orders/0: { committed: 4711, committed_ms: 999000, lag: 3000, lag_ms: 99000 } }

# A consumer commits without joining the group.
- explain: group billing
  expect: slow-handler
  also: []
  facts:
    partitions: { orders/0: { readers: [{ client: worker, read: 5000, asked_ms: 999000 }] } }
    groups:
      billing:
        emptied_ms: 900000
        partitions: { orders/0: { committed: 4711, committed_ms: 999000, lag: 3000, lag_ms: 99000 } }

- explain: group billing
  expect: nobody-reads
  facts:
    groups: { billing: { partitions: { orders/0: { committed: 4711, committed_ms: 999900, lag: 3000, lag_ms: 99000 } } } }

- explain: group billing
  expect: burst
  facts:
    groups:
      billing:
        members: [[worker, host]]
        written: [200, 200, 200, 200, 200, 200, 200, 200, 2500, 2500, 2500, 2500, 2500, 2500]
        read: [200, 200, 200, 200, 200, 200, 200, 200, 900, 900, 900, 900, 900, 900]
        partitions: { orders/0: { owner: worker, committed: 4711, committed_ms: 999900, lag: 9600, lag_ms: 39000 } }

- explain: group billing
  expect: topic-unsubscribed
  state: threatened
  next: altair-cli group delete-offsets billing --topic clicks
  facts:
    groups:
      billing:
        members: [[worker, host]]
        unsubscribed_topics: [clicks]
        partitions: { orders/0: { owner: worker }, clicks/0: { committed: 1, lag: 3000, lag_ms: 99000, removed: 50 } }

- explain: group billing
  expect: nobody-reads
  also: [topic-unsubscribed]
  state: stopped
  facts:
    groups:
      billing:
        members: [[worker, host]]
        unsubscribed_topics: [clicks]
        partitions: { orders/0: { lag: 5, lag_ms: 99000 }, clicks/0: { committed: 1, lag: 3000, lag_ms: 99000 } }

- explain: group billing
  expect: paused
  next: altair-cli group resume billing
  facts:
    groups: { billing: { paused: true, partitions: { orders/0: { committed: 4711, lag: 3000, lag_ms: 99000 } } } }

- explain: group billing
  expect: records-removed
  state: stopped
  says: [The group has no lag]
  facts:
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, committed: 0, removed: 5000 } } } }

- explain: group billing
  expect: missing-right
  facts:
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, lag: 3000, lag_ms: 99000 } } } }
    troubles: [{ error: denied, kind: topic, about: orders, client: worker, user: robot, times: 40, since_ms: 900000, last_ms: 999000, text: user "robot" may not read topic "orders" }]

- explain: group billing
  expect: quota
  also: [slow-handler]
  facts:
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, committed_ms: 999900, lag: 3000, lag_ms: 99000 } } } }
    troubles: [{ error: quota_exceeded, kind: topic, about: orders, client: worker, times: 400, since_ms: 900000, last_ms: 999000, text: the quota is used up }]

- explain: cluster
  expect: no-majority
  says: [partition recover]
  facts:
    standings: { leaderless: 1 }
    partitions: { orders/0: { replicas: [1], standing: leaderless } }

- explain: queue mail
  expect: poison-record
  certainty: proven
  state: threatened
  facts:
    queues: { mail: { dead: 3 } }

- explain: subscription mail
  expect: dead-endpoint
  says: ["The backlog is 900 records, and the oldest record is 1m 30s old"]
  next: altair-cli sub test mail
  facts:
    queues: { mail: { open: 900, waiting: 1, oldest_ms: 90000, endpoint: { address: "http://mail:80", is_open: true, since_ms: 600000, error: connection refused, failed: 9 } } }

- explain: queue mail
  expect: poison-record
  facts:
    queues: { mail: { open: 1, waiting: 1, oldest_ms: 300000 } }
    troubles: [{ error: no_dead_letter_topic, kind: group, about: mail, client: worker, times: 8, since_ms: 700000, last_ms: 850000 }]

- explain: queue mail
  expect: lease-too-short
  facts:
    queues: { mail: { open: 900, leased: 3, oldest_ms: 90000 } }
    troubles: [{ error: lease_lost, kind: group, about: mail, client: worker, times: 12, since_ms: 900000, last_ms: 999000 }]

- explain: queue mail
  expect: records-removed
  state: threatened
  facts: { queues: { mail: { removed: 5000 } } }

- explain: queue mail
  expect: records-removed
  state: stopped
  facts: { queues: { mail: { removed: 5000, open: 900, leased: 3, oldest_ms: 90000 } } }

- explain: group billing
  expect: records-removed
  state: threatened
  facts: &resumed
    groups: { billing: { partitions: { orders/0: { committed: 6000, removed: 5000, removed_ms: 990000 } } } }

- explain: cluster
  expect: records-removed
  state: threatened
  facts: *resumed

- explain: topic stock
  expect: key-index-behind
  also: []
  state: stopped
  says: ["stock/1 and 1 other partition"]
  facts:
    partitions:
      stock/0: { leader: 1 }
      stock/1: { leader: 1, key_index_behind: true }
      stock/2: { leader: 1, key_index_behind: true }
      other/0: { leader: 1, key_index_behind: true }

- explain: topic stock
  expect: misplaced-keys
  also: []
  state: threatened
  says: ["5 keys", "stock/1 and 1 other partition"]
  facts:
    partitions:
      stock/0: { leader: 1 }
      stock/1: { leader: 1, misplaced_keys: 2 }
      stock/2: { leader: 1, misplaced_keys: 3 }
      other/0: { leader: 1, misplaced_keys: 4 }

- explain: cluster
  expect: replica-limit
  state: threatened
  says: ["broker 1 hosts 9 replicas, and its limit is 10"]
  facts: { brokers: { 1: { replicas_near_limit: [9, 10] } } }

- explain: cluster
  expect: replica-limit
  says: ["deleted topics that are kept after a recovery hold 4 of them"]
  facts: { brokers: { 1: { replicas_near_limit: [9, 10], kept_deleted_replicas: 4 } } }

- explain: queue mail
  expect: nobody-reads
  facts: { queues: { mail: { open: 900, oldest_ms: 90000 } } }

- explain: queue mail
  expect: poison-record
  also: []
  says: ['jobs/2@17', 'the key "eu"', queue retry mail, queue cancel mail]
  facts:
    queues:
      mail: { open: 150000, waiting: 1, oldest_ms: 90000, blocking: { partition: jobs/2, offset: 17, key: eu, blocked: 99999 } }

- explain: queue mail
  expect: slow-handler
  also: []
  facts:
    queues:
      mail: { open: 900, leased: 8, oldest_ms: 90000, blocking: { partition: jobs/2, offset: 17, key: eu, blocked: 1 } }

- explain: queue mail
  expect: poison-record
  also: [suspects-waiting]
  says: ['workers are idle', '3 waiting to run alone']
  facts:
    queues:
      mail: { open: 9, waiting: 6, suspects: 3, has_idle_workers: true, oldest_ms: 90000 }

- explain: queue mail
  expect: suspects-waiting
  also: []
  facts:
    queues:
      mail: { open: 9, leased: 6, suspects: 3, oldest_ms: 90000 }

- explain: subscription s
  expect: dead-endpoint
  also: []
  certainty: likely
  says: [status 500, 1 record went to the dead-letter queue]
  facts: { queues: { s: { dead: 1, endpoint: { error: status 500, failed: 2 } } } }

- explain: subscription s
  expect: poison-record
  also: []
  says: [status 500]
  facts: { queues: { s: { dead: 1, endpoint: { error: status 500, failed: 2, delivered: 1 } } } }

# Postponed jobs are healthy, and do not hide the problems of other jobs.
- { explain: queue q, expect: nothing, facts: { queues: { q: { open: 1, waiting: 1, postponed: 1, oldest_ms: 90000 } } } }
- { explain: queue q, expect: nothing, facts: { queues: { q: { open: 3, leased: 2, waiting: 1, postponed: 1, oldest_ms: 90000 } } } }
- { explain: queue q, expect: nothing, facts: { queues: { q: { open: 3, waiting: 2, postponed: 2, has_idle_workers: true, oldest_ms: 90000 } } } }
- { explain: queue q, expect: poison-record, facts: { queues: { q: { open: 3, waiting: 3, postponed: 2, oldest_ms: 90000 } } } }
- { explain: queue q, expect: nobody-reads, facts: { queues: { q: { open: 9, waiting: 1, postponed: 1, oldest_ms: 90000 } } } }

# Long jobs are healthy.
- { explain: queue q, expect: nothing, says: ['old; 3 in flight.'], facts: { queues: { q: { open: 3, leased: 3, oldest_ms: 26000 } } } }
- { explain: queue q, expect: nothing, facts: { queues: { q: { open: 30, leased: 29, has_idle_workers: true, oldest_ms: 26000 } } } }
- { explain: queue q, expect: slow-handler, facts: { queues: { q: { open: 900, leased: 1, has_idle_workers: true, oldest_ms: 26000 } } } }

- explain: queue q
  expect: nothing
  says: ['rate limit of 10/s', 1m 30s]
  facts: { queues: { q: { open: 900, oldest_ms: 20000, rate: 10/s, is_rate_limited: true, min_drain_ms: 90000 } } }

- explain: subscription s
  expect: rate-limited
  state: slowed
  facts: { queues: { s: { open: 900, oldest_ms: 20000, rate: 1/m, is_rate_limited: true, min_drain_ms: 54000000, endpoint: {} } } }

- { explain: queue q, expect: nobody-reads, also: [], facts: { queues: { q: { open: 900, oldest_ms: 20000, rate: 1/m, min_drain_ms: 54000000 } } } }
- { explain: subscription s, expect: log-topic-missing, state: threatened, facts: { queues: { s: { is_log_topic_missing: true, endpoint: {} } } } }

- explain: queue q
  expect: poison-record
  also: [suspects-waiting]
  says: ['t/0@4 may be crashing', no worker is receiving, queue cancel q]
  facts: { queues: { q: { open: 101, suspects: 1, oldest_ms: 90000, top_suspect: { partition: t/0, offset: 4, attempts: 8 } } } }

# From the third crash on, the job is named although the workers are busy with others.
- explain: queue q
  expect: poison-record
  says: ['t/0@4 may be crashing', 'as often as t/1@7', a suspect too]
  facts:
    queues:
      q: { open: 400, leased: 20, suspects: 9, oldest_ms: 90000, top_suspect: { partition: t/0, offset: 4, attempts: 3, tied: [t/1@7] } }

- { explain: queue q, expect: slow-handler, facts: { queues: { q: { open: 400, leased: 20, suspects: 9, oldest_ms: 90000, top_suspect: { partition: t/0, offset: 4, attempts: 2 } } } } }

- { explain: queue q, expect: queue-memory-full, facts: { queues: { q: { open: 900, waiting: 800, memory_limited: 100, has_idle_workers: true, oldest_ms: 90000 } } } }
- { explain: queue q, expect: slow-handler, facts: { queues: { q: { open: 900, leased: 8, memory_limited: 100, oldest_ms: 90000 } } } }
- { explain: cluster, expect: suspects-waiting, facts: { conditions: [{ kind: suspects-waiting, level: degraded, scope: warning, topic: t, message: m }] } }

- explain: broker 2
  expect: slow-disk
  facts: &slow-disk
    brokers:
      1: { leaders: 2, syncs: { count: 90, mean_us: 2000, slowest_us: 9000 } }
      2: { leaders: 2, syncs: { count: 90, mean_us: 101000, slowest_us: 140000 } }
      3: { leaders: 2, syncs: { count: 90, mean_us: 2500, slowest_us: 9000 } }

- explain: cluster
  expect: volume-at-limit
  facts:
    brokers:
      1: { leaders: 2, syncs: { count: 90, mean_us: 2000, slowest_us: 9000 } }
      2:
        leaders: 2
        syncs: { count: 90, mean_us: 41000, slowest_us: 90000 }
        saturation: { bytes_per_second: 131072000, requests_per_second: 640, largest_user: read_ahead, largest_user_percent: 71 }
      3: { leaders: 2, syncs: { count: 90, mean_us: 2500, slowest_us: 9000 } }

- explain: cluster
  expect: slow-disk
  facts: *slow-disk

- explain: broker 2
  expect: disk-full
  state: stopped
  next: altair-cli topic describe orders
  facts:
    brokers:
      2: { leaders: 2, refuses: disk space is low, disk: { free: 1000000000, total: 100000000000, reserve: 1000000000, topics: { orders: 61000000000 }, all_topics: 61000000000 } }

- explain: topic orders
  expect: leader-far-away
  facts:
    partitions: { orders/0: { leader: 3, replicas: [1, 2, 3] } }
    brokers:
      1: { leaders: 1, round_trips_us: { 2: 300, 3: 60000 } }
      2: { leaders: 1, round_trips_us: { 1: 300, 3: 60000 } }
      3: { leaders: 1, round_trips_us: { 1: 60000, 2: 60000 } }

- explain: cluster
  expect: nothing
  facts:
    # A busy machine, on which everything takes long.
    brokers:
      1: { leaders: 1, round_trips_us: { 2: 90000, 3: 80000 } }
      2: { leaders: 1, round_trips_us: { 1: 70000, 3: 80000 } }
      3: { leaders: 1, round_trips_us: { 1: 90000, 2: 90000 } }

- explain: topic orders
  expect: small-batches
  facts: { partitions: { orders/0: { leader: 1, written: 30000, writes: { entries: 20000, batches: 30000, done_us: 3000 } } } }

- explain: topic orders
  expect: records-too-large
  facts:
    partitions: { orders/0: { leader: 1 } }
    troubles: [{ error: record_too_large, kind: topic, about: orders, client: app, times: 12, since_ms: 900000, last_ms: 999000, text: at most 1 MiB }]

- explain: topic orders
  expect: schema-violation
  next: altair-cli schema list orders
  facts:
    partitions: { orders/0: { leader: 1 } }
    troubles: [{ error: schema_violation, kind: topic, about: orders, client: app, times: 12, since_ms: 900000, last_ms: 999000, text: no schema id }]

- explain: cluster
  expect: certificate-rejected
  state: threatened
  says: ['"CN=shop" of a client at 10.0.0.7 was rejected 1 time: it expired']
  facts:
    troubles: [{ error: certificate_rejected, kind: certificate, about: CN=shop, host: 10.0.0.7, times: 1, since_ms: 999000, last_ms: 999000, text: it expired }]

- explain: cluster
  expect: certificate-trust-too-wide
  says: ["broker 2: tls.ca has a root"]
  facts: { brokers: { 1: {}, 2: { wide_trust: tls.ca has a root } } }

# A rejection is forgotten, but a certificate that can join remains a risk.
- explain: cluster
  expect: certificate-overprivileged
  also: []
  facts:
    troubles:
      - { error: certificate_rejected, kind: certificate, about: CN=old, times: 9, since_ms: 1000, last_ms: 1000 }
      - { error: certificate_overprivileged, kind: certificate, about: CN=shop, times: 1, since_ms: 1000, last_ms: 1000 }

- explain: cluster
  expect: unsupported-version
  says: [client billing of user apps (10.0.0.7) was disconnected 1 time, unsupported version 2 of Produce]
  facts:
    troubles: [{ error: unsupported_version, kind: cluster, about: Produce, client: billing, user: apps, host: 10.0.0.7, times: 1, since_ms: 999000, last_ms: 999000, text: unsupported version 2 of Produce }]

# A consumer that cannot fetch is not merely slow.
- explain: cluster
  expect: unsupported-version
  facts:
    groups: { metrics: { members: [[Telegraf, host]], partitions: { orders/0: { owner: Telegraf, lag: 500, lag_ms: 90000 } } } }
    troubles: [{ error: unsupported_version, kind: cluster, about: Fetch, client: Telegraf, times: 9, since_ms: 900000, last_ms: 999000, text: unsupported version 3 of Fetch }]

- explain: group billing
  expect: join-rejected
  says: [client worker was rejected by the group billing 1 time, members per group]
  facts:
    groups: { billing: { members: [[worker, host]] } }
    troubles: [{ error: group_limit, kind: group, about: billing, client: worker, times: 1, since_ms: 999000, last_ms: 999000, text: too many members per group }]

- explain: topic orders
  expect: cold-reads
  facts: { partitions: { orders/0: { leader: 1, cold_reads: 900, readers: [{ client: replay, read: 5, asked_ms: 999000 }] } } }

- explain: cluster
  expect: busy-broker
  facts: { brokers: { 1: { bytes_in: 900000000 }, 2: { bytes_in: 1000 }, 3: { bytes_in: 9000 } } }

- explain: cluster
  expect: wrong-clock
  facts: { brokers: { 1: {}, 2: { clock_off_ms: -3600000 }, 3: {} } }

- explain: broker 1
  expect: certificate-expired
  state: stopped
  facts: { brokers: { 1: { certificate_ends_ms: 900000 } } }

- explain: broker 1
  expect: certificate-expired
  state: threatened
  facts: { brokers: { 1: { certificate_ends_ms: 90000000 } } }

- explain: cluster
  expect: root-key-missing
  state: threatened
  facts: { brokers: { 1: {}, 2: { key_source_problem: the key source cannot be loaded } } }

# Open transactions.

- explain: group billing
  expect: open-transaction
  also: []
  state: stopped
  says: ['transaction "pay" has been open for 1m 40s and blocks 52 records of orders/0 and orders/1']
  next: altair-cli transaction describe pay
  facts: &blocked
    partitions:
      orders/0: { transaction: { id: pay, number: 7, since_ms: 900000, first: 10, blocked: 51 }, readers: [{ client: worker, read: 10, asked_ms: 999000, busy: 75 }] }
      orders/1: { transaction: { id: pay, number: 7, since_ms: 900000, first: 4, blocked: 1 } }
    queues: { mail: { topics: [orders] } }
    groups:
      billing:
        members: [[worker, host]]
        partitions:
          orders/0: { owner: worker, committed: 10, committed_ms: 890000, lag: 51, lag_ms: 100000 }
          # A commit marker lies between the committed offset and the transaction.
          orders/1: { owner: worker, committed: 3, committed_ms: 890000, lag: 2, lag_ms: 100300 }

- explain: queue mail
  expect: open-transaction
  state: stopped
  says: [All readable records have been processed]
  facts: *blocked

- explain: topic orders
  expect: open-transaction
  state: slowed
  facts: *blocked

- explain: cluster
  expect: open-transaction
  also: []
  state: slowed
  facts: *blocked

- explain: topic orders
  expect: open-transaction
  says: [a transaction has been open]
  next: altair-cli transaction list
  facts: { partitions: { orders/0: { transaction: { number: 7, since_ms: 900000, blocked: 1 } } } }

- explain: topic orders
  expect: nothing
  facts: { partitions: { orders/0: { transaction: { id: pay, number: 7, since_ms: 999000, blocked: 1 } } } }

# The group is far from the transaction.
- explain: group billing
  expect: slow-handler
  also: [open-transaction]
  facts:
    partitions: { orders/0: { transaction: { id: pay, number: 7, since_ms: 980000, first: 9000, blocked: 5 } } }
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, committed: 10, committed_ms: 999000, lag: 8995, lag_ms: 90000 } } } }

# The group reads uncommitted records.
- explain: group billing
  expect: slow-handler
  also: []
  facts:
    partitions: { orders/0: { transaction: { id: pay, number: 7, since_ms: 900000, first: 5, blocked: 9000 } } }
    groups: { billing: { members: [[worker, host]], partitions: { orders/0: { owner: worker, committed: 10, committed_ms: 999000, lag: 8995, lag_ms: 90000 } } } }

# Outages.

- explain: topic orders
  expect: no-majority
  says: ["broker 3 is down: 1 partition lacks a leader"]
  facts:
    brokers: { 1: {}, 2: {}, 3: { presence: down } }
    partitions: { orders/0: { leader: 3, replicas: [1, 2, 3], standing: leaderless } }

- explain: queue mail
  expect: no-majority
  state: stopped
  says: [The backlog is unknown., 2 partitions lack]
  facts: &outage
    undecided: no majority without brokers 2 and 3
    brokers: { 1: {}, 2: { presence: down }, 3: { presence: down } }
    partitions:
      orders/0: { leader: 2, replicas: [1, 2, 3], standing: leaderless }
      orders/1: { leader: 1, replicas: [1, 2, 3], standing: no_majority, readers: [{ client: worker, read: 90, asked_ms: 999000 }] }
    queues: { mail: { topics: [orders], error: no leader } }
    groups:
      billing:
        members: [[worker, host]]
        partitions:
          orders/0: { owner: worker, error: no leader }
          orders/1: { owner: worker, committed: 10, committed_ms: 900000, lag: 80, lag_ms: 90000 }

- explain: group billing
  expect: no-majority
  also: []
  says: [Lag is unknown for 1 of 2 partitions; the total is at least 80 records., 2 partitions lack]
  facts: *outage

- explain: group billing
  expect: no-quorum
  also: []
  facts:
    undecided: no majority without brokers 2 and 3
    partitions: { orders/1: { readers: [{ client: worker, read: 90, asked_ms: 999000 }] } }
    groups: { billing: { members: [[worker, host]], partitions: { orders/1: { owner: worker, committed: 10, committed_ms: 900000, lag: 80, lag_ms: 90000 } } } }

- explain: queue mail
  expect: lag-unknown
  says: ["The exact backlog is unknown, but it is at least 3 records."]
  facts: { queues: { mail: { open: 3, error: the leader did not answer } } }

# A member that prefetches every partition and processes one at a time.
- explain: group billing
  expect: slow-handler
  also: []
  says: ["worker is working through a backlog: the group processes 5/s"]
  facts:
    partitions:
      orders/0: { readers: [{ client: worker, read: 1000, asked_ms: 999000 }] }
      orders/1: { readers: [{ client: worker, read: 1000, asked_ms: 999000 }] }
    groups:
      billing:
        members: [[worker, host]]
        written: [0, 0, 0]
        read: [50, 50, 50]
        partitions:
          orders/0: { owner: worker, committed: 200, committed_ms: 998000, lag: 800, lag_ms: 45000 }
          orders/1: { owner: worker, lag: 1000, lag_ms: 45000 }

# The commits of another member do not count.
- explain: group billing
  expect: never-commits
  facts:
    partitions: { orders/1: { readers: [{ client: b, read: 1000, asked_ms: 999000 }] } }
    groups:
      billing:
        members: [[a, host], [b, host]]
        partitions:
          orders/0: { owner: a, committed: 1000, committed_ms: 998000 }
          orders/1: { owner: b, lag: 1000, lag_ms: 45000 }

- explain: cluster
  expect: missing-right
  state: threatened
  facts: &denied
    partitions: { orders/0: { leader: 1 } }
    troubles: [{ error: denied, kind: topic, about: orders, user: ann, times: 104, since_ms: 990000, last_ms: 999000 }]

- explain: topic orders
  expect: missing-right
  state: threatened
  facts: *denied

# Four members share a client id; each joins, and two of them restart once.
- explain: group billing
  expect: slow-handler
  also: []
  facts:
    groups:
      billing:
        members: [[rdkafka, host], [rdkafka, host], [rdkafka, host], [rdkafka, host]]
        moves:
          - &joined { time_ms: 950000, client: rdkafka, text: member "rdkafka" joined }
          - *joined
          - *joined
          - *joined
          - &left { time_ms: 950000, client: rdkafka, text: member "rdkafka" left }
          - *joined
          - *left
          - *joined
        partitions: { orders/0: { owner: rdkafka, committed: 4711, committed_ms: 999900, lag: 3000, lag_ms: 99000 } }

- explain: group billing
  expect: flapping-member
  facts:
    groups:
      billing:
        members: [[rdkafka, host], [rdkafka, host]]
        moves: [*left, *joined, *left, *joined, *left, *joined]
        partitions: { orders/0: { owner: rdkafka, committed: 4711, committed_ms: 999900, lag: 3000, lag_ms: 99000 } }

- explain: group billing
  expect: nothing
  says: ["5,000 records of orders expired before billing could consume them, more than an hour ago."]
  facts:
    groups: { billing: { partitions: { orders/0: { committed: 6000, removed: 5000, removed_ms: -3000000 } } } }

- explain: topic table
  expect: delayed-record-rejected
  says: ["table rejects at least 2 overdue delayed records: a key is required"]
  next: altair-cli delayed list --topic table
  facts: &overdue
    rejected_delayed: { table: { count: 2, due_ms: 990000, error: a key is required } }

- explain: cluster
  expect: delayed-record-rejected
  state: slowed
  facts: *overdue

- explain: topic orders
  expect: mirror-stopped
  state: stopped
  says: ["copying of orders has stopped: the source topic was recreated"]
  next: altair-cli mirror status eu
  facts:
    mirrored_topics: { orders: { mirror: eu, stopped: the source topic was recreated } }

- explain: cluster
  expect: mirror-unreachable
  state: slowed
  also: []
  facts:
    mirrored_topics:
      orders: { mirror: eu, unreachable: connection refused, lag_ms: 90000 }
      prices: { mirror: eu, unreachable: connection refused, lag_ms: 90000 }

- explain: topic orders
  expect: mirror-lagging
  says: ["orders is 1,204 records and 41s behind the source cluster"]
  facts: &lagging_mirror
    mirrored_topics: { orders: { mirror: eu, lag: 1204, lag_ms: 41300 } }

- explain: cluster
  expect: nothing
  facts: *lagging_mirror

- explain: topic prices
  expect: nothing
  facts: *lagging_mirror

- explain: cluster
  expect: mirror-lagging
  next: altair-cli mirror resume eu
  facts:
    mirrored_topics: { orders: { mirror: eu, paused: true } }

- explain: topic orders
  expect: mirror-lost-records
  also: [mirror-lagging]
  facts:
    mirrored_topics: { orders: { mirror: eu, lag: 9000, lag_ms: 600000, lost: 500 } }

- explain: topic orders
  expect: nothing
  says: [500 records expired in the source cluster before being mirrored.]
  facts:
    mirrored_topics: { orders: { mirror: eu, lost: 500 } }

- explain: cluster
  expect: mirror-source-sealed
  says: [neither cluster accepts writes to orders]
  facts:
    mirrored_topics: { orders: { mirror: eu, source_sealed: true } }

- explain: topic orders
  expect: topic-detached
  facts:
    detached_topics: [orders]

- explain: topic orders
  expect: topic-sealed
  facts: &sealed
    sealed_topics: [orders]

- explain: cluster
  expect: nothing
  facts: *sealed

- explain: cluster
  expect: remote-storage-unavailable
  says: ["brokers 1 and 2 cannot use remote storage: connection refused"]
  also: [uploads-stalled]
  facts: &store_down
    brokers:
      "1": { remote_storage_problem: connection refused }
      "2": { remote_storage_problem: connection refused }
    partitions: { events/0: { leader: 1 }, orders/0: { leader: 1 } }
    tiered_topics: [events]
    tiering_problems: { events/0: { upload_error: connection refused } }

- { explain: broker 2, expect: remote-storage-unavailable, facts: *store_down }
- { explain: topic events, expect: remote-storage-unavailable, facts: *store_down }
- { explain: topic orders, expect: nothing, facts: *store_down }

- explain: topic events
  expect: uploads-stalled
  says: ["events/0 and 1 other partition cannot upload: access denied"]
  next: altair-cli partition list events -o wide
  facts: &no_uploads
    tiering_problems:
      events/0: { upload_error: access denied }
      events/1: { upload_error: access denied }
      events/2: { list_full: true }

- { explain: partition events/2, expect: remote-segment-limit, also: [], facts: *no_uploads }

- explain: cluster
  expect: remote-segments-quarantined
  says: [quarantined segments of 2 partitions]
  facts:
    brokers:
      "1": { quarantined_remote_partitions: 2 }
      "2": { quarantined_remote_partitions: 1 }

- explain: cluster
  expect: remote-storage-shared
  says: [copy of the cluster]
  facts:
    brokers: { 2: { shares_remote_storage: true } }

- explain: group replay
  expect: remote-object-unreadable
  says: [a/index is missing]
  also: []
  facts: &lost_object
    tiering_problems:
      events/0: { read_error: a/index is missing, object_unreadable: true, unaffected_from: 51 }
    groups:
      replay: { partitions: { events/0: { committed: 50, lag: 900, lag_ms: 600000 } } }
      ahead: { partitions: { events/0: { committed: 800, lag: 150, lag_ms: 600000 } } }
    queues:
      jobs: { topics: [events], open: 900, oldest_ms: 600000 }

- { explain: group ahead, expect: nobody-reads, also: [], facts: *lost_object }
- { explain: queue jobs, expect: remote-object-unreadable, certainty: likely, also: [], facts: *lost_object }

- explain: cluster
  expect: log-conflict
  says: [The cluster has lost acknowledged writes, Do not erase any data directory]
  facts:
    brokers: { 1: { presence: down, has_conflict: true, replaceable: false } }

# Health conditions.

- explain: cluster
  expect: replica-failed
  state: threatened
  next: fix it
  says: ["All brokers are up, but the cluster is degraded.", "broker 2: t/1: the replica has failed: bad checksum"]
  facts: &failed_replica
    conditions:
      - { kind: replica-failed, level: degraded, message: the replica has failed, error: bad checksum, remedy: fix it, broker: 2, topic: t, partition: 1 }
    brokers: { 1: {}, 2: {} }
    groups: { g: { partitions: { t/1: {} } } }
- { explain: broker 2, expect: replica-failed, facts: *failed_replica }
- { explain: topic t, expect: replica-failed, facts: *failed_replica }
- { explain: partition t/1, expect: replica-failed, facts: *failed_replica }
- { explain: group g, expect: replica-failed, facts: *failed_replica }
- { explain: broker 1, expect: nothing, facts: *failed_replica }
- { explain: partition t/0, expect: nothing, facts: *failed_replica }

- explain: topic t
  expect: under-replicated
  says: [broker 3 is up but not in sync in t/0]
  facts: { partitions: { t/0: { standing: behind, out_of_sync: [3] } } }

- explain: cluster
  expect: broker-down
  also: []
  says: [Writes to 1 partition may be failing]
  facts:
    brokers: { 1: { presence: down } }
    partitions: { t/0: { unconfirmed: true } }
    conditions: [{ kind: under-replicated, level: degraded, message: m }]

- explain: group g
  expect: cause-unknown
  also: []
  facts: &silent_leader
    brokers: { 2: { facts_missing: true } }
    partitions: { t/0: { leader: 2 } }
    groups: { g: { members: [[w, host]], partitions: { t/0: { owner: w, lag: 900, lag_ms: 90000 } } } }
    queues: { q: { topics: [t], open: 900, leased: 5, oldest_ms: 90000 } }
- { explain: queue q, expect: cause-unknown, also: [], facts: *silent_leader }

- { explain: cluster, expect: from-a-newer-broker, state: stopped, facts: { conditions: [{ kind: from-a-newer-broker, level: unhealthy, scope: new, message: m }] } }
- { explain: cluster, expect: broker-slow, facts: { conditions: [{ kind: broker-slow, level: degraded, message: m }] } }
- { explain: cluster, expect: key-index-building, facts: { conditions: [{ kind: key-index-building, level: degraded, message: m }] } }
- { explain: cluster, expect: catching-up, facts: { conditions: [{ kind: catching-up, level: degraded, message: m }] } }
- { explain: cluster, expect: catch-up-stalled, facts: { conditions: [{ kind: catch-up-stalled, level: degraded, message: m }] } }
- { explain: cluster, expect: zone-dependency, facts: { conditions: [{ kind: zone-dependency, level: degraded, message: m }] } }
- { explain: cluster, expect: links-slow, facts: { conditions: [{ kind: links-slow, level: degraded, message: m }] } }
- { explain: cluster, expect: certificate-unusable, facts: { conditions: [{ kind: certificate-unusable, level: degraded, message: m }] } }
- { explain: cluster, expect: certificate-host-missing, facts: { conditions: [{ kind: certificate-host-missing, level: degraded, message: m }] } }
- { explain: cluster, expect: listener-missing, facts: { conditions: [{ kind: listener-missing, level: degraded, message: m }] } }
- { explain: cluster, expect: deleted-topics-kept, facts: { conditions: [{ kind: deleted-topics-kept, level: degraded, message: m }] } }
- { explain: cluster, expect: quarantine-large, facts: { conditions: [{ kind: quarantine-large, level: degraded, message: m }] } }
- { explain: cluster, expect: disk-failing, facts: { conditions: [{ kind: disk-failing, level: degraded, message: m }] } }
- { explain: cluster, expect: size-limit, facts: { conditions: [{ kind: size-limit, level: degraded, message: m }] } }
- { explain: cluster, expect: compaction-behind, facts: { conditions: [{ kind: compaction-behind, level: degraded, message: m }] } }
- { explain: cluster, expect: task-failing, facts: { conditions: [{ kind: task-failing, level: degraded, message: m }] } }
- { explain: cluster, expect: broker-not-ready, facts: { conditions: [{ kind: broker-not-ready, level: degraded, message: m }] } }
- { explain: cluster, expect: peer-connection, facts: { conditions: [{ kind: peer-connection, level: degraded, message: m }] } }
- { explain: cluster, expect: broker-overloaded, facts: { conditions: [{ kind: broker-overloaded, level: degraded, message: m }] } }
- { explain: cluster, expect: records-lost, facts: { conditions: [{ kind: records-lost, level: unhealthy, message: m }] } }
- { explain: cluster, expect: replicas-diverged, facts: { conditions: [{ kind: replicas-diverged, level: unhealthy, message: m }] } }
- { explain: cluster, expect: data-damaged, facts: { conditions: [{ kind: data-damaged, level: degraded, message: m }] } }
- { explain: cluster, expect: cron-overdue, facts: { conditions: [{ kind: cron-overdue, level: degraded, scope: warning, topic: t, message: m }] } }
- { explain: cluster, expect: cron-skipped, facts: { conditions: [{ kind: cron-skipped, level: degraded, scope: warning, topic: t, message: m }] } }
- { explain: cluster, expect: cron-ahead, facts: { conditions: [{ kind: cron-ahead, level: degraded, scope: warning, topic: t, message: m }] } }
- { explain: queue q, expect: poison-record, also: [], facts: { queues: { q: { open: 900, waiting: 900, oldest_ms: 90000 } } } }

- explain: cluster
  expect: link-broken
  also: []
  state: threatened
  says: [All brokers are up, broker 1 cannot connect to broker 3]
  facts:
    brokers: { 1: { has_broken_link: true }, 2: {}, 3: { presence: down, has_broken_link: true } }
    conditions:
      - { kind: broker-down, level: degraded, message: broker 3 is down or unreachable }
      - { kind: link-broken, level: degraded, message: broker 1 cannot connect to broker 3 }

- explain: topic orders
  expect: link-broken
  also: [no-majority]
  state: stopped
  facts:
    brokers: { 1: { has_broken_link: true }, 2: {}, 3: { presence: down, has_broken_link: true } }
    partitions: { orders/0: { replicas: [3], standing: leaderless } }
    conditions: [{ kind: link-broken, level: degraded, message: broker 1 cannot connect to broker 3 }]
