#!/usr/bin/env bash
# Leader failover test on real containers. Starts three brokers, produces to a topic with replication factor
# 3, and kills the leader of partition 0 midway. Then checks that every acknowledged record is consumed
# exactly once and in order, and removes the cluster.
# Requires Docker, the image altair:dev (see deploy/image.sh), and altair-cli in the target directory or at
# ALTAIR_CLI.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
cli=${ALTAIR_CLI:-$target/release/altair-cli}
records=${RECORDS:-3000}
if docker compose version >/dev/null 2>&1; then compose=(docker compose); else compose=(docker-compose); fi
compose+=(-p "altair-test-$$")
temp_dir=$(mktemp -d)
export ALTAIR_ADDR=127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402

cleanup() {
  local status=$?
  if [ "$status" -ne 0 ]; then
    echo "compose-test: FAILED. Last log lines of each broker:" >&2
    "${compose[@]}" logs --tail=30 >&2 || true
  fi
  "${compose[@]}" down -v --timeout 5 >/dev/null 2>&1 || true
  rm -rf "$temp_dir"
  exit "$status"
}
trap cleanup EXIT

# wait_for SECONDS DESCRIPTION COMMAND...: retries the command until it succeeds or the timeout expires.
wait_for() {
  local deadline=$((SECONDS + $1)) description=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    if [ "$SECONDS" -ge "$deadline" ]; then echo "compose-test: timed out waiting for $description" >&2; return 1; fi
    sleep 0.2
  done
}

all_brokers_healthy() {
  local count=0 id
  for id in $("${compose[@]}" ps -q); do
    if [ "$(docker inspect -f '{{.State.Health.Status}}' "$id")" = healthy ]; then count=$((count + 1)); fi
  done
  [ "$count" -eq 3 ]
}

"${compose[@]}" up -d
wait_for 60 "three healthy brokers" all_brokers_healthy
"$cli" topic create orders --rf 3 --partitions 3
seq -f 'record-%07g' 1 "$records" > "$temp_dir/in"

# Pause halfway through the input, so that the leader is killed while the producer is running.
( head -n $((records / 2)) "$temp_dir/in"; sleep 2; tail -n +$((records / 2 + 1)) "$temp_dir/in" ) \
  | "$cli" produce orders --partition 0 -q &
producer=$!
sleep 1
leader=$("$cli" partition list orders -o json | python3 -c 'import json,sys; d=json.load(sys.stdin); d=d.get("partitions", d) if isinstance(d, dict) else d; print([p["leader"] for p in d if p["partition"]==0][0])')
leader_container=$("${compose[@]}" ps -q "altair-$leader")
echo "killing altair-$leader"
docker kill -s KILL "$leader_container" >/dev/null
wait "$producer"
"$cli" consume orders --partition 0 --from earliest --to latest -o value > "$temp_dir/out"
cmp "$temp_dir/in" "$temp_dir/out"
docker start "$leader_container" >/dev/null
wait_for 60 "three healthy brokers after the restart" all_brokers_healthy
"$cli" cluster health
echo "compose-test: $records records acked, $records read back in order, leader altair-$leader killed and restarted"
