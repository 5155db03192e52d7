# shellcheck shell=bash disable=SC2034
# The names and functions that the release scripts share. Source this file in the repository root.
source deploy/release/repository.sh
umask 022

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
name=altair-$version
static_name=$name-linux-$(uname -m)
out=$target/release-$version
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH LC_ALL=C PATH=$PATH:$target/tools/bin

work=$(mktemp -d)
container=
trap 'rm -rf "$work"; if [ -n "$container" ]; then docker rm --force --volumes "$container" >/dev/null; fi' EXIT

tar=(tar --create --sort=name --format=gnu --numeric-owner --mtime="@$SOURCE_DATE_EPOCH")
# archive DIR NAME: writes a reproducible .tar.gz of DIR/NAME to standard output.
archive() { "${tar[@]}" --dereference --owner=0 --group=0 --mode=u=rwX,go=rX --directory "$1" "$2" | gzip -9n; }

fail() { echo "${0##*/}: $*" >&2 && exit 1; }

# Unpacks the released binaries for this machine into $work/$static_name.
unpack_binaries() { tar --extract --directory "$work" --file "$out/$static_name.tar.gz"; }

write_checksums() {
  (cd "$out" && rm -f SHA256SUMS && sha256sum -- * >"$work/sums")
  cp "$work/sums" "$out/SHA256SUMS"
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
