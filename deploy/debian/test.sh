#!/usr/bin/env bash
# Tests a package: installs it, runs the broker with the systemd unit's command, then upgrades, removes and
# purges it. Run `test.sh PACKAGE` as root. The test runs in a temporary overlay of this system.
set -euo pipefail
if [ "${2:-}" != inside ]; then
  package=$(realpath "$1")
  if ! unshare --mount true 2>/dev/null || ! command -v dpkg >/dev/null; then echo "skipped: this test requires root and dpkg"; exit; fi
  sandbox=$(mktemp -d)
  trap 'rm -rf "$sandbox"' EXIT
  # Use separate network, PID and mount namespaces, which are cleaned up when the test exits.
  unshare --mount --pid --net --fork --kill-child bash -euo pipefail -s "$sandbox" "$package" "$(realpath "$0")" <<'EOF'
mount -t tmpfs none "$1"
mkdir "$1"/{changes,work,root}
if ! mount -t overlay -o "lowerdir=/,upperdir=$1/changes,workdir=$1/work" none "$1/root"; then echo "skipped: cannot mount an overlay file system"; exit; fi
mount -t proc none "$1/root/proc"
mount --rbind /dev "$1/root/dev"
cp "$2" "$1/root/altair.deb"
cp "$3" "$1/root/test.sh"
ip link set lo up
chroot "$1/root" bash /test.sh altair.deb inside
EOF
  exit
fi

export DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin
unset ALTAIR_ADDR
cd /
rm -f /var/lib/man-db/auto-update # rebuilding the man page index takes minutes
expect_output() { grep -q -- "$1" output || { echo "expected '$1' in the output:"; cat output; exit 1; }; }

dpkg -i altair.deb >output 2>&1 || { cat output; exit 1; }
expect_output 'systemctl enable --now altair'
if command -v systemd-analyze >/dev/null; then
  systemd-analyze verify --man=no /lib/systemd/system/altair.service 2>output || { cat output; exit 1; }
  if grep altair.service output; then exit 1; fi
else
  echo "skipped: systemd-analyze is not installed, so the unit was not verified"
fi

# Simulate pressing Tab after `altair-cli top`.
COMP_WORDS=(altair-cli top) COMP_CWORD=1 COMP_TYPE=9
source /usr/share/bash-completion/completions/altair-cli
_clap_complete_altair_cli altair-cli top altair-cli
[[ ${COMPREPLY[*]} == *topic* ]]

# Run the unit's ExecStart command as the unit's user.
read -ra exec_start < <(sed -n 's/^ExecStart=//p' /lib/systemd/system/altair.service)
setpriv --reuid altair --regid altair --clear-groups --no-new-privs "${exec_start[@]}" 2>log &
broker_pid=$!
until altair health --config /etc/altair/altair.yaml >output 2>&1; do
  kill -0 "$broker_pid" || { cat log; exit 1; }
  sleep 0.2
done
altair-cli topic create orders --rf 1 --partitions 1 >/dev/null 2>&1
altair-cli produce orders 'two coffees'
[ "$(altair-cli consume orders --from earliest -n 1 -o value)" = 'two coffees' ]
kill "$broker_pid"
wait "$broker_pid"

dpkg -i altair.deb >output 2>&1
expect_output 'keeps running the old version until'
dpkg -r altair >output 2>&1
[ -f /etc/altair/altair.yaml ] && [ -d /var/lib/altair/wal ] && [ ! -e /usr/bin/altair ]
dpkg -P altair >output 2>&1
expect_output 'data in /var/lib/altair was not deleted'
[ ! -e /etc/altair ] && [ -d /var/lib/altair/wal ]
rm -r /var/lib/altair
dpkg -i altair.deb >output 2>&1
dpkg -P altair >output 2>&1
[ ! -e /var/lib/altair ]
echo "installed, run, upgraded, removed and purged"
