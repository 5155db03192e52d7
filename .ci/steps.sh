# shellcheck shell=bash
# Runs the steps of .ci/run and reports their results. The step `a-b` is the shell function `step_a_b`.
#
# A step fails if any of its commands fails. A step that prints "skipped: REASON" is skipped, which fails the run
# if CI=true. A step is never retried. The caller sets `logs` to a directory for the output.

# Lines that are printed above the table, to say what the run does not cover.
scope_notes=()

# Prints the CPU time, in seconds, of the child processes that process $1 has waited for.
cpu_seconds() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($16 + $17) / ticks) }' "/proc/$1/stat"; }

# Declares the steps that the run must complete. However the script ends, it prints their table, and its exit code
# follows from that table.
plan_steps() {
  local name
  mkdir -p "${logs:?}"
  exec 9>"$logs/.lock"
  flock --nonblock 9 || { echo "another run is using $logs" >&2 && exit 2; }
  rm -f "$logs"/*.result
  printf '%s\n' "$@" >"$logs/plan"
  for name in "$@"; do rm -f "$logs/$name.log" && echo "- - unfinished" >"$logs/$name.result"; done
  trap 'finish_run $?' EXIT
  trap 'exit 130' INT TERM HUP
}

# start_steps NICENESS STEP...: runs those of the steps that are planned, in order and in the background, and
# continues after a failure. Do not call this function in a condition, where Bash ignores `set -e` in the steps.
start_steps() {
  local name
  # With job control, the steps get their own process group, and do not inherit an ignored SIGINT.
  set -m
  (
    if [ "$1" != 0 ]; then renice -n "$1" "$BASHPID" >/dev/null; fi
    for name in "${@:2}"; do
      if [ -e "$logs/$name.result" ]; then run_step "$name"; fi
    done
  ) 9>&- &
  set +m
}

# Runs lists of steps in parallel, and waits for them. Each argument is one list.
in_parallel() {
  local list names pids=()
  for list in "$@"; do
    read -ra names <<<"$list"
    start_steps 0 "${names[@]}"
    pids+=($!)
  done
  wait "${pids[@]}"
}

# Stops the running steps and prints the table. $1 is the exit code so far.
finish_run() {
  local group
  for group in $(jobs -p); do kill -- "-$group" 2>/dev/null || true; done
  wait
  report_steps || exit $(($1 == 0 ? 1 : $1))
}

# Steps run in parallel, so the output of each is printed in one piece when it ends.
run_step() (
  local name=$1 log=$logs/$1.log started=$SECONDS shell=$BASHPID status result=passed
  echo "== $name started, writing $log"
  set +e
  (
    set -e
    "step_${name//-/_}"
  ) >"$log" 2>&1 </dev/null
  status=$?
  if [ "$status" != 0 ]; then
    result=FAILED
  elif grep -aqE '(^|\.\.\. )[[:space:]]*skipped: ' "$log"; then
    result=skipped
  fi
  echo "$((SECONDS - started)) $(cpu_seconds "$shell") $result" >"$logs/$name.result"
  echo "== $name $result after $((SECONDS - started)) s" | flock "$logs/plan" cat "$log" -
)

has_failed() { grep -qs FAILED "$logs/$1.result"; }

# Prints the lines of a step's log that name what failed, for readers who see only the end of a run's output.
print_failure_summary() {
  local pattern="^thread '.*panicked at|  FAILED: |^FAIL |[0-9] LOST |^AssertionError|^error(\[|: [^t])"
  { grep -aE -A1 "$pattern" "$logs/$1.log" || tail -n 4 "$logs/$1.log"; } |
    awk -v step="$1" '/[^-[:space:]]/ && count++ < 8 { print step ": " substr($0, 1, 240) }'
}

# Prints the table of results, and fails unless the run passed.
report_steps() {
  local name seconds cpu result failed=() skipped=() unfinished=() row='%-20s %8s %12s  %s\n'
  # shellcheck disable=SC2059 # The format is a constant.
  {
    printf '%s\n' "" "${scope_notes[@]}"
    printf "$row" step seconds 'CPU seconds' result
    while read -r name; do
      read -r seconds cpu result <"$logs/$name.result"
      printf "$row" "$name" "$seconds" "$cpu" "$result"
      case $result in
        passed) ;;
        skipped) skipped+=("$name") ;;
        unfinished) unfinished+=("$name") ;;
        *) failed+=("$name") ;;
      esac
    done <"$logs/plan"
    if [ "${CI:-}" = true ]; then failed+=("${skipped[@]}"); fi
    result=passed
    if [ ${#skipped[@]} != 0 ]; then result="incomplete, because checks were skipped in: ${skipped[*]}"; fi
    if [ ${#unfinished[@]} != 0 ]; then result=interrupted; fi
    if [ ${#failed[@]} != 0 ]; then result="FAILED: ${failed[*]}; the logs are in $logs"; fi
    printf "$row" total "$SECONDS" "$(cpu_seconds $$)" "$result"
  }
  for name in "${failed[@]}"; do print_failure_summary "$name"; done
  [ ${#failed[@]} = 0 ] && [ ${#unfinished[@]} = 0 ]
}
