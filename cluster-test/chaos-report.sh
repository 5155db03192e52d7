#!/usr/bin/env bash
# Runs chaos tests on every network fabric, including power loss and bit flips, and prints the results as a
# Markdown table. Takes about 40 minutes on two cores.
#
# SEED=17 repeats an earlier run. OUT=DIR saves the reports in DIR instead of the target directory.
# Requires root, and the packages iproute2, iptables, strace, e2fsprogs and libfaketime.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
out=${OUT:-$target/chaos/report}
seed=${SEED:-$RANDOM}
mkdir -p "$out"

cargo build --release --locked --workspace --bins
failed=0

# run_chaos NAME LABEL CHAOS_ARG...: runs one configuration, which becomes one row of the table.
run_chaos() {
  local name=$1 label=$2
  shift 2
  printf '\n== %s: chaos %s --seed %s\n' "$label" "$*" "$seed"
  if ! env -u CARGO "$target/release/chaos" "$@" --seed "$seed" | tee "$out/$name.txt"; then failed=1; fi
  printf '%s\t%s\n' "$name" "$label" >> "$out/rows"
}

: > "$out/rows"
run_chaos netns-3 "netns, 3 brokers" --fabric netns --nodes 3 --rounds 15 --secs 30
run_chaos netns-5 "netns, 5 brokers" --fabric netns --nodes 5 --rounds 15 --secs 30
run_chaos proxy-3 "proxy, 3 brokers" --fabric proxy --nodes 3 --rounds 5 --secs 30
run_chaos proxy-5 "proxy, 5 brokers" --fabric proxy --nodes 5 --rounds 5 --secs 30
run_chaos power "power cuts" --fabric netns --nodes 3 --rounds 5 --secs 30 --faults power-cut,power-cut-all
run_chaos bit-rot "bit flips" --fabric netns --nodes 3 --rounds 12 --secs 12 --faults bit-flip,bit-flip-live
run_chaos degraded "degraded broker" --fabric netns --nodes 3 --rounds 9 --secs 30 --step-secs 30 --faults degraded

printf '\n'
python3 - "$out" <<'PYTHON' || failed=1
import json, pathlib, sys
out = pathlib.Path(sys.argv[1])
header = ["run", "rounds", "faults", "skipped", "acked", "lost", "duplicated", "minority writes (none acked)",
        "unavailable p50 / p99", "p99 with quorum", "result"]
print("| " + " | ".join(header) + " |\n|" + "---|" * len(header))
fault_counts = {}
for row in (out / "rows").read_text().splitlines():
    name, label = row.split("\t")
    lines = (out / f"{name}.txt").read_text().splitlines()
    summary = json.loads(lines[-1]) if lines and lines[-1].startswith("{") else None
    if summary is None:
        print(f"| {label} | did not finish |")
        continue
    for kind, count in summary["faults"].items():
        fault_counts[kind] = fault_counts.get(kind, 0) + count
    failures = summary["violations"] + summary["broken"]
    verdict = "clean" if failures == 0 else f"{summary['violations']} violations, {summary['broken']} rounds aborted"
    cells = [label, summary["rounds"], summary["installed"] + summary["indeterminate"], summary["skipped"], summary["acked"], summary["lost"],
             summary["duplicated"], summary["lone_writes"], f"{summary['unavailable_ms_p50']} / {summary['unavailable_ms_p99']} ms",
             f"{summary['quorum_unavailable_ms_p99']} ms", verdict]
    print("| " + " | ".join(str(cell) for cell in cells) + " |")
print("\nfaults injected: " + ", ".join(f"{kind} {count}" for kind, count in sorted(fault_counts.items())))
too_rare = [name for name in ("power-cut", "bit-flip") if sum(n for kind, n in fault_counts.items() if kind.startswith(name)) < 20]
if too_rare:
    sys.exit("fewer than 20 faults injected: " + ", ".join(too_rare))
PYTHON
printf '\nseed %s, commit %s; reports in %s\n' "$seed" "$(git describe --always --dirty --abbrev=12)" "$out"
exit "$failed"
