#!/usr/bin/env bash
# Packages the Helm chart, with the released image as its default.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

cp -r --dereference deploy/helm/altair "$work"
sed -i "/^image:/,/^[a-z]/ { s|^  repository: .*|  repository: $image|; s|^  tag: .*|  tag: \"$version\"| }" "$work/altair/values.yaml"
if [ -n "$repository" ]; then printf 'home: %s\nsources: [%s]\n' "$repository" "$repository" >>"$work/altair/Chart.yaml"; fi
archive "$work" altair >"$out/altair-chart-$version.tgz"

helm template altair "$out/altair-chart-$version.tgz" --kube-version 1.28 >"$work/manifests"
grep -qE "image: \"?$image:$version\"?$" "$work/manifests" || fail "the chart does not use the image $image:$version"
