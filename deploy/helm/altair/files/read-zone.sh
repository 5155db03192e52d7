#!/bin/sh
# Copies the broker's configuration to /run/altair, with a label of its node as the rack.
#
# Usage: read-zone.sh NODE LABEL CONFIG_FILE
set -eu
node=$(sed 's/^/Authorization: Bearer /' /run/kubernetes/token |
  curl --fail --silent --show-error --max-time 30 --header @- --cacert /run/kubernetes/ca.crt \
    "https://kubernetes.default.svc/api/v1/nodes/$1?pretty=true")
zone=$(printf '%s\n' "$node" | sed -n '/^    "labels": {/,/^    }/s|^ *"'"$2"'": "\(.*\)".*|\1|p')
if [ -z "$zone" ]; then
  echo "node $1 has no label $2: add the label, or change rackAwareness.nodeLabel" >&2
  exit 1
fi
sed "s/{ALTAIR_ZONE:-}/{ALTAIR_RACK:-$zone}/" "$3" >/run/altair/altair.yaml
