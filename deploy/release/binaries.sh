#!/usr/bin/env bash
# Empties the release directory, then builds, archives and tests the static binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh
source deploy/release/static-build.sh

# Builds the binaries for this machine with profile-guided optimization, and adds the profile to the release.
build_optimized_binaries() {
  local profile
  if [ -z "${ALTAIR_PGO_PROFILE:-}" ]; then deploy/release/record-profile.sh "$work/profile"; fi
  # Cargo rebuilds when the name of the profile changes.
  profile=$build_dir/$(sha256sum <"$work/profile" | cut -c -16).profdata
  if [ ! -e "$profile" ]; then install -D -m 644 "$work/profile" "$profile"; fi
  static_build "$host_target" "-C profile-use=$profile" altair altair-cli
  gzip -9n <"$profile" >"$out/$static_name.profdata.gz"
}

# package_binaries TARGET: archives the static altair and altair-cli binaries of a Rust target triple.
package_binaries() {
  local dir=$work/$name-linux-${1%%-*}
  mkdir "$dir"
  cp "${ALTAIR_STATIC_BINARIES:-$build_dir/$1/release}"/altair{,-cli} LICENSE deploy/systemd/altair.service "$dir"
  archive "$work" "${dir##*/}" >"$out/${dir##*/}.tar.gz"
}

# The profile may be in the output directory.
if [ -n "${ALTAIR_PGO_PROFILE:-}" ]; then zcat --force "$ALTAIR_PGO_PROFILE" >"$work/profile"; fi
rm -rf "$out"
mkdir -p "$out"
if [ -z "${ALTAIR_STATIC_BINARIES:-}" ]; then build_optimized_binaries; fi
package_binaries "$host_target"
docker import "$out/$static_name.tar.gz" altair:binaries >/dev/null
smoke_test altair:binaries "/$static_name/altair" "/$static_name/altair-cli"
docker rmi altair:binaries >/dev/null

# A published release is built on a machine of each architecture. A cross compiler gives only untested binaries.
arm_target=aarch64-unknown-linux-gnu
if [ "$host_target" = $arm_target ]; then exit; fi
if [ -z "${ALTAIR_STATIC_BINARIES:-}" ] && [ -d "$(rustc --print target-libdir --target $arm_target)" ] && type aarch64-linux-gnu-gcc >/dev/null 2>&1; then
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc static_build $arm_target "" altair altair-cli
  package_binaries $arm_target
fi
