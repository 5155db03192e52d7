# shellcheck shell=bash disable=SC2154 # common.sh sets `target` and `bin`.
# The checks that inject faults or exhaust resources, in the simulator and on real brokers.

simulate() {
  # Mutants are inactive until they are named, so one build serves all simulations.
  use_binaries --features cluster-test/mutants --bin sim
  # At the lowest priority, a seed can wait for the CPU for a long time.
  "$bin/sim" --seed-timeout 3600 "$@"
}

one_seed() { echo "$1..$(($1 + 1))"; }
# Prints the range of the one seed among the arguments that ALTAIR_SEED selects.
one_seed_of() { shift $((ALTAIR_SEED % $#)) && one_seed "$1"; }

define simulator quick,full 'Replication, elections, metadata, groups and queues under simulated faults'
check_simulator() {
  local fault
  simulate --determinism "$(one_seed "$ALTAIR_SEED")" --secs 3 --no-liveness
  if is_full; then
    simulate --seeds "$ALTAIR_SEED..$((ALTAIR_SEED + 80))" --secs 30 --nodes 3,5 --jobs 2
    simulate --seeds 0..2 --secs 15 --nodes 100
    return
  fi
  simulate --seeds "$(one_seed "$ALTAIR_SEED")" --secs 8 --no-liveness
  # With five brokers, the liveness phase takes minutes in the test build.
  simulate --seeds "$(one_seed "$ALTAIR_SEED")" --secs 1 --nodes 3
  for fault in slow_disk hung_disk starved one_way_links all_links_slow; do
    simulate --seeds 22..23 --secs 1 --nodes 3 --no-faults --liveness "$fault"
  done
  simulate --seeds "$(one_seed_of 0 1 2 3)" --secs 5 --nodes 3 --no-faults --with disk_snapshot,lost_file --no-liveness
}

# Other tiered and mirrored seeds than those of the quick sizes can take minutes in the test build.
define simulator-tiered quick,full 'Tiered storage with a faulty object store'
check_simulator_tiered() {
  if is_full; then set -- --seeds 0..100 --secs 15; else set -- --seeds "$(one_seed_of 1 2 3 4)" --secs 4 --nodes 3; fi
  simulate --tiered "$@"
}

define simulator-mirror quick,full 'Mirroring, with a fault at each step of a switchover'
check_simulator_mirror() {
  if is_full; then set -- --seeds 0..80 --secs 10; else set -- --seeds "$(one_seed_of 0 2 6 9 13)" --secs 1; fi
  simulate --mirror "$@"
}

define simulator-history quick,full 'Joining a cluster, replaced disks, missing volumes, unclean recoveries and writes without fsync'
check_simulator_history() {
  if is_full; then set -- --seeds 0..100; else set -- --seeds 1..3 --secs 12 --nodes 3; fi
  simulate --history "$@"
}

define simulator-links quick,full 'Broken links between brokers; full: every combination among three'
check_simulator_links() {
  local seed
  if is_full; then
    simulate --links --nodes 3 --seeds 0..1152
    simulate --links --nodes 5 --seeds "$ALTAIR_SEED..$((ALTAIR_SEED + 200))"
    return
  fi
  # Packet loss in one direction, two faults that are detected at different times, a flapping link, and a
  # cut-off broker whose links flap.
  for seed in 184 269 577 723 $((ALTAIR_SEED % 576)); do simulate --links --nodes 3 --seeds "$(one_seed "$seed")"; done
  # A withdrawn leader that reaches no serving replica, and one that has been replaced without learning of it.
  for seed in 4 7; do simulate --links --nodes 5 --seeds "$(one_seed "$seed")"; done
}

define simulator-scenarios quick,full 'Lost zones, links of limited bandwidth, and broken links around a restart or a repair'
check_simulator_scenarios() {
  local scenario seeds=0..1
  if is_full; then seeds=$ALTAIR_SEED..$((ALTAIR_SEED + 40)); fi
  for scenario in zone-loss slow-link stale-address repaired-link lost-majority withdrawn-leader; do
    simulate --scenario "$scenario" --seeds "$seeds"
  done
  # Five brokers that have grown from one zone.
  simulate --scenario zone-loss --seeds 5..6
}

define mutants quick,full 'The simulator detects deliberate bugs'
check_mutants() {
  # Most seeds detect these mutants.
  local cheap=high-watermark-from-append,apply-before-commit,committed-too-far,purge-one-too-far,expelled-early,last-block-plain
  cheap+=,excluded-broker-serves,cut-off-broker-serves,one-way-link-ignored
  if is_full; then set -- all --secs 15; else set -- "$cheap" --secs 4 --nodes 3 --max-seeds 20; fi
  simulate --mutants "$@"
}

define chaos-tests quick,full 'Process, disk and network faults on real brokers, as root; full: every fault [TEST...]'
check_chaos_tests() {
  if is_full && [ $# = 0 ]; then
    SEED=$ALTAIR_SEED bash cluster-test/chaos-report.sh
  else
    use_test_build
    run_rust_tests --test=chaos "$@"
  fi
}

define fleet quick,full 'Kafka clients and SDKs in a partition and a recovery, as root; full: every shape and operation [FAULT... | --help]'
check_fleet() {
  use_binaries
  export ALTAIR_BINARIES=$bin
  if is_full && [ $# = 0 ]; then run_each fleet_{faults,operations}; else cluster-test/fleet/run "$@"; fi
}

fleet_faults() { cluster-test/fleet/run shapes disasters --action both; }
fleet_operations() { cluster-test/fleet/run planned --load small-busy --no-late; }

define credentials quick,full 'The procedures of docs/credentials.md under load, as root; full: every client [--help]'
check_credentials() {
  require jq
  use_binaries
  if ! is_full; then set -- --quick --clients 'librdkafka-(producer|group$)|go-sdk-(producer-late|subscription$)' "$@"; fi
  ALTAIR_BINARIES=$bin cluster-test/fleet/run credentials "$@"
}

define damage-matrix quick,full 'Recovery from damage to each kind of file in a data directory [CELL... | --help]'
check_damage_matrix() {
  use_binaries
  install_clients
  if ! is_full && [ $# = 0 ]; then set -- --seed "$ALTAIR_SEED" --jobs 4; fi
  mkdir -p "$target/damage-matrix/scratch"
  TMPDIR=$target/damage-matrix/scratch isolated run_damage_matrix "$@"
}

run_damage_matrix() {
  mount -t tmpfs scratch "$TMPDIR"
  python cluster-test/damage-matrix/matrix.py "$target/damage-matrix" "$bin" "$@"
}

define recovery quick,full 'The procedures of docs/recovery.md; full: power cuts, as root [SCENARIO...]'
check_recovery() {
  require jq
  use_binaries
  if is_full && [ $# = 0 ]; then set -- power_cuts_of_one power_cuts_of_three slow_recovery_of_many_partitions; fi
  bash .ci/suites/recovery "$bin" "$@"
}

define explain quick,full '`altair-cli explain` diagnoses real clusters [SCENARIO... | --help]'
check_explain() {
  use_binaries
  if ! is_full && [ $# = 0 ]; then set -- never-commits broker-down; fi
  ALTAIR_BIN=$bin python cluster-test/explain/run_scenarios.py "$@"
}

define tiered-storage quick 'Tiered storage on real brokers, with MinIO [SCENARIO...]'
check_tiered_storage() {
  use_binaries
  install_clients
  ALTAIR_BIN=$bin with_minio "$target/tiered-storage" python cluster-test/tiered-storage/scenarios.py "$@"
}

define s3 quick,full 'Backups and bucket settings with MinIO; full: the S3 client'
check_s3() {
  if is_full; then
    cargo test --locked -p object-storage --lib -- --ignored
    return
  fi
  use_binaries
  PATH=$bin:$PATH
  with_minio "$target/s3" back_up_and_restore
  with_minio "$target/s3/bucket-settings" bash .ci/suites/bucket-settings "$target/s3/bucket-settings"
}

back_up_and_restore() {
  local location=("s3://$S3_BUCKET/backups" --endpoint "$S3_ENDPOINT")
  altair serve --storage memory --data-dir "$TMPDIR/broker" >"$target/s3/broker.log" 2>&1 &
  altair-cli --timeout 60s cluster health --wait
  altair-cli topic create orders --partitions 3 --label team=shop
  seq 20000 | altair-cli produce orders
  altair-cli backup create nightly --to "${location[@]}" --topic orders
  seq 20001 20100 | altair-cli produce orders
  altair-cli backup create nightly --to "${location[@]}" --topic orders
  altair-cli backup verify nightly --from "${location[@]}"
  altair-cli topic delete orders --yes
  altair-cli backup restore nightly --from "${location[@]}" --topic orders
  altair-cli consume orders --from earliest -n 20100 | sort -n | diff - <(seq 20100)
  altair-cli topic list --label team=shop -q | grep -qx orders
  if AWS_SECRET_ACCESS_KEY=wrong altair-cli backup list --from "${location[@]}"; then echo "an invalid secret key was accepted"; exit 1; fi
}

define limits quick,full 'The size limits of docs/limits.md, at their values [CASE... | --help]'
check_limits() {
  require java javac mvn
  use_binaries
  install_clients java
  if ! is_full && [ $# = 0 ]; then
    set -- batch-size name-length labels http-batch delay transaction-{offsets,duration} subject-name schema-names json-expansion low-limits
  fi
  isolated run_limit_cases "$@"
}

run_limit_cases() {
  # The tests set the memory limit that the brokers detect.
  mkdir -p "$target/limits/cgroup"
  mount --bind "$target/limits/cgroup" /sys/fs/cgroup
  python cluster-test/limits/run_cases.py "$target/limits" "$bin" "$target"/kafka/java/4/libraries/kafka-clients-*.jar "$@"
}

define volumes quick,full 'Bytes written, read requests and freed space on a loop device, as root [--help]'
check_volumes() {
  [ "$(id -u)" = 0 ] || skip "mounting a loop device needs root"
  require go ip losetup mkfs.ext4 setpriv
  require_namespaces
  losetup --find >/dev/null || skip "no loop device is available"
  use_binaries
  install_clients go_fleet
  if is_full; then set -- --topic-mib 1024 "$@"; fi
  ALTAIR_BIN=$bin KAFKA_DIR=$target/kafka python cluster-test/volume-benchmark/check.py "$@"
}

define soak quick,full 'Brokers with 512 MiB under churn; full: their resource use levels off [SECONDS]'
check_soak() {
  if is_full; then set -- "${@:-3600}"; else set -- "${@:-5}" --smoke; fi
  with_memory_limit soak "$@"
}

define memory quick,full 'Brokers with 512 MiB survive slow readers, failed jobs and large requests [INCIDENT...]'
check_memory() {
  if is_full; then set -- "$@" --full; fi
  with_memory_limit incidents "$@"
}

# with_memory_limit SCRIPT ARGUMENT...: runs a script of cluster-test/soak, with a cgroup for each of three brokers.
with_memory_limit() {
  local memory_limit=$((512 << 20)) parent
  use_binaries
  install_clients
  # The brokers' cgroups are children of this script's cgroup, whose limits therefore still apply.
  parent=/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
  if [ -e "$parent/memory.limit_in_bytes" ] && SOAK_CGROUP=$(mktemp -dq "$parent/altair-soak-XXXXXX"); then
    export SOAK_CGROUP
    trap 'rmdir "$SOAK_CGROUP"/{1,2,3} "$SOAK_CGROUP" || true' EXIT
    mkdir "$SOAK_CGROUP"/{1,2,3}
    echo $memory_limit | tee "$SOAK_CGROUP"/{1,2,3}/memory.limit_in_bytes >/dev/null
  fi
  isolated run_soak $memory_limit "$@"
}

run_soak() {
  if [ -z "${SOAK_CGROUP:-}" ]; then
    echo "no writable cgroup v1: the brokers read their limit from a file, and the test checks their peak memory"
    mount -t tmpfs limits /sys/fs/cgroup
    mkdir /sys/fs/cgroup/memory
    echo "$1" | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes
  fi
  python "cluster-test/soak/$2.py" "$target/$2" "$bin" "${@:3}"
}
