# shellcheck shell=bash disable=SC2034
# The repository's address, and the names that follow from it. Change it with set-repository.sh.
repository=

# Without an address, the packages have no links and the chart uses the image that `docker load` creates.
image=altair chart_registry=
if [ -n "$repository" ]; then
  # Image names must be lowercase.
  image=${repository,,}
  image=${ALTAIR_REGISTRY:-ghcr.io}/${image#https://*/}
  chart_registry=oci://$image/charts
fi
