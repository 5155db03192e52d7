#!/usr/bin/env bash
# Builds the release artifacts in target/release-VERSION, and smoke-tests them in a clean environment.
# Requires Debian or Ubuntu, root, npm, jq, Docker, Go, Helm, pip and llvm-profdata.
#
# Usage: deploy/release.sh [native]
# `native` builds only the files that depend on this machine's architecture. Each job is a script in
# deploy/release, which you can also run by itself after `binaries.sh`.
#
# ALTAIR_PGO_PROFILE       A profile for profile-guided optimization, to use instead of recording one. The same commit
#                          and profile on the same system produce identical files.
# ALTAIR_STATIC_BINARIES   A directory of prebuilt static binaries, to use instead of compiling.
set -euo pipefail
cd "$(dirname "$0")/.."
source deploy/release/common.sh

jobs=(binaries image debian sbom)
case $* in
  native) ;;
  '') jobs+=(chart sdks test-sdks) && type npm go helm python3 >/dev/null ;;
  *) fail "usage: $0 [native]" ;;
esac
type jq dpkg-shlibdeps >/dev/null
docker info >/dev/null
deploy/release/check-version.sh

for job in "${jobs[@]}"; do
  echo "== $job"
  "deploy/release/$job.sh"
done
write_checksums
echo "$out"
