"""Tests the size limits of docs/limits.md at their values. See "Limit tests" in docs/test-suites.md."""

import argparse
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import broker_limits
import idle_state_limits
import partition_limits
import request_limits
import schema_limits
import share_limits
import state_limits
import transaction_limits
from harness.cluster import BROKERS
from limit_cluster import MIB, LimitCluster, Steps

Case = Callable[[LimitCluster], Steps]


@dataclass(frozen=True)
class Suite:
    """Cases that share a cluster, in the order in which they run."""

    cases: Sequence[Case]
    is_default: bool = True
    memory_mib: int = 16_384
    settings: dict[str, str] = field(default_factory=dict)
    replaced: tuple[int, ...] = (3, 2, 1)
    """Once every broker is replaced, all state has been transferred, whichever broker serves it."""


IDLE_STATE_CASES = [idle_state_limits.transactional_ids, idle_state_limits.finished_groups]
SUITES = {
    "requests": Suite(request_limits.CASES + transaction_limits.CASES),
    "schemas": Suite(schema_limits.CASES),
    "state": Suite(partition_limits.CASES + state_limits.CASES, settings=state_limits.SETTINGS),
    "idle-state": Suite([idle_state_limits.commit_cost, *IDLE_STATE_CASES], replaced=(3,)),
    "backups": Suite([idle_state_limits.copied_offsets], replaced=(3,)),
    "low-limits": Suite(IDLE_STATE_CASES, settings=idle_state_limits.SMALL_SETTINGS, replaced=(3,)),
    "share-groups": Suite(share_limits.CASES, replaced=(3,)),
    "small-brokers": Suite(
        [broker_limits.replicas_per_broker, broker_limits.in_flight_share], memory_mib=768, replaced=(3,)
    ),
    "eight-brokers": Suite(
        [broker_limits.replicas_per_partition, broker_limits.in_flight_maximum], replaced=(3,)
    ),
    "topics": Suite([broker_limits.topic_metrics], replaced=(3,)),
    "partitions": Suite([broker_limits.partitions_per_topic], replaced=(4,)),
    "replicated-partitions": Suite([broker_limits.replicated_partitions], replaced=(3,), is_default=False),
}


def case_name(case: Case) -> str:
    return case.__name__.replace("_", "-")


def advance(name: str, steps: Steps, outcome: str) -> bool:
    """Runs the next half of a case, and returns whether it succeeded."""
    started = time.monotonic()
    try:
        next(steps, None)
    except Exception:
        print(traceback.format_exc()[-3000:])
        outcome = "FAILED"
    print(f"  {name}: {outcome} in {time.monotonic() - started:.1f} s")
    return outcome != "FAILED"


def run_suite(cluster: LimitCluster, suite: Suite, cases: list[Case]) -> list[str]:
    """Returns the names of the cases that passed."""
    try:
        cluster.measure_start(*BROKERS)
        running = {case_name(case): case(cluster) for case in cases}
        filled = [name for name, steps in running.items() if advance(name, steps, "filled")]
        if not filled:
            return []
        cluster.wait_until_recovered()
        print(f"  metadata snapshot: {cluster.snapshot_metadata() / MIB:.1f} MiB")
        print(f"  restart: {cluster.restart()}")
        for broker in suite.replaced:
            print(f"  replacement of broker {broker}: {cluster.replace(broker)}")
        passed = [name for name in filled if advance(name, running[name], "passed")]
        cluster.wait_until_recovered()
        return passed
    except Exception:
        traceback.print_exc()
        return []
    finally:
        cluster.stop(signal.SIGKILL, *cluster.running())
        shutil.rmtree(cluster.directory)


def main() -> None:
    names = {name: [case_name(case) for case in suite.cases] for name, suite in SUITES.items()}
    listing = " ".join(f"Suite {name}: {', '.join(cases)}." for name, cases in names.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=listing)
    for path in ("work_dir", "bin_dir", "jar"):
        parser.add_argument(path, type=Path, help=argparse.SUPPRESS)
    parser.add_argument("cases", nargs="*", help="names of cases or suites")
    parser.add_argument(
        "--scale",
        type=float,
        help="share of each limit to fill, in the suites `state` (the default then) and `*partitions`",
    )
    arguments = parser.parse_intermixed_args()
    defaults = [name for name, suite in SUITES.items() if suite.is_default]
    selected = set(arguments.cases or (["state"] if arguments.scale else defaults))
    if unknown := selected.difference(names, *names.values()):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    failed = []
    for name, suite in SUITES.items():
        if cases := [case for case in suite.cases if selected & {name, case_name(case)}]:
            data, logs = arguments.work_dir / "data", arguments.work_dir / "logs" / name
            print(f"{name} (logs in {logs})")
            for directory in (data, logs):
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir(parents=True)
            for file in ("cgroup/memory.max", "cgroup/memory/memory.limit_in_bytes"):
                (arguments.work_dir / file).parent.mkdir(exist_ok=True)
                (arguments.work_dir / file).write_text(str(suite.memory_mib * MIB))
            cluster = LimitCluster(
                arguments.bin_dir / "altair", data, logs, arguments.jar, arguments.scale or 1
            )
            cluster.settings |= suite.settings
            passed = run_suite(cluster, suite, cases)
            failed += [case for case in map(case_name, cases) if case not in passed]
    if failed:
        sys.exit(f"FAILED: {' '.join(failed)}")
    print("All cases passed.")


if __name__ == "__main__":
    main()
