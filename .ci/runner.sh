# shellcheck shell=bash
# Runs checks and reports their results. The check `a-b` is the shell function `check_a_b`.
#
# A check fails if any of its commands fails. A check that prints "skipped: REASON" is skipped, which fails the run
# if CI=true. A check is never retried.
source .ci/common.sh

size=quick arguments=() checks=() planned=() is_streaming=false
declare -A sizes descriptions
# Without ALTAIR_BINARIES, each check builds the binaries that it needs.
bin=${ALTAIR_BINARIES:+$(realpath -e "$ALTAIR_BINARIES")}

# define NAME SIZES DESCRIPTION: declares a check. SIZES is `quick` if the quick size already runs everything, and
# otherwise `quick,full`.
define() { checks+=("$1") && sizes[$1]=$2 descriptions[$1]=$3; }

source .ci/checks/workspace.sh
source .ci/checks/faults.sh
source .ci/checks/clients.sh
source .ci/checks/release.sh

list_checks() {
  local name
  for name in "${checks[@]}"; do printf '%-19s %-11s %s\n' "$name" "${sizes[$name]}" "${descriptions[$name]}"; done
}

# Declares the checks that the run must complete. However the script ends, it prints their table, and its exit code
# follows from that table.
plan_checks() {
  local name lock
  planned=("$@") locks=() logs=$target/ci/$size
  mkdir -p "$logs"
  for name in "$@"; do
    exec {lock}>"$target/ci/$name.lock"
    flock --nonblock "$lock" || { echo "another run includes the check $name" >&2 && exit 2; }
    locks+=("$lock")
  done
  for name in "$@"; do rm -rf "$logs/$name".{log,started} && echo "- - unfinished" >"$logs/$name.result"; done
  trap 'finish_run $?' EXIT
  trap 'exit 130' INT TERM HUP
}

# start_checks NICENESS CHECK...: runs those of the checks that are planned and have not started, in order and in the
# background, and continues after a failure. Do not call this function in a condition, where Bash ignores `set -e`.
start_checks() {
  local name lock
  # With job control, the checks get their own process group, and do not inherit an ignored SIGINT.
  set -m
  (
    for lock in "${locks[@]}"; do exec {lock}>&-; done
    if [ "$1" != 0 ]; then renice -n "$1" "$BASHPID" >/dev/null; fi
    for name in "${@:2}"; do
      if [[ " ${planned[*]} " == *" $name "* ]] && mkdir "$logs/$name.started" 2>/dev/null; then run_check "$name"; fi
    done
  ) &
  set +m
}

# Runs lists of checks in parallel, and waits for them. Each argument is one list. A check that is in several lists
# runs in the first one that reaches it.
in_parallel() {
  local list names pids=()
  for list in "$@"; do
    read -ra names <<<"$list"
    start_checks 0 "${names[@]}"
    pids+=($!)
  done
  wait "${pids[@]}"
}

# Stops the running checks and prints the table. $1 is the exit code so far.
finish_run() {
  local group
  for group in $(jobs -p); do kill -- "-$group" 2>/dev/null || true; done
  wait
  report_checks || exit $(($1 == 0 ? 1 : $1))
}

# Unless checks run one at a time, the output of each is printed in one piece when it ends.
run_check() (
  local name=$1 log=$logs/$1.log started=$SECONDS shell=$BASHPID status result=passed output=/dev/null
  echo "== $name started, writing $log"
  : >"$log"
  set +e
  (
    set -e
    if $is_streaming; then
      check_pid=$BASHPID
      (tail -n +1 --follow --sleep-interval 0.1 --pid "$check_pid" "$log" &)
    fi
    exec >>"$log" 2>&1 </dev/null
    "check_${name//-/_}" "${arguments[@]}"
  ) | cat
  status=$?
  if [ "$status" != 0 ]; then
    result=FAILED
  elif grep -aqE '(^|\.\.\. )[[:space:]]*skipped: ' "$log"; then
    result=skipped
  fi
  echo "$((SECONDS - started)) $(cpu_seconds "$shell") $result" >"$logs/$name.result"
  $is_streaming || output=$log
  echo "== $name $result after $((SECONDS - started)) s" | flock "$logs" cat "$output" -
)

# Prints the CPU time, in seconds, of the child processes that process $1 has waited for.
cpu_seconds() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($16 + $17) / ticks) }' "/proc/$1/stat"; }

has_failed() { grep -qs FAILED "$logs/$1.result"; }

# Prints the lines of a check's log that name what failed, for readers who see only the end of a run's output. A long
# line keeps both ends, because the error follows the command.
print_failure() {
  local pattern="^thread '.*panicked at|(^| )FAIL(ED)?(:| |$)|[0-9] LOST |^ *✖|^AssertionError|^error(\[|: [^t])|skipped: "
  { grep -av '^test .* FAILED' "$logs/$1.log" | grep -aE -A2 "$pattern" || tail -n 6 "$logs/$1.log"; } |
    awk -v check="$1" '/[^-[:space:]]/ && count++ < 12 {
      print check ": " (length > 400 ? substr($0, 1, 150) " ... " substr($0, length - 250) : $0) }'
}

# Prints the command that repeats a check. For a check that selects Rust tests by name, it runs only the failed ones.
print_repeat_command() {
  local words=(just check "$1") failed_tests=()
  if [[ $1 = *tests ]] && ! is_full; then
    mapfile -t failed_tests < <(sed -nE 's/^---- ([[:alnum:]_:]+) stdout ----$/\1/p' "$logs/$1.log" | sort -u)
  fi
  if is_full; then words+=(full); fi
  if [ ${#failed_tests[@]} != 0 ]; then words+=("${failed_tests[@]}"); else words+=("${arguments[@]}"); fi
  echo "$1: repeat with: ${ALTAIR_BINARIES:+ALTAIR_BINARIES=${bin@Q} }ALTAIR_SEED=$ALTAIR_SEED$(printf ' %q' "${words[@]}")"
}

# Prints the table of results, and fails unless the run passed.
report_checks() {
  local name seconds cpu result failed=() skipped=() unfinished=() row='%-20s %8s %12s  %s\n'
  # shellcheck disable=SC2059 # The format is a constant.
  {
    printf "\n$row" check seconds 'CPU seconds' result
    for name in "${planned[@]}"; do
      read -r seconds cpu result <"$logs/$name.result"
      printf "$row" "$name" "$seconds" "$cpu" "$result"
      case $result in
        passed) ;;
        skipped) skipped+=("$name") ;;
        unfinished) unfinished+=("$name") ;;
        *) failed+=("$name") ;;
      esac
    done
    if [ "${CI:-}" = true ]; then failed+=("${skipped[@]}"); fi
    result=passed
    if [ ${#skipped[@]} != 0 ]; then result="incomplete, because tests were skipped in: ${skipped[*]}"; fi
    if [ ${#unfinished[@]} != 0 ]; then result=interrupted; fi
    if [ ${#failed[@]} != 0 ]; then result="FAILED: ${failed[*]}; the logs are in $logs"; fi
    printf "$row" total "$SECONDS" "$(cpu_seconds $$)" "$result"
  }
  for name in "${failed[@]}"; do print_failure "$name" && print_repeat_command "$name"; done
  [ ${#failed[@]} = 0 ] && [ ${#unfinished[@]} = 0 ]
}
