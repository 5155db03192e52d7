#!/usr/bin/env bash
# Builds a static `altair` binary and packages it as the image altair:dev, with no base image. Requires cargo
# and Docker, but no registry access. Set ALTAIR_BINARY to use a prebuilt static binary.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}

# Before version 2.34, a statically linked glibc loads libnss_*.so to resolve host names. The image does not
# contain those libraries, so its brokers could not find each other.
libc=$(getconf GNU_LIBC_VERSION 2>/dev/null || true) # for example "glibc 2.36"; empty for other C libraries
if [[ $libc == glibc\ * ]] && ! printf '2.34\n%s\n' "${libc#glibc }" | sort -VC; then
  echo "image: an image built with $libc cannot resolve the host names of other brokers" >&2
  echo "  try: build it on a system with glibc 2.34 or later, such as Debian 12, Ubuntu 22.04 or RHEL 9" >&2
  exit 1
fi

binary=${ALTAIR_BINARY:-$target/release/altair}
if [ -z "${ALTAIR_BINARY:-}" ]; then
  # The flag applies only to the final crate. Dependencies are recompiled only if the workspace build enables
  # more of their features.
  cargo rustc --release --locked -p altair --bin altair -- -C target-feature=+crt-static
fi
context=$target/image
rm -rf "$context"
mkdir -p "$context/data"
cp "$binary" "$context/altair"
cp deploy/Dockerfile.scratch "$context/Dockerfile"
touch "$context/ca-certificates.crt"
for ca_bundle in "${SSL_CERT_FILE:-}" /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
  if [ -f "$ca_bundle" ]; then cp "$ca_bundle" "$context/ca-certificates.crt" && break; fi
done
if [ ! -s "$context/ca-certificates.crt" ]; then
  echo "image: no root certificates found, so brokers in this image cannot connect to HTTPS endpoints" >&2
  echo "  try: install the ca-certificates package, or set SSL_CERT_FILE" >&2
fi
if ldd "$context/altair" 2>&1 | grep -qv 'statically linked'; then
  echo "image: $context/altair is not statically linked:" >&2
  ldd "$context/altair" >&2
  exit 1
fi
docker build -q -t "${ALTAIR_IMAGE:-altair:dev}" "$context"
