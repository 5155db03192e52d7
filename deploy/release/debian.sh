#!/usr/bin/env bash
# Builds and tests the Debian package for this machine from the released binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh
unpack_binaries

package=$(ALTAIR_BINARIES=$work/$static_name bash deploy/debian/build.sh)
bash deploy/debian/test.sh "$package" | tee "$work/log"
if [ "${CI:-}" = true ] && grep -q '^skipped: ' "$work/log"; then fail "the package was not fully tested"; fi
cp "$package" "$out"
