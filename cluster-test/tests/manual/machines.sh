# Shell prelude for running the commands of the manual on one machine. Each simulated machine is a directory
# ($root is the current one) with its own loopback address. The functions below are stubs for the tools that
# an operator uses.

sudo() { "$@"; }
useradd() { :; }

declare -A broker_pids
systemctl() {
  local exec_start unit
  case $* in
    daemon-reload) ;;
    'start altair' | 'enable --now altair')
      unit=$root/etc/systemd/system/altair.service
      # The manual does not repeat the setup for additional machines, so fall back to the shipped unit.
      [ -e "$unit" ] || unit=deploy/systemd/altair.service
      exec_start=$(sed -n 's/^ExecStart=//p' "$unit")
      exec_start=${exec_start//\/usr\/local\/bin\//}
      ${exec_start//\/etc\//$root/etc/} </dev/null >>"$root/log" 2>&1 &
      broker_pids[$root]=$!
      ;;
    'stop altair' | 'disable --now altair') # the broker may already have exited
      kill "${broker_pids[$root]}" 2>/dev/null || true
      wait "${broker_pids[$root]}" || true
      ;;
    'restart altair')
      systemctl stop altair
      systemctl start altair
      ;;
    *)
      echo "systemctl $* is not supported by this stub" >&2
      return 1
      ;;
  esac
}

# `set -e` ignores a failure before `&&`, so a failed check would only skip the restart that it guards.
altair-cli() {
  case $* in
    *' can-stop '*) command altair-cli "$@" || exit ;;
    *) command altair-cli "$@" ;;
  esac
}

# Starts a command that an operator would stop with Ctrl-C, and waits until other commands can observe it.
run_in_background() {
  "$@" </dev/null >/dev/null 2>&1 &
  case $* in
    'altair dev '*) until altair dev status >/dev/null 2>&1; do sleep 0.1; done ;;
    *' --group '*) until [ -n "$(altair-cli group list -q)" ]; do sleep 0.1; done ;;
  esac
}

# Prints the end of the logs on failure. When the script exits, the kernel kills every process that it
# started.
on_exit() {
  local status=$?
  if [ "$status" != 0 ]; then tail -n 5 ./*/log ./*.log 2>/dev/null || true; fi
  exit "$status"
}
trap on_exit EXIT
ip link set lo up
