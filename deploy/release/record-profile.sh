#!/usr/bin/env bash
# Records the profile for profile-guided optimization: builds instrumented binaries, and runs benchmarks on them.
# Requires Go and llvm-profdata.
#
# Usage: deploy/release/record-profile.sh FILE
set -euo pipefail
profile=$(realpath -m "${1:?usage: $0 FILE}")
cd "$(dirname "$0")/../.."
source deploy/release/static-build.sh
llvm_profdata=$(find_llvm_profdata)
type go >/dev/null

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# train SUITE BENCHMARKS: runs the benchmarks once. Instrumented brokers miss the performance targets, so the exit
# code is replaced by a check that the benchmarks produced results and that none of them failed.
train() {
  LLVM_PROFILE_FILE=$work/%m.profraw "$build_dir/$host_target/release/perf" --suite "$1" --only "$2" \
    --without kafka,nats --runs 1 --secs 2 | tee "$work/results" || true
  if ! grep -q "^| ${2##*,} " "$work/results" || grep -q '| failed |$' "$work/results"; then
    echo "the training run failed in the $1 suite" >&2 && exit 1
  fi
}

static_build "$host_target" "-C profile-generate" altair altair-cli perf
# The compiler optimizes code that did not run for size, so the benchmarks cover every protocol and kind of consumer.
train requests key-lookup,low-rate,many-producers,http-single,grpc-single,bulk
train production lz4,zstd,waiting-senders,replay
train core produce-100,consume-1k,secured-1k,commits
train queues work,keyed-queue,push
train encryption encrypted-1k
"$llvm_profdata" merge --output "$profile" "$work"/*.profraw
