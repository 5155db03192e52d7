#!/usr/bin/env bash
# Builds and tests the container image for this machine from the released binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh
unpack_binaries
file=$out/$static_name.image.tar.gz

# The output of `docker save` contains the build time in many places. To make it reproducible, flatten the
# layers into one and use the commit time instead.
ALTAIR_BINARY=$work/$static_name/altair ALTAIR_IMAGE=altair:$version bash deploy/image.sh >/dev/null
mkdir "$work"/{saved,root,image}
docker save "altair:$version" | tar --extract --directory "$work/saved"
for layer in $(jq -r '.[0].Layers[]' "$work/saved/manifest.json"); do
  tar --extract --numeric-owner --directory "$work/root" --file "$work/saved/$layer"
done
"${tar[@]}" --directory "$work/root" . >"$work/image/layer.tar"
jq '[{ Config: "config.json", RepoTags: .[0].RepoTags, Layers: ["layer.tar"] }]' "$work/saved/manifest.json" >"$work/image/manifest.json"
jq --arg version "$version" --arg source "$repository" --arg layer "$(sha256sum <"$work/image/layer.tar" | cut -d ' ' -f 1)" '{
  architecture, os, created: env.SOURCE_DATE_EPOCH | tonumber | todate,
  config: (.config | del(.Image) | .Labels = ({ $version, $source } | with_entries(select(.value != "") | .key |= "org.opencontainers.image." + .))),
  rootfs: { type: "layers", diff_ids: ["sha256:" + $layer] }
}' "$work/saved/$(jq -r '.[0].Config' "$work/saved/manifest.json")" >"$work/image/config.json"
archive "$work/image" . >"$file"
docker rmi "altair:$version" >/dev/null
docker load --quiet --input "$file"
smoke_test "altair:$version" /altair /altair cli
