#!/usr/bin/env bash
# Tests the chart against a real Kubernetes API server, in private network, mount and PID namespaces.
# Needs root, helm, kcat, curl, openssl, iptables, and either kube-apiserver, kubectl and etcd, or micromamba.
#
# Usage: run.sh DIRECTORY_WITH_ALTAIR_BINARIES [unittest arguments]
set -euo pipefail
binaries=$(realpath "$1")
shift
cd "$(dirname "$0")/../../.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/kubernetes")
export PATH=$binaries:$PATH:$tools/bin
if ! type kube-apiserver kubectl etcd >/dev/null 2>&1; then
  micromamba create --quiet --yes --prefix "$tools" --channel conda-forge kubernetes-server kubernetes-client etcd
fi
python=$(cluster-test/python -c 'import sys; print(sys.executable)')
cd deploy/helm/tests
exec unshare --net --pid --mount-proc --kill-child env -i PATH="$PATH" "$python" -B -m unittest --verbose "$@"
