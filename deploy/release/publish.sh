#!/usr/bin/env bash
# Publishes target/release-VERSION, which must have the files of both architectures. HEAD must have the tag vVERSION.
#
# Usage: deploy/release/publish.sh [--dry-run] [image|chart|go|github]...
# The default is all four. `--dry-run` checks the files and prints the commands.
#
# ALTAIR_REGISTRY        The container registry, instead of ghcr.io.
# ALTAIR_REGISTRY_USER   Logs in to the registry as this user, with GH_TOKEN as the password.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

architectures=(x86_64 aarch64) dry_run='' plain_http=''
if [ "${1:-}" = --dry-run ]; then dry_run=1 && shift; fi
if [[ $image == 127.0.0.1:* ]]; then plain_http=1; fi
# The GitHub release comes last, because it announces the others.
if [ $# = 0 ]; then set -- image chart go github; fi
run() { if [ -n "$dry_run" ]; then echo "$*"; else "$@"; fi; }

publish_image() {
  local architecture
  for architecture in "${architectures[@]}"; do
    run docker load --quiet --input "$out/$name-linux-$architecture.image.tar.gz"
    run docker tag "altair:$version" "$image:$version-$architecture"
    run docker push --quiet "$image:$version-$architecture"
  done
  run docker manifest create --amend ${plain_http:+--insecure} "$image:$version" "${architectures[@]/#/$image:$version-}"
  run docker manifest push --purge ${plain_http:+--insecure} "$image:$version"
}

publish_chart() { run helm push ${plain_http:+--plain-http} "$out/altair-chart-$version.tgz" "$chart_registry"; }

publish_go() {
  local commit
  commit=$(deploy/release/go-module.sh)
  run git push origin "$commit:refs/tags/clients/go/v$version"
}

publish_github() {
  awk -v version="$version" '/^## / { selected = $2 == version; next } selected' CHANGELOG.md |
    sed -E "s|\]\(([^):]+)\)|]($repository/blob/v$version/\1)|g" >"$work/notes.md"
  run gh release create "v$version" --repo "$repository" --verify-tag --title "Altair $version" --notes-file "$work/notes.md" "$out"/*
}

for part in "$@"; do declare -F "publish_$part" >/dev/null || fail "unknown argument: $part"; done
deploy/release/check-version.sh "v$version"
[ -n "$(git tag --points-at HEAD --list "v$version")" ] || fail "HEAD does not have the tag v$version"
(cd "$out" && sha256sum --check --quiet SHA256SUMS)
for file in "$name"-linux-{x86_64,aarch64}.{tar.gz,image.tar.gz,cdx.json} altair_"$version"_{amd64,arm64}.deb \
  altair-{chart,client}-"$version".tgz altair-{client,wire}-"$version".crate \
  altair_client-"$version"{.tar.gz,-py3-none-any.whl} "altair-go-$version.tar.gz"; do
  grep -q "  $file$" "$out/SHA256SUMS" || fail "the release lacks $file; see deploy/release/merge.sh"
done

if [ -n "${ALTAIR_REGISTRY_USER:-}" ]; then
  run docker login --username "$ALTAIR_REGISTRY_USER" --password-stdin "${image%%/*}" <<<"$GH_TOKEN"
  run helm registry login --username "$ALTAIR_REGISTRY_USER" --password-stdin "${image%%/*}" <<<"$GH_TOKEN"
fi
for part in "$@"; do "publish_$part"; done
