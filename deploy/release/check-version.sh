#!/usr/bin/env bash
# Checks that all packages have the same version. Given a tag, also checks that it can be released.
#
# Usage: deploy/release/check-version.sh [TAG]
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

# expect_version FILE PREFIX: checks the version that follows the regular expression PREFIX.
expect_version() {
  local found
  found=$(sed -nE "s/^$2\"?([^\"]*).*/\1/p" "$1")
  [ "$found" = "$version" ] || fail "$1 has the version '$found', but the workspace has $version"
}

# Cargo, Debian and Python each have their own syntax for pre-releases.
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "the version $version is not MAJOR.MINOR.PATCH"
expect_version Cargo.toml 'wire = .* version = '
expect_version Cargo.toml 'client = .* version = '
expect_version clients/javascript/package.json '  "version": '
expect_version clients/python/pyproject.toml 'version = '
expect_version deploy/helm/altair/Chart.yaml 'version: '
expect_version deploy/helm/altair/Chart.yaml 'appVersion: '
[ "$(sed -n '/^name = "altair"$/ { n; p }' Cargo.lock)" = "version = \"$version\"" ] ||
  fail "Cargo.lock has another version; run \`cargo update --workspace\`"
if [ $# = 0 ]; then exit; fi

[ "$1" = "v$version" ] || fail "the tag is '$1', but the version $version needs the tag v$version"
grep -qE "^## $version( |$)" CHANGELOG.md || fail "CHANGELOG.md has no section \"## $version\""
[ -n "$repository" ] || fail "the repository's address is not set; run deploy/release/set-repository.sh"
if [ -n "${GITHUB_REPOSITORY:-}" ] && [ "$repository" != "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" ]; then
  fail "the workflow runs in $GITHUB_REPOSITORY, but the address is $repository; run deploy/release/set-repository.sh"
fi
