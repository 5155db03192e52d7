#!/usr/bin/env bash
# Builds all release artifacts in target/release-VERSION, and smoke-tests them in a clean environment.
# Requires Debian or Ubuntu, root, npm, jq, Docker, Go and llvm-profdata.
#
# ALTAIR_PGO_PROFILE       A profile for profile-guided optimization, to use instead of recording one. The same commit
#                          and profile on the same system produce identical files.
# ALTAIR_STATIC_BINARIES   A directory of prebuilt static binaries, to use instead of compiling.
set -euo pipefail
cd "$(dirname "$0")/.."
type jq npm dpkg-shlibdeps >/dev/null
docker info >/dev/null
umask 022

source deploy/release/static-build.sh
version=$(cargo pkgid --locked altair)
version=${version##*[@#]}
name=altair-$version
out=$target/release-$version

work=$(mktemp -d)
container=
trap 'rm -rf "$work"; if [ -n "$container" ]; then docker rm --force --volumes "$container" >/dev/null; fi' EXIT

tar=(tar --create --sort=name --format=gnu --numeric-owner --mtime="@$SOURCE_DATE_EPOCH")
# archive DIR NAME: writes a reproducible .tar.gz of DIR/NAME to standard output.
archive() { "${tar[@]}" --dereference --owner=0 --group=0 --mode=u=rwX,go=rX --directory "$1" "$2" | gzip -9n; }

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

# smoke_test IMAGE BROKER_BINARY CLI_COMMAND...: starts one broker in a container, then produces and consumes
# a record.
smoke_test() {
  local image=$1 altair=$2
  shift 2
  container=$(docker run --detach --network none --entrypoint "$altair" "$image" serve --data-dir /var/lib/altair)
  until docker exec "$container" "$altair" health >/dev/null 2>&1; do
    if [ "$(docker inspect --format '{{.State.Running}}' "$container")" != true ]; then docker logs "$container"; exit 1; fi
    sleep 0.2
  done
  docker exec "$container" "$@" topic create orders --rf 1 --partitions 1 >/dev/null
  docker exec "$container" "$@" produce orders 'two coffees' >/dev/null
  [ "$(docker exec "$container" "$@" consume orders --from earliest -n 1 -o value)" = 'two coffees' ]
  docker rm --force --volumes "$container" >/dev/null
  container=
}

# The profile may be in the output directory.
if [ -n "${ALTAIR_PGO_PROFILE:-}" ]; then zcat --force "$ALTAIR_PGO_PROFILE" >"$work/profile"; fi
rm -rf "$out"
mkdir -p "$out"
static_name=$name-linux-$(uname -m)
if [ -z "${ALTAIR_STATIC_BINARIES:-}" ]; then build_optimized_binaries; fi
package_binaries "$host_target"
docker import "$out/$static_name.tar.gz" altair:binaries >/dev/null
smoke_test altair:binaries "/$static_name/altair" "/$static_name/altair-cli"
docker rmi altair:binaries >/dev/null
arm_target=aarch64-unknown-linux-gnu
if [ -z "${ALTAIR_STATIC_BINARIES:-}" ] && [ -d "$(rustc --print target-libdir --target $arm_target)" ] && type aarch64-linux-gnu-gcc >/dev/null 2>&1; then
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc static_build $arm_target "" altair altair-cli
  package_binaries $arm_target
else
  echo "skipped: ARM binaries are only built from source, and need \`rustup target add $arm_target\` and the gcc-aarch64-linux-gnu package"
fi

# The output of `docker save` contains the build time in many places. To make it reproducible, flatten the
# layers into one and use the commit time instead.
ALTAIR_BINARY=$work/$static_name/altair ALTAIR_IMAGE=altair:$version bash deploy/image.sh >/dev/null
mkdir "$work"/{saved,root,image}
docker save "altair:$version" | tar --extract --directory "$work/saved"
for layer in $(jq -r '.[0].Layers[]' "$work/saved/manifest.json"); do
  tar --extract --numeric-owner --directory "$work/root" --file "$work/saved/$layer"
done
"${tar[@]}" --directory "$work/root" . >"$work/image/layer.tar"
jq '[{ Config: "config.json", RepoTags: .[0].RepoTags, Layers: ["layer.tar"] }]' "$work/saved/manifest.json" >"$work/image/manifest.json"
jq --arg layer "$(sha256sum <"$work/image/layer.tar" | cut -d ' ' -f 1)" '{
  architecture, os, config: .config | del(.Image), created: env.SOURCE_DATE_EPOCH | tonumber | todate,
  rootfs: { type: "layers", diff_ids: ["sha256:" + $layer] }
}' "$work/saved/$(jq -r '.[0].Config' "$work/saved/manifest.json")" >"$work/image/config.json"
archive "$work/image" . >"$out/$name-image.tar.gz"
docker rmi "altair:$version" >/dev/null
docker load --quiet --input "$out/$name-image.tar.gz"
smoke_test "altair:$version" /altair /altair cli

package=$(ALTAIR_BINARIES=$work/$static_name bash deploy/debian/build.sh)
bash deploy/debian/test.sh "$package"
cp "$package" "$out"

archive deploy/helm altair >"$out/altair-chart-$version.tgz"
PATH=$PATH:$target/tools/bin # where .ci/run installs Helm
if type helm >/dev/null 2>&1; then
  helm template altair "$out/altair-chart-$version.tgz" >/dev/null
else
  echo "skipped: helm is not installed, so the chart was not validated"
fi

# `cargo package` also verifies that the packaged crates compile.
cargo package --locked --quiet --target-dir "$build_dir" ${ALTAIR_STATIC_BINARIES:+--no-verify} -p altair-wire -p altair-client
cp "$build_dir"/package/altair-{wire,client}-"$version".crate "$out"

cp -r clients/javascript LICENSE "$work"
mv "$work/LICENSE" "$work/javascript"
chmod -R u=rwX,go=rX "$work/javascript"
npm pack --silent --pack-destination "$out" "$work/javascript" >/dev/null
npm install --silent --prefix "$work/test-app" "$out/altair-client-$version.tgz"
(cd "$work/test-app" && node --input-type=module --eval 'import { Altair } from "altair-client"; new Altair("http://localhost:8080");')

# The software bill of materials (SBOM) lists the third-party code in the static binaries. Workspace crates
# are excluded: `cargo tree` prints their path after the version, so the pattern below does not match them.
cargo tree --locked -p altair -p altair-cli --edges normal,no-proc-macro --prefix none --format '{p}|{l}|' >"$work/crates"
jq --raw-input --null-input --arg version "$version" --arg libc "$(getconf GNU_LIBC_VERSION)" '
def component($type; $from): { $type, name, version, purl: "pkg:\($from)/\(.name)@\(.version)", licenses: [{ expression: .license | gsub("/"; " OR ") }] };
{
  bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
  metadata: { component: { name: "altair", $version, license: "MIT" } | component("application"; "generic") },
  components: [
    ([inputs | capture("^(?<name>\\S+) v(?<version>\\S+)\\|(?<license>[^|]+)")] | unique[] | component("library"; "cargo")),
    ({ name: "glibc", version: $libc | ltrimstr("glibc "), license: "LGPL-2.1-or-later" } | component("library"; "generic"))
  ]
}' "$work/crates" >"$out/$name.cdx.json"

(cd "$out" && sha256sum -- * >"$work/sums")
cp "$work/sums" "$out/SHA256SUMS"
echo "$out"
