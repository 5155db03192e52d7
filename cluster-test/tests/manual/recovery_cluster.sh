# shellcheck shell=bash
# The cluster of docs/install.md on the simulated machines of machines.sh, and the checks of recovery_scenarios.sh.

repository=$PWD logs=$1
# shellcheck source=/dev/null
source cluster-test/tests/manual/machines.sh
declare -A broker_pids
unset -f altair-cli
trap - EXIT
set -E
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
unset "${!ALTAIR_@}"
export ALTAIR_STORAGE__WAL_POOL_FILES=1 ALTAIR_STORAGE__WAL_FILE_BYTES=32MiB NO_COLOR=1

# The mounts end with the namespace.
mkdir "$logs/scratch"
mount -t tmpfs scratch "$logs/scratch"
cd "$logs/scratch" || exit
ln -s "$repository/deploy" .

cli() { altair-cli --timeout 60s "$@"; }
data() { echo "$PWD/altair-$1/var/lib/altair"; }
eventually() { until "$@"; do sleep 0.2; done; }
# Usage: prints PATTERN COMMAND...
prints() { { "${@:2}" 2>&1 || true; } | tee "$logs/last-check" | grep -E -- "$1"; }
await_log() { eventually grep -qE "$2" "altair-$1/log"; }
await_join() { eventually curl -fso /dev/null "127.0.1.$1:8080/health/startup"; }
await_health() { cli cluster health --wait --brokers "${#machines[@]}"; }

start() { for id; do root=$PWD/altair-$id systemctl start altair; done; }
stop() { for id; do root=$PWD/altair-$id systemctl stop altair; done; }
signal() { for id in "${@:2}"; do kill "-$1" "${broker_pids[$PWD/altair-$id]}"; done; }
crash() { signal KILL "$@" && stop "$@"; }

# Stands in for an /etc/fstab that names the directory `volume` of the machine.
mount() { if [ $# = 1 ]; then command mount --bind "$root/volume" "$1"; else command mount "$@"; fi; }

# Usage: follow [PAGE#]ANCHOR [BLOCK_NUMBER...]
follow() {
  local script
  script=$(python3 -B "$repository/cluster-test/tests/manual/recovery_page.py" script "$@")
  eval "$script"
}

# Runs commands on the machine `id`. Each is checked separately, because `set -e` ignores a failure before `&&`.
run_printed() {
  local line root=$PWD/altair-$id
  for line; do
    echo "[$SECONDS s] ${root##*/}\$ $line"
    # The page says to repeat this command until the survivors have noticed the loss.
    if [[ $line = *'cluster recover --dry-run' ]]; then eventually eval "$line"; else eval "$line" || exit; fi
  done
}

install_machines() {
  mapfile -t machines < <(seq "$1")
  mkdir -p altair-0/var/backups
  for id in "${machines[@]}"; do
    mkdir -p "altair-$id"/{etc/altair,var/lib/altair,var/backups,mnt/larger}
    ln -s "$logs/broker-$id.log" "altair-$id/log"
    sed -n '/^```yaml/,/^```$/ { /^```$/q; /^```/!p }' "$repository/docs/install.md" |
      sed -E "s/id: 1 /id: $id /; s/(advertise: )altair-1/\1altair-$id/; s/0\.0\.0\.0/altair-$id/
        s/altair-([0-9]):/127.0.1.\1:/g; s| /var/lib/altair| $(data "$id")|" >"altair-$id/etc/altair/altair.yaml"
  done
  if [ "$1" = 1 ]; then sed -i '/seeds:\|bootstrap_expect:/d' altair-1/etc/altair/altair.yaml; fi
  ALTAIR_ADDR=$(seq -s , -f '127.0.1.%g:7400' "$1")
  export ALTAIR_ADDR
}

# Starts the brokers, and writes the records 0 to 999 to `orders`. The arguments are options for that topic.
start_cluster() {
  start "${machines[@]}"
  await_health
  cli topic create orders --partitions 1 --rf "${#machines[@]}" "$@"
  produce 0 999
  await_health
}

new_cluster() {
  install_machines "$1"
  start_cluster "${@:2}"
}

new_tiered_cluster() {
  mkdir -p altair-data/prod
  export ALTAIR_REMOTE_STORAGE__URL=file://$PWD/altair-data/prod
  new_cluster 1 --config remote_storage_enable=true --config local_retention_ms=1s
  await_upload 1000
}

await_upload() { eventually prints "\"remote_end_offset\": $1" cli topic describe orders -o json; }

# Usage: records FIRST LAST [FIRST LAST]...
records() { while [ $# != 0 ]; do seq -f 'r%g' "$1" "$2" && shift 2; done; }
produce() { records "$@" | cli produce "${topic:-orders}"; }
consume() { cli consume "${topic:-orders}" --from earliest -o value; }
expect_records() { consume | diff - <(records "$@"); }
# Usage: expect_from OFFSET FIRST LAST, for a consumer that has stored that position
expect_from() { cli consume "${topic:-orders}" --from "$1" --no-follow -o value | diff - <(records "${@:2}"); }
expect_export() { jq -r 'if type == "array" then .[] else . end | .value' orders.json | diff - <(records "$@"); }

# Checks that the cluster is healthy, has exactly these records in intact replicas, and accepts writes.
expect_recovered() {
  await_health
  cli cluster scrub
  produce 9000 9000
  expect_records "$@" 9000 9000
}

# Copies the data directory of a running broker, as a snapshot of its volume would.
take_snapshot() {
  signal STOP "$1"
  cp -a "$(data "$1")" "snapshot-$1"
  signal CONT "$1"
}

roll_back() {
  find "$(data "$1")" -mindepth 1 -delete
  cp -a "snapshot-$1/." "$(data "$1")"
  rm -r "snapshot-$1"
}

# Usage: corrupt_record VALUE MACHINE...
corrupt_record() {
  local file position
  for id in "${@:2}"; do
    file=$(grep -rl --include '*.log' "$1" "$(data "$id")/groups")
    position=$(grep -abo "$1" "$file" | cut -d : -f 1)
    printf X | dd of="$file" bs=1 seek="$position" conv=notrunc status=none
  done
}
