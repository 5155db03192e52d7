#!/usr/bin/env bash
# Each scenario causes a failure, follows its procedure in docs/recovery.md, and checks the records.
#
# Usage: recovery_scenarios.sh LOG_DIR SCENARIO, in the namespaces that .ci/suites/recovery creates
set -euo pipefail
if [ $$ != 1 ]; then echo "run this script through 'just check recovery'" >&2 && exit 2; fi
source cluster-test/tests/manual/recovery_cluster.sh

lose_newest_wal_file() { rm "$(find "$(data "$1")/wal" -name '[0-9]*.wal' | sort | tail -n 1)"; }
corrupt_identity() { echo damaged >"$(data "$1")/meta.properties"; }

# Creates the topic `logs`, whose only replica is on broker 3.
create_unreplicated_topic() {
  cli topic create logs --partitions 1 --rf 1
  cli partition move logs/0 --to 3 --wait
  topic=logs produce 0 99
}

scenario_replaced_disk() {
  new_cluster 3
  follow replace-a-disk-or-a-machine
  expect_recovered 0 999
}

scenario_larger_disk() {
  new_cluster 3
  follow move-to-a-larger-disk 1
  mount --bind altair-3/mnt/larger "$(data 3)"
  follow move-to-a-larger-disk 2
  expect_recovered 0 999
  test ! -e "$(data 3)/lost+quarantine"
}

join_without_volume() {
  crash 3
  mv "$(data 3)" altair-3/volume
  start 3
  await_join 3
  produce 1000 1999
}

scenario_missing_volume() {
  new_cluster 3
  join_without_volume
  follow a-volume-is-missing-or-wrong 1 2
  await_join 3
  follow a-volume-is-missing-or-wrong 3
  expect_recovered 0 1999
}

scenario_missing_volume_with_only_replica() {
  export ALTAIR_CLUSTER__REBALANCE=false
  new_cluster 3
  create_unreplicated_topic
  join_without_volume
  prints 'fewer than three replicas' eval '(follow a-volume-is-missing-or-wrong 1)'
  follow a-volume-is-missing-or-wrong 2
  await_join 3
  eventually prints 'must be recovered' cli cluster health
  follow a-volume-is-missing-or-wrong 3
  expect_recovered 0 1999
  topic=logs produce 100 199
  topic=logs expect_from 50 50 199
  crash 3
  start 3
  await_health
  topic=logs expect_from 150 100 199
}

# The cluster's status lists only 1,000 partitions.
scenario_slow_recovery_of_many_partitions() {
  new_cluster 3
  cli topic create logs --partitions 3150 --rf 1
  await_health
  join_without_volume
  follow a-volume-is-missing-or-wrong 2
  eventually curl -fso /dev/null '127.0.1.3:8080/health/ready?catch_up=false'
  eventually cli partition recover --all --unsafe
  await_health
}

scenario_recovery_while_volume_returns() {
  new_cluster 3
  cli topic create logs --partitions 120 --rf 1
  topic=logs produce 0 99
  await_health
  join_without_volume
  follow a-volume-is-missing-or-wrong 2
  eventually cli partition recover --all --unsafe
  await_health
  topic=logs consume | sort | diff - <(records 0 99 | sort)
}

# Machine 2 is a separate cluster, whose compacted copy has a record that the restored source lacks.
scenario_mirror_ahead_of_source() {
  install_machines 2
  sed -i '/seeds:\|bootstrap_expect:/d' altair-[12]/etc/altair/altair.yaml
  start 1 2
  await_join 1 && await_join 2
  standby() { ALTAIR_ADDR=127.0.1.2:7400 cli "$@"; }
  ALTAIR_ADDR=127.0.1.1:7400
  cli topic create orders --partitions 1 --config cleanup_policy=compact
  cli produce orders --key a kept
  standby mirror create copy --from "$ALTAIR_ADDR" --topic orders
  take_snapshot 1
  cli produce orders --key a lost
  eventually prints '^lost$' standby consume orders --from earliest --no-follow -o value
  crash 1
  roll_back 1
  touch "$(data 1)/skip-offsets"
  start 1
  eventually prints diverged standby mirror status copy
}

# Broker 3 gets the volume of broker 2, which starts without one.
scenario_wrong_volume() {
  new_cluster 3
  crash 2 3
  for id in 2 3; do mv "$(data "$id")" "altair-$id/volume" && mkdir "$(data "$id")"; done
  mount --bind altair-2/volume "$(data 3)"
  start 2 3
  await_log 3 'belongs to broker 2, but node.id is 3'
  eventually prints 503 curl -fsS 127.0.1.2:8080/health/startup
  stop 2
  follow a-volume-is-missing-or-wrong 2
  mount --bind altair-2/volume "$(data 2)"
  start 2
  await_join 2 && await_join 3
  follow a-volume-is-missing-or-wrong 3
  expect_recovered 0 999
}

# A crash stands in for the power failure. The scenarios `power_cuts_*` lose real writes, but need loop devices.
scenario_power_failure() {
  export ALTAIR_STORAGE__FSYNC=false
  new_cluster 3
  stop 1 2 3
  start 1 2 3
  await_health
  # A broker that crashes alone follows another leader, so it needs no gap either.
  for broker in 1 2 3; do
    cli partition transfer-leader orders/0 --to $((broker % 3 + 1))
    crash "$broker"
    start "$broker"
    await_health
  done
  produce 1000 1099
  expect_from 1050 1050 1099
  crash 1 2 3
  follow power-failure-without-fsync
  expect_recovered 0 1099
  expect_from 1200 9000 9000
}

scenario_damaged_broker() {
  new_cluster 3
  crash 3
  lose_newest_wal_file 3
  start 3
  await_log 3 'Replace a disk or a machine'
  follow replace-a-disk-or-a-machine
  expect_recovered 0 999
}

# The argument is the function that damages the broker.
recover_broker_with_only_replica() {
  export ALTAIR_CLUSTER__REBALANCE=false
  new_cluster 3
  create_unreplicated_topic
  stop 3
  "$1" 3
  prints 'fewer than three replicas' eval '(follow replace-a-disk-or-a-machine 1)'
  follow replace-a-disk-or-a-machine 2
  eventually prints 'must be recovered' cli cluster health
  follow partitions-with-fewer-than-three-replicas
  follow replace-a-disk-or-a-machine 3
  expect_recovered 0 999
  topic=logs expect_records 0 99
}

scenario_only_replica_without_wal() { recover_broker_with_only_replica lose_newest_wal_file; }
scenario_only_replica_without_identity() { recover_broker_with_only_replica corrupt_identity; }

scenario_damaged_only_broker() {
  new_cluster 1
  stop 1
  start 1
  await_health
  produce 1000 1099
  eventually grep -rq r1099 "$(data 1)/groups"
  crash 1
  lose_newest_wal_file 1
  start 1
  await_log 1 'Replace a disk or a machine'
  follow the-only-broker-is-damaged
  expect_export 0 1099
  expect_recovered 0 999
  expect_from 1100 9000 9000
}

scenario_lost_broker() {
  new_cluster 3
  crash 3
  find "$(data 3)" -mindepth 1 -delete
  follow replace-a-disk-or-a-machine
  expect_recovered 0 999
}

scenario_lost_majority() {
  new_cluster 3
  eventually grep -rq r999 "$(data 1)/groups"
  crash 2 3
  follow a-majority-is-permanently-lost
  expect_recovered 0 999
}

# Stops a broker that has the first records of `orders`, and all metadata so far.
fall_behind() {
  eventually grep -rq r999 "$(data "$1")/groups"
  stop "$1"
}

recover_metadata() {
  eventually cli cluster recover --dry-run
  cli cluster recover --unsafe --yes
}

scenario_outdated_survivor() {
  new_cluster 3
  for name in chosen none; do cli topic create "$name" --partitions 1 && topic=$name produce 0 9; done
  cli consume orders --group idle --from earliest -n 1000 >/dev/null
  await_health
  fall_behind 1
  produce 1000 1099
  crash 2 3
  start 1
  recover_metadata
  prints 'the maximum is' cli partition recover chosen/0 --unsafe --gap $((1 << 41))
  prints 'gap: 500 offsets' cli partition recover chosen/0 --unsafe --gap 500
  prints 'gap: none' cli partition recover none/0 --unsafe --gap 0
  prints "gap: $((1 << 31)) offsets" cli partition recover orders/0 --unsafe
  for name in chosen none; do topic=$name produce 10 19; done
  topic=chosen expect_from 515 15 19
  topic=none expect_from 15 15 19
  produce 2000 2299
  expect_from 1100 2000 2299
  eventually prints '"lag_records": 300\b' cli group describe idle -o json
  cli consume orders --group idle -n 300 -o value | diff - <(records 2000 2299)
}

# The survivor has missed an undelete, and its retention of deleted topics ends while it is down.
scenario_lost_undelete() {
  export ALTAIR_TOPICS__DELETE_RETENTION_MS=30000
  new_cluster 3
  cli topic create timer --partitions 1
  eventually grep -rq r999 "$(data 1)/groups"
  for name in orders timer; do ALTAIR_ADDR=127.0.1.1:7400 cli topic delete "$name" --yes; done
  stop 1
  cli topic undelete orders
  produce 1000 1099
  eventually eval '! prints timer cli topic list --deleted'
  crash 2 3
  start 1
  recover_metadata
  start 2 3
  await_join 2 && await_join 3
  cli topic undelete orders
  expect_recovered 0 1099
}

# The survivor has missed an undelete, and returns with little free space.
scenario_lost_undelete_on_low_disk() {
  install_machines 3
  mount -t tmpfs -o size=1g disk "$(data 1)"
  start_cluster
  cli topic create unwanted --partitions 1
  eventually grep -rq r999 "$(data 1)/groups"
  for name in orders unwanted; do ALTAIR_ADDR=127.0.1.1:7400 cli topic delete "$name" --yes; done
  stop 1
  cli topic undelete orders
  produce 1000 1099
  crash 2 3
  ALTAIR_STORAGE__REJECT_FREE_PERCENT=50 start 1
  recover_metadata
  start 2 3
  await_join 2 && await_join 3
  cli topic undelete unwanted --as unused
  cli topic delete unused --yes
  eventually eval 'cli topic list --deleted >deleted && ! grep unused deleted'
  grep orders deleted
  eventually prints 'keeps 1 deleted topic' cli cluster health
  cli topic undelete orders
  expect_recovered 0 1099
}

# The second replacement is empty too, so only the metadata knows which offsets the first one has used.
scenario_only_replica_lost_twice() {
  export ALTAIR_CLUSTER__REBALANCE=false
  new_cluster 3
  create_unreplicated_topic
  for round in 1 2; do
    position=$(cli partition list logs -o json | jq '.partitions[0].high_watermark')
    crash 3
    rm -r "$(data 3)"
    start 3
    await_join 3
    eventually prints 'any records that it had' cli partition recover logs/0 --unsafe
    topic=logs produce "${round}000" "${round}199"
    topic=logs expect_from "$position" "${round}000" "${round}199"
    await_health
  done
}

start_with_spare_broker() {
  export ALTAIR_CLUSTER__REBALANCE=false ALTAIR_CLUSTER__REPLACE_AFTER=10s
  install_machines 4
  machines=(1 2 3)
  start_cluster
  machines+=(4)
  start 4
  await_health
}

# The recovered metadata lists the replica of broker 1, which the partition has replaced.
scenario_replaced_survivor() {
  start_with_spare_broker
  fall_behind 1
  eventually cli partition move orders/0 --to 2,3,4 --wait
  produce 1000 1099
  crash 2 3 4
  start 1
  recover_metadata
  for broker in 2 3 4; do start "$broker" && await_join "$broker"; done
  expect_recovered 0 1099
}

# Broker 1 has missed a new topic, and a move of `orders` that took it from broker 2 to broker 4.
scenario_unknown_replicas() {
  start_with_spare_broker
  fall_behind 1
  cli topic create later --partitions 1 --rf 1
  cli partition move later/0 --to 4 --wait
  eventually cli partition move orders/0 --to 3,4,2 --wait
  eventually cli topic update orders --rf 2 --wait
  cli partition move orders/0 --to 3,4 --wait
  topic=later produce 0 99
  produce 1000 1099
  eventually eval '! grep -rq r999 "$(data 2)/groups"'
  crash 2 3 4
  start 1
  recover_metadata | tee report
  start 4 2
  eventually prints r1099 cli log dump "$(data 4)/lost+quarantine/fenced-replicas" --records --topic orders >/dev/null
  eventually prints r99 cli log dump "$(data 4)/lost+quarantine/fenced-replicas" --records --topic later
  grep 'also unreachable: broker 4' report
  # An empty replica on broker 2 would elect the outdated one, which would reuse offsets.
  await_join 2
  prints 'was recovered from broker 1' cli partition recover orders/0 --unsafe
  start 3
  expect_recovered 0 999
  expect_from 1100 9000 9000
}

# Broker 1 has no seeds, as if the cluster had grown from it.
grow_from_one_broker() {
  install_machines 3
  sed -i '/seeds:\|bootstrap_expect:/d' altair-1/etc/altair/altair.yaml
  start 1
  await_join 1
  stop 1
  start_cluster
  cli broker can-stop 1 --erase --wait
  stop 1
  mv "$(data 1)" altair-1/volume
}

scenario_first_broker_without_volume() {
  grow_from_one_broker
  start 1
  expect_recovered 0 999
  cli broker can-stop 1 --erase --wait
  stop 1
  mount --bind altair-1/volume "$(data 1)"
  start 1
  await_join 1
  expect_recovered 0 999 9000 9000
}

scenario_first_broker_starts_alone() {
  grow_from_one_broker
  stop 2 3
  start 1
  await_join 1
  ALTAIR_ADDR=127.0.1.1:7400 cli topic create stray
  start 2 3
  eventually prints 'formed a cluster of its own' curl -sS 127.0.1.1:8080/api/v1/messages -H 'content-type: application/json' -d '{"topic":"stray","value":"x"}'
  if altair-cli --addr 127.0.1.1:7400 cluster health; then exit 1; fi
  prints 'formed a cluster of its own' altair-cli --addr 127.0.1.1:7400 --timeout 2s topic list
  produce 1000 1099
  stop 1
  mount --bind altair-1/volume "$(data 1)"
  start 1
  expect_recovered 0 1099
}

# Only broker 1 has the records 1000 to 1099, and the others have 2000 to 2099 at the same offsets.
cause_conflict() {
  new_cluster 3
  stop 2
  take_snapshot 3
  produce 1000 1099
  eventually grep -rq r1099 "$(data 1)/groups"
  crash 3
  stop 1
  roll_back 3
  start 2 3
  await_join 2
  await_join 3
  produce 2000 2099
  start 1
  eventually test -e "$(data 1)/conflict"
}

scenario_conflict_won_by_cluster() {
  cause_conflict
  follow keep-the-clusters-history
  expect_export 0 1099
  expect_recovered 0 999 2000 2099
}

scenario_conflict_won_by_broker() {
  cause_conflict
  follow keep-the-stopped-brokers-history
  follow a-majority-is-permanently-lost 2 3 4
  expect_export 0 999 2000 2099
  expect_recovered 0 1099
}

# The disk has no space for a second copy of the topic `bulk`.
scenario_large_quarantine() {
  install_machines 3
  mount -t tmpfs -o size=400M disk "$(data 3)"
  start_cluster
  cli topic create bulk --partitions 1
  head -c 140M /dev/zero | base64 -w 8000 | cli produce bulk
  await_health
  take_snapshot 3
  stop 3
  start 3
  await_join 3
  await_health
  stop 3
  roll_back 3
  start 3
  eventually prints quarantine-large cli explain -o json
  follow read-quarantined-data
  expect_export 0 999
  expect_recovered 0 999
}

# Leaves the stopped brokers with the records 0 to 2999, of which 1500 has its own batch.
write_batches_and_stop() {
  new_cluster 3
  produce 1000 1499
  produce 1500 1500
  produce 1501 2999
  for id in 1 2 3; do eventually grep -rq r2999 "$(data "$id")/groups"; done
  stop 1 2 3
}

scenario_lost_records() {
  write_batches_and_stop
  corrupt_record r1500 1 2 3
  start 1 2 3
  eventually prints 'skip-lost 1500' cli cluster scrub
  follow lost-records
  expect_recovered 0 1499 1501 2999
}

# The command skips the offset only on the brokers that it reaches. If that is one, the others outvote it later.
skip_on_two_brokers() {
  cli cluster scrub --topic orders --partition 0 --skip-lost 1500-1500 --force || true
  prints 'skipped: broker 1' cli cluster scrub --status && prints 'skipped: broker 3' cli cluster scrub --status
}

scenario_differing_replicas() {
  write_batches_and_stop
  corrupt_record r1500 1 3
  start 1 3
  eventually skip_on_two_brokers
  start 2
  eventually prints diverged cli cluster scrub
  follow replicas-that-differ 1
  expect_export 0 2999
  await_join 2
  # A broker can join before the others have reconnected to it.
  eventually prints "on 3 brokers" cli cluster scrub
  follow replicas-that-differ 2
  expect_recovered 0 2999
}

scenario_restored_backup() {
  new_cluster 3
  follow backup-and-recovery.md#create-a-backup
  produce 1000 1099
  crash 1 2 3
  follow rebuild-a-lost-cluster
  expect_recovered 0 999
  expect_from 1100 9000 9000
  prints 'must have 1 to' cli partition skip-offsets orders --gap 0
  for broker in 1 2 3; do ALTAIR_ADDR=127.0.1.$broker:7400 cli partition skip-offsets orders orders/0 --gap 10; done
  produce 0 9
  expect_from $((1001 + (1 << 31) + 35)) 5 9
}

# The brokers crash while the request that creates the topic waits for its leaders.
scenario_crash_during_restore() {
  new_cluster 3
  cli topic create wide --partitions 100
  topic=wide produce 0 999
  cli backup create nightly --to backups --topic wide
  cli backup restore nightly --from backups --topic wide --as copy &
  restore=$!
  until curl -fs 127.0.1.1:8080/api/v1/topics | grep -q '"copy"'; do kill -0 "$restore"; done
  crash 1 2 3
  start 1 2 3
  wait "$restore"
  topic=copy consume | sort | diff - <(records 0 999 | sort)
}

scenario_restored_directories() {
  new_cluster 3
  follow backup-and-recovery.md#copy-the-data-directories
  produce 1000 1099
  follow restore-the-data-directories
  expect_recovered 0 999
  expect_from 1100 9000 9000
}

scenario_restored_tiered_topics() {
  new_tiered_cluster
  eventually prints orders cli backup restore-tiered --from "$ALTAIR_REMOTE_STORAGE__URL" --dry-run
  crash 1
  rm -r "$(data 1)"
  start 1
  await_health
  follow restore-tiered-topics
  expect_recovered 0 999
}

scenario_copied_tiered_cluster() {
  new_tiered_cluster
  eventually compgen -G 'altair-data/prod/*/directory-markers/*'
  follow backup-and-recovery.md#copy-the-data-directories
  produce 1000 1000
  await_upload 1001
  follow restore-the-data-directories
  eventually prints remote-storage-shared cli explain -o json
  follow copied-data-directories
  eventually prints remote-segments-quarantined cli explain -o json
  follow quarantined-segments
  grep r1000 page.json
  eventually prints '^healthy' cli cluster health
  expect_recovered 0 999
}

mount_image() { mount -o loop "image-$1" "$(data "$1")"; }

# A copy of an image lacks the page cache of its file system. Writeback during the copy would make it inconsistent, so
# it is repeated until it equals the image.
copy_image() { cp --sparse=always "image-$1" "cut-$1" && cmp -s "image-$1" "cut-$1"; }

has_load_reached() { [ "$(cli partition list load -o json | jq '[.partitions[].high_watermark] | add // 0')" -ge "$1" ]; }

cut_power_ten_times() {
  local round load
  export ALTAIR_STORAGE__FSYNC=false ALTAIR_TOPICS__DELETE_RETENTION_MS=0
  install_machines "$1"
  for id in "${machines[@]}"; do
    truncate -s 700M "image-$id"
    mkfs.ext4 -qF "image-$id"
    mount_image "$id"
  done
  start_cluster
  for round in {1..10}; do
    produce "${round}000" "${round}999"
    cli topic create load --partitions 3
    base64 -w 8000 /dev/urandom | altair-cli produce load --rate 3000 &
    load=$!
    # More than one WAL file of load follows the records of `orders`, so the brokers must have synced those.
    eventually has_load_reached $((5000 + round * 300))
    crash "${machines[@]}"
    kill -KILL "$load"
    for id in "${machines[@]}"; do eventually copy_image "$id"; done
    for id in "${machines[@]}"; do
      umount "$(data "$id")"
      mv "cut-$id" "image-$id"
      mount_image "$id"
    done
    follow power-failure-without-fsync
    expect_records 0 "${round}999"
    echo "cut $round: $(topic=load consume | wc -l) of at least $((5000 + round * 300)) records of the load remain"
    cli topic delete load --yes
  done
}

scenario_power_cuts_of_one() { cut_power_ten_times 1; }
scenario_power_cuts_of_three() { cut_power_ten_times 3; }

"scenario_$2"
