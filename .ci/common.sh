# shellcheck shell=bash
# The environment of every check, and the functions that checks share. The working directory is the repository's root.

CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR PATH=$CARGO_TARGET_DIR/tools/bin:$PATH
target=$CARGO_TARGET_DIR repository_root=$PWD
# Property tests use a fixed seed here. A plain `cargo test` generates new inputs on each run.
export PROPTEST_RNG_SEED=1
# Without incremental compilation, one codegen unit per crate takes the least CPU time.
if [ "${CI:-}" = true ]; then export ALTAIR_FORBID_SKIPS=1 CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1; fi
# Selects the cases of randomized tests, so that they vary between commits but are reproducible.
: "${ALTAIR_SEED:=$((16#$(git rev-parse --short=6 HEAD 2>/dev/null || echo 1) % 1000000))}"
[[ $ALTAIR_SEED =~ ^(0|[1-9][0-9]{0,14})$ ]] || { echo "ALTAIR_SEED must be a number without a sign or leading zeros" >&2 && exit 2; }

is_full() { [ "${size:?}" = full ]; }

# Ends the current check as skipped.
skip() {
  echo "skipped: $1"
  if [ -n "${ALTAIR_FORBID_SKIPS:-}" ]; then exit 1; else exit 0; fi
}

# Runs all the given functions, even if one fails or is skipped, and then fails if any of them has failed.
run_each() {
  local part status=0
  for part in "$@"; do
    set +e
    (
      set -e
      "$part"
    )
    # shellcheck disable=SC2181 # In a condition, Bash would ignore `set -e`.
    if [ $? != 0 ]; then echo "FAIL $part" && status=1; fi
    set -e
  done
  return $status
}

require() {
  local tool
  for tool in "$@"; do command -v "$tool" >/dev/null || skip "$tool was not found; \`just check tools\` installs it"; done
}

require_go() {
  require go
  printf '%s\n' "go$1" "$(cd / && go env GOVERSION)" | sort --version-sort --check=quiet || skip "Go $1 or later is required"
}

python() { "$repository_root/cluster-test/python" -u "$@"; }

# Every use of the test build has the same settings, so nothing is compiled twice. All features include the mutants,
# which stay inactive until the simulator names one, and the fuzz targets.
cargo_test() {
  RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc RUSTDOC=$PWD/.ci/rustdoc ALTAIR_STATIC=$target/debug/altair-static \
    CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__ cargo test --workspace --all-features --locked --no-fail-fast "$@"
}

# Sets `bin` to the directory with the binaries of the test build, unless the caller has chosen another one.
use_test_build() {
  if [ -z "${bin:-}" ]; then cargo_test --no-run --test '*'; fi
  : "${bin:=$target/debug}"
}

# Like use_test_build, but the full size gets a release build. The arguments are Cargo's selection of binaries.
# shellcheck disable=SC2120 # Most checks need the default binaries.
use_binaries() {
  if is_full && [ -z "${bin:-}" ]; then
    if [ $# = 0 ]; then set -- --bin altair --bin altair-cli; fi
    cargo build --release --locked "$@"
    bin=$target/release
  fi
  use_test_build
}

unshare_flags=(--net --pid --fork --kill-child --mount-proc)
if [ "$(id -u)" != 0 ]; then unshare_flags+=(--map-root-user); fi

require_namespaces() {
  unshare "${unshare_flags[@]}" ip link set lo up || skip "cannot create a network namespace (needs unshare and ip, as root)"
}

# Runs a command or function in private network, mount and PID namespaces. It can use any port, and all processes end
# with it. A shell remains process 1, because that process ignores signals and has to reap killed brokers.
isolated() {
  require_namespaces
  unshare "${unshare_flags[@]}" bash -euo pipefail -c 'source "$1"; shift; ip link set lo up; "$@"; exit' isolated \
    <(declare -f && printf '%s=%q\n' target "$target" repository_root "$repository_root" bin "${bin:-}") "$@"
}

# with_minio LOG_DIR COMMAND...: like `isolated`, beside MinIO, an S3-compatible server. The command gets an empty bucket
# in S3_BUCKET and S3_ENDPOINT, credentials in the AWS variables, and a TMPDIR that is removed afterwards. If
# MINIO_TMPDIR is set, the objects are stored below it.
with_minio() (
  require minio
  mkdir -p "$1"
  scratch=$(mktemp -d)
  data=$(mktemp -d -p "${MINIO_TMPDIR:-$scratch}")
  trap 'rm -rf "$data" "$scratch"' EXIT
  TMPDIR=$scratch isolated run_beside_minio "$data" "$@"
)

run_beside_minio() {
  export S3_BUCKET=shop S3_ENDPOINT=http://127.0.0.1:7070
  export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=only-here AWS_REGION=us-east-1
  mkdir -p "$1/buckets/$S3_BUCKET"
  MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off MINIO_BROWSER=off \
    minio server --address "${S3_ENDPOINT#http://}" --certs-dir "$1/certs" "$1/buckets" >"$2/minio.log" 2>&1 &
  timeout 60 bash -c "until curl -sf $S3_ENDPOINT/minio/health/cluster; do sleep 0.1; done"
  "${@:3}"
}

# Installs the Python environment and the named Kafka clients. Call it before `isolated`, which cannot download.
# shellcheck disable=SC2120 # Some checks need only Python.
install_clients() { cluster-test/kafka/install "$target/kafka" python "$@"; }
