#!/usr/bin/env bash
# Leader failover test on real containers. Starts three brokers, produces to a topic with replication factor
# 3, and kills the leader of partition 0 midway. Then checks that every acknowledged record is consumed
# exactly once and in order, and removes the cluster.
# Requires Docker, the image altair:dev (see deploy/image.sh), and altair-cli in the target directory or at
# ALTAIR_CLI.
#
# Usage: compose-test.sh [secured]
# `secured` adds compose-secured.yml, with TLS, authentication and encryption at rest.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
cli=${ALTAIR_CLI:-$target/release/altair-cli}
records=${RECORDS:-3000} mode=${1:-plain}
if [ "$mode" != plain ] && [ "$mode" != secured ]; then echo "usage: compose-test.sh [secured]" >&2 && exit 2; fi
if docker compose version >/dev/null 2>&1; then docker_compose=(docker compose); else docker_compose=(docker-compose); fi
compose=("${docker_compose[@]}" -p "altair-test-$$")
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
  for id in $("${compose[@]}" ps -q altair-1 altair-2 altair-3); do
    if [ "$(docker inspect -f '{{.State.Health.Status}}' "$id")" = healthy ]; then count=$((count + 1)); fi
  done
  [ "$count" -eq 3 ]
}

consume() { "$cli" consume orders --partition 0 --from earliest --to latest -o value; }
has_records() { [ -n "$(consume)" ]; }

if [ "$mode" = secured ]; then
  compose+=(-f docker-compose.yml -f deploy/compose-secured.yml)
  ALTAIR_DISK_KEYS=$(docker run --rm --network none "${ALTAIR_IMAGE:-altair:dev}" encryption create-key)
  export ALTAIR_DISK_KEYS ALTAIR_ADMIN_PASSWORD=only-for-this-test
fi
# Docker restarts the brokers of a run that was killed, and they would keep the ports.
for project in $(docker ps --all --filter name=^altair-test- --format '{{.Label "com.docker.compose.project"}}' | sort -u); do
  "${docker_compose[@]}" -p "$project" down -v --remove-orphans --timeout 0
done
"${compose[@]}" up -d
wait_for 60 "three healthy brokers" all_brokers_healthy
if [ "$mode" = secured ]; then
  docker cp "$("${compose[@]}" ps -q altair-1):/etc/altair/ca.crt" "$temp_dir/ca.crt"
  export ALTAIR_CA=$temp_dir/ca.crt
  if "$cli" topic list 2>/dev/null; then echo "compose-test: an anonymous client was accepted" >&2 && exit 1; fi
  export ALTAIR_USER=admin ALTAIR_PASSWORD=$ALTAIR_ADMIN_PASSWORD
fi
"$cli" --timeout 60s cluster health --wait
"$cli" topic create orders --rf 3 --partitions 3
seq -f 'record-%07g' 1 "$records" > "$temp_dir/in"

# Pause halfway through the input, so that the leader is killed while the producer is running.
{
  head -n $((records / 2)) "$temp_dir/in"
  wait_for 120 "the leader to be killed" test -e "$temp_dir/killed"
  tail -n +$((records / 2 + 1)) "$temp_dir/in"
} | "$cli" produce orders --partition 0 -q &
producer=$!
wait_for 60 "the first records" has_records
leader=$("$cli" partition list orders -o json | python3 -c 'import json,sys; d=json.load(sys.stdin); d=d.get("partitions", d) if isinstance(d, dict) else d; print([p["leader"] for p in d if p["partition"]==0][0])')
leader_container=$("${compose[@]}" ps -q "altair-$leader")
echo "killing altair-$leader"
docker kill -s KILL "$leader_container" >/dev/null
touch "$temp_dir/killed"
wait "$producer"
consume > "$temp_dir/out"
cmp "$temp_dir/in" "$temp_dir/out"
# The records must be readable in the volume of a plain broker, which shows that the search works.
matches=$(docker cp "$leader_container:/var/lib/altair" - | { grep -ac 'record-000' || true; })
case $mode:$matches in
  plain:0 | secured:[1-9]*) echo "compose-test: $matches plaintext matches in the volume of a $mode broker" >&2 && exit 1 ;;
esac
docker start "$leader_container" >/dev/null
wait_for 60 "three healthy brokers after the restart" all_brokers_healthy
"$cli" --timeout 60s cluster health --wait
echo "compose-test: $records records acked, $records read back in order, leader altair-$leader killed and restarted"
