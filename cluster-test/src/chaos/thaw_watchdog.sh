#!/usr/bin/env bash
# Thaws the disk images of a chaos run that is killed. The kernel cannot kill a broker that is blocked on a frozen
# file system, so the sandbox would never be removed. This script runs outside the sandbox's PID namespace in order
# to outlive it. Its standard input closes when the launcher exits.
#
# Usage: thaw_watchdog.sh UNSHARE_PID WORK_DIR

thaw() {
  sleep 0.2
  for dir in "$1"/round-*/cluster/broker-*/data; do
    if mountpoint -q "$dir"; then fsfreeze --unfreeze "$dir"; fi
  done
}

# Process 1 runs the rounds. When the launcher exits, it deletes the brokers' files, which blocks until the thaw.
watch_sandbox() {
  while [ -e /proc/1/exe ]; do
    read -rt 0.2
    if [ $? = 1 ]; then thaw "$1"; fi
  done
  thaw "$1"
}

# The sandbox is ready once it has its own /proc, in which this process does not appear.
while [ -e "/proc/$1/root/proc/self" ]; do sleep 0.05; done
export -f thaw watch_sandbox
exec nsenter --target "$1" --mount bash -c "watch_sandbox ${2@Q}"
