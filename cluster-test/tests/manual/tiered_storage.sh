# shellcheck shell=bash
# Shell prelude for docs/tiered-storage.md. It checks the output of the page's commands, and hides the objects
# before the first read to check every report of the failure.

# Usage: prints PATTERN COMMAND...
prints() { { "${@:2}" 2>&1 || true; } | tee last.log | grep -E -- "$1"; }
until_prints() { until prints "$@"; do sleep 0.3; done; }
cli() { command altair-cli "$@"; }
http() { curl -sS --write-out '\nstatus %{http_code}\n' "127.0.0.1:8080/$1"; }
doctor() { altair doctor --config .altair-dev/broker-1/altair.yaml "$@"; }

check_offsets_and_sizes() {
  until_prints '"local_start_offset":1000,"remote_end_offset":1000,"remote_bytes":[1-9]' http api/v1/topics/events
  prints '^ +0 +0 +1000 +1000 +1000 ' cli topic describe events
  prints '"remote_end_offset": 1000' cli topic describe events -o json
  prints ' 1000 +1000 +[1-9].*B *$' cli partition list events -o wide
  prints '^altair_remote_bytes [1-9]' http metrics
  prints '^altair_remote_uploaded_bytes_total [1-9]' http metrics
  prints 'the new retention deletes about' cli topic update events --retention-bytes 1KiB --dry-run
  # The speed of the machine's disk must not decide the test.
  prints '"causes"' cli explain topic events -o json
  jq -e '.causes | debug | all(.kind == "slow-disk")' last.log
  prints 'written, read and deleted' doctor --write-test
  test -z "$(find remote -name 'doctor-*')"
  AWS_CA_BUNDLE=missing AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b prints '^problem.*AWS_CA_BUNDLE' \
    doctor --set remote_storage.url=s3://bucket --set remote_storage.endpoint=https://127.0.0.1:1
  prints '^problem.*the write test failed' doctor --write-test --set "remote_storage.url=file://$PWD/last.log"
  prints '^altair_remote_read_bytes_total 0' http metrics
}

check_lost_objects() {
  local index
  index=$(find remote -name index | sort | sed -n 1p)
  mv "$index" index
  until_prints 'ALT-6006.*/index' cli consume events --from earliest --timeout 1s
  prints '^altair_remote_unreadable_partitions 1' http metrics
  prints '/index' cli explain topic events
  prints '/index' http health

  # An empty mount point is an outage, and must not be reported as a loss.
  mkdir hidden
  mv remote/* hidden
  until_prints '^altair_remote_unavailable 1' http metrics
  grep '^altair_remote_unreadable_partitions 0' last.log
  prints 'status 200' http health/ready
  cli cluster health --wait
  prints 'has no objects of cluster' doctor
  grep 'the broker reports.*marker' last.log
  mv hidden/* remote
  mv index "$index"
}

altair-cli() {
  case $* in
    'topic describe'*) check_offsets_and_sizes ;;
    'topic update'*) prints 'disabling tiered storage deletes about 1,000 of' cli "$@" ;;
    consume*)
      check_lost_objects
      [ "$(cli "$@" | xargs)" = '1 2 3' ]
      prints '^altair_remote_read_bytes_total [1-9]' http metrics
      ;;
    *) cli "$@" ;;
  esac
}
