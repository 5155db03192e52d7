#!/usr/bin/env bash
# Verifies the release directories of several machines, and merges them into target/release-VERSION.
#
# Usage: deploy/release/merge.sh DIR...
# Paths are relative to the repository root. If two directories have a file of the same name, the last one is used.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

[ $# != 0 ] || fail "name at least one release directory"
mkdir "$work/merged"
for dir in "$@"; do
  (cd "$dir" && sha256sum --check --quiet SHA256SUMS && cut -c 67- SHA256SUMS | xargs cp --target-directory "$work/merged")
done
rm -rf "$out"
mkdir -p "$target"
mv "$work/merged" "$out"
write_checksums
