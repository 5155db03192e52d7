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
  follow a-volume-is-missing-or-wrong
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
  cli partition recover --all --unsafe
  follow a-volume-is-missing-or-wrong 3
  expect_recovered 0 1999
  eventually prints r99 cli log dump "$(data 3)/lost+quarantine/fenced-replicas" --records --topic logs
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
  follow a-volume-is-missing-or-wrong 3
  expect_recovered 0 999
}

# A crash stands in for the power failure. The scenarios `power_cuts_*` lose real writes, but need loop devices.
scenario_power_failure() {
  export ALTAIR_STORAGE__FSYNC=false
  new_cluster 3
  crash 1 2 3
  follow power-failure-without-fsync
  expect_recovered 0 999
}

scenario_damaged_broker() {
  new_cluster 3
  crash 3
  lose_newest_wal_file 3
  start 3
  await_log 3 'Recover a damaged broker'
  follow recover-a-damaged-broker
  expect_recovered 0 999
}

# The argument is the function that damages the broker.
recover_broker_with_only_replica() {
  export ALTAIR_CLUSTER__REBALANCE=false
  new_cluster 3
  create_unreplicated_topic
  stop 3
  "$1" 3
  prints 'fewer than three replicas' eval '(follow recover-a-damaged-broker 1)'
  follow recover-a-damaged-broker 2
  eventually prints 'must be recovered' cli cluster health
  follow partitions-with-fewer-than-three-replicas
  follow recover-a-damaged-broker 3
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
  await_log 1 'Recover a damaged broker'
  follow the-only-broker-is-damaged
  expect_export 0 1099
  expect_recovered 0 999
}

scenario_lost_broker() {
  new_cluster 3
  crash 3
  rm -r "$(data 3)"
  follow a-broker-is-permanently-lost
  expect_recovered 0 999
}

scenario_lost_majority() {
  new_cluster 3
  eventually grep -rq r999 "$(data 1)/groups"
  crash 2 3
  follow a-majority-is-permanently-lost
  expect_recovered 0 999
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
}

scenario_restored_directories() {
  new_cluster 3
  follow backup-and-recovery.md#copy-the-data-directories
  produce 1000 1099
  follow restore-the-data-directories
  expect_recovered 0 999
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
