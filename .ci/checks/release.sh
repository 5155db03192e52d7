# shellcheck shell=bash disable=SC2154 # common.sh sets `target` and `bin`.
# The checks of compatibility with released versions, and of what a release ships.

# The recorded fixtures of the released versions, which are not in the repository.
fixtures=../shared/compat
require_fixtures() { [ -d "$fixtures" ] || skip "$fixtures does not exist"; }

drop_checks_without_fixtures() {
  if [ -d "$fixtures" ]; then return; fi
  echo "The checks compatibility and sdk-compatibility are left out, because $fixtures does not exist." >&2
  mapfile -t checks < <(printf '%s\n' "${checks[@]}" | grep -vx -e compatibility -e sdk-compatibility)
}

define compatibility quick "The released versions' data, commands, JSON and metrics, from fixtures [PART...]"
check_compatibility() {
  require_fixtures
  require_namespaces
  use_binaries
  if [ $# != 0 ]; then
    compare_with_fixtures "$@"
    return
  fi
  # The clusters with old data mostly wait, so two halves of the sets run side by side.
  local halves=$target/compatibility file count=0 first_half status=0
  rm -rf "$halves"
  mkdir -p "$halves"/{0,1}
  for file in "$fixtures"/*/commands.txt; do ln -rs "${file%/*}" "$halves/$((count++ % 2))"; done
  compare_with_fixtures --sets "$halves/0" data &
  first_half=$!
  compare_with_fixtures --sets "$halves/1" data || status=1
  compare_with_fixtures cli grpc http kafka metrics js go python || status=1
  wait "$first_half" && return $status
}

# Each call has its own network namespace, because two calls could choose the same free port.
compare_with_fixtures() {
  { isolated "$fixtures/check" --bin "$bin" "$@" 2>&1 || [ $? = 1 ]; } | fail_unless_compatible |
    sed -uE 's/^(go|python) .*skipped.*/skipped: &/'
}

# Passes the report through, and fails on any loss but one. The fixtures took four fields of a topic from the audit entry
# of a dry run, which has no entry. The entry of a real change has them.
fail_unless_compatible() {
  awk '{ print; fflush() }
    $2 == "ok" { parts++; next }
    /^cli +4 LOST / { next }
    /^ +audit search --principal admin -o json: entries\[\]\.before\.(labels|partitions|replication_factor|settings) is gone$/ { parts++; next }
    { failed = 1 }
    END { exit failed || !parts }'
}

# The programs are built as a user would build them, which takes minutes. The machine's cache therefore keeps the checksums
# of the SDK sources that have passed.
define sdk-compatibility quick,full 'Programs for the released Rust SDKs, if `client` or `wire` has changed'
check_sdk_compatibility() {
  local checksum passed=${XDG_CACHE_HOME:-$HOME/.cache}/altair-ci/compatible-sdks
  require_fixtures
  checksum=$({
    find {client,wire}/{src,Cargo.toml} wire/{build.rs,proto,exhaustive-messages.txt} clients/compat/*/{src,Cargo.toml} -type f | LC_ALL=C sort | xargs cat
    find "$fixtures"/*/ -maxdepth 1 -name '*.rs' | LC_ALL=C sort | xargs cat
    sed -n '/^\[workspace.package\]/,/^\[workspace.lints/p' Cargo.toml
  } | sha256sum | cut -d ' ' -f 1)
  if ! is_full && [ -e "$passed/$checksum" ]; then
    echo "The SDK has not changed since this check passed."
    return
  fi
  use_test_build
  "$fixtures/check" --bin "$bin" --from-scratch sdk
  install -D -m 644 /dev/null "$passed/$checksum"
}

define interfaces quick 'gRPC, REST and the Go and Python SDKs are compatible with the released commits'
check_interfaces() {
  use_binaries
  bash .ci/suites/interfaces "$bin/altair"
}

define kubernetes quick,full 'The chart, manifests and dashboards; full: an API server, as root [-k TEST]'
check_kubernetes() {
  bash .ci/suites/manifests
  if is_full || [ $# != 0 ]; then
    use_test_build
    bash deploy/helm/tests/run.sh "$bin" "$@"
  fi
}

define debian quick,full 'The Debian package; full: lintian, and a reproducible build'
check_debian() {
  local package checksum
  require dpkg-shlibdeps
  if is_full; then
    package=$(bash deploy/debian/build.sh)
    lintian --allow-root --fail-on error "$package"
    checksum=$(sha256sum "$package")
    bash deploy/debian/build.sh
    sha256sum --check <<<"$checksum"
  else
    use_test_build
    mkdir -p "$target/deploy"
    # The binaries of the test build are large, so they are not compressed.
    package=$(ALTAIR_BINARIES=$bin DPKG_DEB_COMPRESSOR_TYPE=none CARGO_TARGET_DIR=$target/deploy bash deploy/debian/build.sh)
  fi
  bash deploy/debian/test.sh "$package"
}

define containers quick 'The image, Docker Compose, and the examples of docs/testing-applications.md'
check_containers() {
  use_test_build
  export PATH=$bin:$PATH ALTAIR_BINARY=$bin/altair-static ALTAIR_CLI=$bin/altair-cli ALTAIR_IMAGE=altair:ci
  # Testcontainers would download an image for its cleanup.
  TESTCONTAINERS_RYUK_DISABLED=true bash .ci/with-docker bash -ec '
    bash deploy/image.sh
    bash deploy/compose-test.sh
    bash deploy/compose-test.sh secured
    cluster-test/python -m pytest --quiet -p no:cacheprovider examples/testing
    docker image rm altair:ci >/dev/null'
}

define demo quick "The README's demo loses no record"
check_demo() {
  use_binaries
  "$bin/altair" demo --output json
}

define release quick,full 'The release scripts; full: builds every artifact'
check_release() {
  require helm
  bash .ci/suites/release
  if is_full; then
    require just
    bash .ci/with-docker just release
  fi
}
