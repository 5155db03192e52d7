#!/usr/bin/env bash
# Packages the Rust, JavaScript, Python and Go SDKs.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

# stage LANGUAGE: copies the tracked files of an SDK to $work/LANGUAGE, and links its README to the repository.
stage() {
  (cd clients && git ls-files -z "$1" | xargs -0 cp --parents --target-directory "$work")
  cp LICENSE "$work/$1"
  chmod -R u=rwX,go=rX "$work/$1"
  if [ -n "$repository" ]; then sed -i "s|](\.\./\.\./|]($repository/blob/v$version/|g" "$work/$1/README.md"; fi
}

# test-sdks.sh compiles the packaged crates.
cargo package --locked --quiet --no-verify --target-dir "$work/rust" -p altair-wire -p altair-client
cp "$work"/rust/package/altair-{wire,client}-"$version".crate "$out"

stage javascript
if [ -n "$repository" ]; then (cd "$work/javascript" && npm pkg set "homepage=$repository"); fi
npm pack --silent --pack-destination "$out" "$work/javascript" >/dev/null

stage python
if [ -n "$repository" ]; then printf '\n[project.urls]\nSource = "%s"\n' "$repository" >>"$work/python/pyproject.toml"; fi
python3 -m venv --without-pip "$work/venv"
python3 -m pip --python "$work/venv/bin/python" install --quiet --disable-pip-version-check flit_core==4.2.0
(cd "$work/python" && "$work/venv/bin/python" -B - "$out") <<'EOF'
import sys
from flit_core import buildapi
buildapi.build_sdist(sys.argv[1])
buildapi.build_wheel(sys.argv[1])
EOF
# Flit makes the wheel readable only by its owner.
chmod 644 "$out"/*.whl

stage go
mv "$work/go" "$work/altair-go-$version"
archive "$work" "altair-go-$version" >"$out/altair-go-$version.tar.gz"
