#!/usr/bin/env bash
# Writes the software bill of materials (SBOM), which lists the third-party code in the static binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

# Workspace crates are excluded: `cargo tree` prints their path after the version, so the pattern does not match.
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
}' "$work/crates" >"$out/$static_name.cdx.json"
