#!/usr/bin/env bash
# Installs each packaged SDK outside the checkout, and uses it to produce a record to the released broker.
# Each `install_SDK` function runs in an empty directory, and leaves a program `produce TOPIC` there.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

install_javascript() {
  echo '{ "type": "module" }' >package.json
  npm install --silent --no-audit "$out/altair-client-$version.tgz"
  printf '%s\n' '#!/usr/bin/env node' 'import { Altair } from "altair-client";' \
    'await new Altair("http://127.0.0.1:8080").produce({ topic: process.argv[2], value: "record 0" });' >produce.js
  ln -s produce.js produce
}

install_python() {
  python3 -m venv --without-pip venv
  python3 -m pip --python venv/bin/python install --quiet --disable-pip-version-check --no-compile "$1"
  printf '%s\n' "#!$PWD/venv/bin/python" 'import sys, altair_client' \
    'altair_client.Client("http://127.0.0.1:8080").produce(sys.argv[1], b"record 0")' >produce
}
install_wheel() { install_python "$out/altair_client-$version-py3-none-any.whl"; }
install_sdist() { install_python "$out/altair_client-$version.tar.gz"; }

install_go() {
  tar -xzf "$out/altair-go-$version.tar.gz"
  cat >main.go <<'EOF'
package main

import ("context"; "os"; altair "altair/clients/go")

func main() {
	message := altair.Message{Topic: os.Args[1], Value: []byte("record 0")}
	if _, err := altair.New("http://127.0.0.1:8080").Produce(context.Background(), message); err != nil {
		panic(err)
	}
}
EOF
  go mod init produce
  go mod edit -replace "altair/clients/go=./altair-go-$version"
  go mod tidy
  go build
}

install_rust() {
  tar -xzf "$out/altair-client-$version.crate"
  tar -xzf "$out/altair-wire-$version.crate"
  install -D "altair-client-$version/examples/produce.rs" src/main.rs
  cp "$checkout/Cargo.lock" .
  cat >Cargo.toml <<EOF
[package]
name = "produce"
edition = "2024"

[dependencies]
altair-client = { path = "altair-client-$version" }
anyhow = "1"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[patch.crates-io]
altair-wire = { path = "altair-wire-$version" }
EOF
  CARGO_PROFILE_DEV_DEBUG=false cargo build --quiet --target-dir "$target/release-sdk"
  cp "$target/release-sdk/debug/produce" .
}

run_programs() {
  ip link set lo up
  altair serve --data-dir data >broker.log 2>&1 &
  until altair health >/dev/null 2>&1; do
    kill -0 $! || { cat broker.log && exit 1; }
    sleep 0.2
  done
  for sdk in "$@"; do
    altair-cli topic create "$sdk" --rf 1 --partitions 1 >/dev/null
    "$sdk/produce" "$sdk" >/dev/null
    altair-cli consume "$sdk" --from earliest -n 1 -o value | diff - <(echo 'record 0')
    echo "$sdk: installed, and produced a record"
  done
}

sdks=(javascript wheel sdist go) checkout=$PWD
if [ -z "${ALTAIR_STATIC_BINARIES:-}" ]; then sdks+=(rust); else echo "skipped: the Rust SDK, because ALTAIR_STATIC_BINARIES disables compiling"; fi
for sdk in "${sdks[@]}"; do
  mkdir "$work/$sdk"
  cd "$work/$sdk"
  "install_$sdk"
  chmod +x produce
done

unpack_binaries
cd "$work"
# In its own namespaces, the broker can use the default ports, and it ends with the test.
env --ignore-environment PATH="$work/$static_name:$PATH" HOME="$work" timeout --signal KILL 600 \
  unshare --net --pid --mount-proc --kill-child bash -euo pipefail -c "$(declare -f run_programs); run_programs ${sdks[*]}"
