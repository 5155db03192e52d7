# shellcheck shell=bash disable=SC2154 # common.sh sets `target` and `bin`.
# The checks that run Kafka clients, the SDKs and the console against real brokers.

define kafka quick,full 'Kafka clients, Streams and serializers; full: their own test suites [TEST...]'
check_kafka() {
  # With ALTAIR_KAFKA_ORACLE=1, the tests run against Apache Kafka.
  local broker=cluster-test/kafka/oracle
  if [ -z "${ALTAIR_KAFKA_ORACLE:-}" ]; then
    use_binaries
    broker=$bin/altair
  fi
  bash .ci/suites/kafka "$broker" "${@:-$size}"
}

define kafka-responses quick,full "Responses equal Apache Kafka's recorded ones; full: records them again [--help]"
check_kafka_responses() {
  use_binaries
  if is_full && [ $# = 0 ]; then set -- --seeds 200 --record; fi
  bash .ci/suites/kafka-differential "$bin/altair" "$size" responses "$@"
}

define kafka-records quick,full 'The same for the records that real Kafka consumers receive [PATTERN]'
check_kafka_records() {
  use_binaries
  if ! is_full && [ $# = 0 ]; then set -- '^(?!offsets_expired).*confluent|reset.kafkajs'; fi
  bash .ci/suites/kafka-differential "$bin/altair" "$size" records "$@"
}

define kafka-migration quick,full 'A mirror copies from Apache Kafka; full: three brokers each, with kills'
check_kafka_migration() {
  require java mvn
  use_test_build
  install_clients oracle
  export PATH=$bin:$PWD/cluster-test/kafka/tools/bin:$PATH KAFKA_JARS=$target/kafka/oracle/libraries ALTAIR_BIN=$bin
  isolated timeout 1200 cluster-test/python cluster-test/kafka/python/migration.py "$target/kafka" "${size/full/all}"
}

define workers quick,full 'The queue workers and first examples of all SDKs [--help]'
check_workers() {
  require node npm go
  use_binaries --workspace --bins
  if is_full; then set -- --jobs 10000 --calls 1000000 --long-job 60 --examples python js go rust java "$@"; fi
  ALTAIR_BIN=$bin python cluster-test/workers/run.py "$@"
}

define web quick 'The console, in Chromium, and the JavaScript SDK'
check_web() {
  require node npm
  use_binaries
  export ALTAIR=$bin/altair
  cd clients || exit
  if ! cmp -s package-lock.json node_modules/installed; then
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    cp package-lock.json node_modules/installed
  fi
  npm run --silent check
  npm run --silent test
  npm run --silent real
}

define go quick 'The Go SDK [GO_TEST_FLAG...]'
check_go() {
  require_go "$(awk '$1 == "go" { print $2 }' clients/go/go.mod)"
  use_binaries
  cd clients/go || exit
  test -z "$(gofmt -l . | tee -a /dev/stderr)"
  go vet ./...
  ALTAIR=$bin/altair go test -count=1 "$@" ./...
}

define python quick 'The Python SDK [PYTEST_ARGUMENT...]'
check_python() {
  use_binaries
  cd clients/python || exit
  ALTAIR=$bin/altair python -m pytest --quiet "$@"
}

define sdk-benchmark quick 'The benchmark of the SDKs runs'
check_sdk_benchmark() {
  require node npm go
  use_binaries
  ALTAIR_BINARIES=$bin cluster-test/benchmark sdks --no-peers --brokers 1 --runs 1 --secs 0.1 --backlog 20
  cd cluster-test/sdk-benchmark || exit
  npm run --silent --prefix javascript check
  test -z "$(gofmt -l go | tee -a /dev/stderr)"
  go vet -C go .
}

define openapi quick 'Generated REST requests cause no 500 and no undocumented response'
check_openapi() {
  use_binaries
  install_clients
  rm -rf "$target/openapi"
  mkdir "$target/openapi"
  isolated run_schemathesis "$target/openapi"
}

run_schemathesis() {
  local work_dir=$1 api=http://127.0.0.1:8080 topic
  "$bin/altair" serve --storage memory --data-dir "$work_dir/data" --set topics.default_partitions=2 >"$work_dir/broker.log" 2>&1 &
  curl() { command curl -sS --fail-with-body -o "$work_dir/response" -H 'content-type: application/json' "$@"; }
  until curl "$api/health/ready" 2>/dev/null; do
    if ! kill -0 $!; then tail "$work_dir/broker.log"; exit 1; fi
    sleep 0.2
  done
  for topic in orders spare; do
    curl "$api/api/v1/topics" -d "{\"name\":\"$topic\"}"
    curl "$api/api/v1/messages/batch" -d "{\"topic\":\"$topic\",\"messages\":[{\"value\":\"a\",\"key\":\"7\"},{\"value\":{\"cakes\":1}},{\"value_base64\":\"/wA=\"}]}"
  done
  curl "$api/api/v1/topics" -d '{"name":"orders.dlq"}'
  curl "$api/api/v1/queues" -d '{"name":"packing","topics":["orders"],"dead_letters":"orders.dlq"}'
  curl "$api/api/v1/groups/billing/offsets" -d '{"offsets":[{"topic":"orders","partition":0,"offset":0}]}'
  cd broker/http/tests/schemathesis || exit
  python "$target/python/bin/schemathesis" run "$api/api/openapi.json"
}
