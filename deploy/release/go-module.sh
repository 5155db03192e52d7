#!/usr/bin/env bash
# Prints the ID of a commit on top of HEAD in which the Go SDK has the module path that `go get` requires.
# Branches keep the path altair/clients/go, which existing programs import. The same HEAD gives the same commit.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

[ -n "$repository" ] || fail "the repository's address is not set; run deploy/release/set-repository.sh"
module=${repository#https://}/clients/go
if [ "${version%%.*}" -ge 2 ]; then module+=/v${version%%.*}; fi

git archive HEAD clients/go | tar --extract --directory "$work"
find "$work/clients/go" -type f -exec sed -i -E "/^go mod edit -replace /d; s#(^module |[\"\`])altair/clients/go#\1$module#g" {} +
export GIT_INDEX_FILE=$work/index
git read-tree HEAD
git --work-tree "$work" add clients/go
for field in NAME:%cn EMAIL:%ce DATE:%cI; do
  value=$(git log -1 --format="${field#*:}")
  export "GIT_AUTHOR_${field%:*}=$value" "GIT_COMMITTER_${field%:*}=$value"
done
git commit-tree -p HEAD -m "Publish the Go SDK as $module" "$(git write-tree)"
