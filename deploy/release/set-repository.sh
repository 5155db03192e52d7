#!/usr/bin/env bash
# Sets the repository's address, from which the image name, the Go module path and the packages' links follow.
#
# Usage: deploy/release/set-repository.sh https://github.com/OWNER/NAME
set -euo pipefail
cd "$(dirname "$0")/../.."
source deploy/release/common.sh

address=${1:-}
address=${address%/}
address=${address%.git}
part='[A-Za-z0-9]+(([._]|-+)[A-Za-z0-9]+)*'
[[ $# = 1 && $address =~ ^https://$part/$part/$part$ ]] || fail "expected an address such as https://github.com/OWNER/NAME"
sed -i "s|^repository=.*|repository=$address|" deploy/release/repository.sh
echo "set the address to $address; commit deploy/release/repository.sh"
