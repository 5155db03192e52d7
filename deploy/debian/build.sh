#!/usr/bin/env bash
# Builds target/debian/altair_VERSION_ARCHITECTURE.deb, which contains altair and altair-cli. Run this on
# Debian or Ubuntu. The package requires a C library at least as new as the build machine's. The build is
# reproducible for the same commit and compiler. Set ALTAIR_BINARIES to a directory of prebuilt binaries to
# skip compilation.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}
for tool in dpkg-deb:dpkg dpkg-shlibdeps:dpkg-dev strip:binutils gzip:gzip; do
  command -v "${tool%%:*}" >/dev/null || { echo "build.sh: ${tool%%:*} is missing; try: apt-get install ${tool##*:}" >&2; exit 1; }
done
if [ -z "${ALTAIR_BINARIES:-}" ]; then cargo build --release --locked --bin altair --bin altair-cli; fi
binaries=${ALTAIR_BINARIES:-$target/release}

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
source deploy/release/repository.sh
architecture=$(dpkg --print-architecture)
maintainer="The Altair authors <${DEBEMAIL:-altair@altair.invalid}>"
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
umask 022

mkdir -p "$target/debian"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
doc=$root/usr/share/doc/altair

for binary in altair altair-cli; do
  install -D -m 755 "$binaries/$binary" "$root/usr/bin/$binary"
  strip --remove-section=.comment --remove-section=.note "$root/usr/bin/$binary"
  # Generate the man page from the --help output.
  {
    echo ".TH ${binary^^} 1 \"\" \"Altair $version\""
    printf '.SH NAME\n%s \\- clustered message broker\n.SH DESCRIPTION\n.nf\n' "$binary"
    COLUMNS=80 "$root/usr/bin/$binary" --help | sed 's/\\/\\e/g; s/-/\\-/g; s/^[.'\'']/\\\&&/'
    printf ".fi\n.SH SEE ALSO\n/usr/share/doc/altair, http://127.0.0.1:8080 (web console of a running broker)\n"
  } | gzip -9n | install -D -m 644 /dev/stdin "$root/usr/share/man/man1/$binary.1.gz"
done
# Completion scripts contain the path of the binary that generated them, so strip the staging directory.
completion() { "$root/usr/bin/altair-cli" completion "$1" | sed "s!$root!!" | install -D -m 644 /dev/stdin "$root/usr/share/$2"; }
completion bash bash-completion/completions/altair-cli
completion zsh zsh/vendor-completions/_altair-cli
completion fish fish/vendor_completions.d/altair-cli.fish

install -D -m 644 deploy/debian/altair.yaml "$root/etc/altair/altair.yaml"
sed 's!/usr/local/bin/!/usr/bin/!' deploy/systemd/altair.service | install -D -m 644 /dev/stdin "$root/lib/systemd/system/altair.service"
install -d "$doc"
for page in install operations troubleshooting config; do gzip -9nc "docs/$page.md" >"$doc/$page.md.gz"; done
{
  echo "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/"
  printf '\nFiles: *\nCopyright: %s\nLicense: Expat\n' "$(sed -n 's/^Copyright (c) //p' LICENSE)"
  sed -n '5,$p' LICENSE | sed 's/^$/./; s/^/ /'
} >"$doc/copyright"
{
  printf 'altair (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md in the source repository.\n\n' "$version"
  printf ' -- %s  %s\n' "$maintainer" "$(date -R -d "@$SOURCE_DATE_EPOCH")"
} | gzip -9n >"$doc/changelog.gz"

mkdir "$root/DEBIAN" "$work/debian"
install -m 755 deploy/debian/{postinst,prerm,postrm} "$root/DEBIAN"
echo /etc/altair/altair.yaml >"$root/DEBIAN/conffiles"
printf 'Source: altair\n\nPackage: altair\nArchitecture: any\n' >"$work/debian/control"
# The package depends on the distribution's libraries, even if a separately installed compiler has its own copies.
system_libraries=/usr/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
libraries=$(cd "$work" && dpkg-shlibdeps -l"$system_libraries" -O root/usr/bin/{altair,altair-cli} | sed 's/^shlibs:Depends=//')
cat >"$root/DEBIAN/control" <<EOF
Package: altair
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)
Depends: adduser${libraries:+, $libraries}
Recommends: ca-certificates
Section: net
Priority: optional
Description: clustered message broker
 Altair stores records in topics that are replicated across brokers. A record
 is acknowledged once it is on disk on a majority of replicas. Altair supports
 consumer groups, work queues and webhook delivery.
 .
 This package contains the broker (altair) and the command-line tool
 (altair-cli).
EOF
if [ -n "$repository" ]; then echo "Homepage: $repository" >>"$root/DEBIAN/control"; fi
(cd "$root" && find . -type f ! -path './DEBIAN/*' -printf '%P\0' | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
package=$target/debian/altair_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
