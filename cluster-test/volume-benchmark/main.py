"""Measures Altair and Kafka on volumes with limited requests and bandwidth. See docs/benchmarks.md."""

import argparse
import json
import math
import sys
import time
import traceback
from collections.abc import Callable, Collection
from pathlib import Path

from brokers import Setup, running_altair, running_kafka
from delays import start_delays
from loads import LOADS, PREREQUISITES, Sizes, warm_up
from measurements import Figures
from sandbox import cleaning_up, enter_namespaces
from throttle import Limits
from volume import MIB

Results = dict[str, dict[str, Figures]]
"""The figures by system and load."""

SYSTEMS = ("altair", "kafka")
LABELS = {
    "mib_per_second": "MiB/s",
    "p99_ms": "p99, ms",
    "light_p99_ms": "p99 of the light producer, ms",
    "batch_kib": "KiB per batch",
    "written_per_byte": "bytes written per byte",
    "zeroed_per_byte": "  of which zeros for new WAL files",
    "read_per_byte": "bytes read per byte",
    "writes_per_second": "write requests/s per broker",
    "reads_per_second": "read requests/s per broker",
    "kib_per_read": "KiB delivered per read request",
    "used_mib": "disk usage, MiB",
    "wal_mib": "  of which the WAL",
    "remaining_mib": "remaining records, MiB",
    "used_per_byte": "usage without the WAL, per byte",
    "freed_after_secs": "seconds until that is at most 1.1",
}


def main() -> int:
    """Measure one system after the other, and return the exit code."""
    options = parse_options()
    enter_namespaces(*([] if options.no_delays else ["cc", "iptables"]))
    results: Results = {system: {} for system in SYSTEMS if system in options.systems}
    status = 0
    try:
        with cleaning_up() as cleanup:
            limits = Limits(options.iops, options.mib_per_second * MIB)
            environment = {} if options.no_delays else start_delays(cleanup)
            setup = Setup(3, options.volume_gib, options.idle_secs, limits, environment)
            for system, figures in results.items():
                try:
                    measure_system(system, setup, options, figures)
                except Exception:
                    traceback.print_exc()
                    print(f"{system} failed, so its remaining loads are missing", file=sys.stderr)
                    status = 2
    finally:
        print_table(results)
        if options.json:
            document = {"options": vars(options), "results": results}
            options.json.write_text(json.dumps(document, indent=2, default=str) + "\n")
    return status


def parse_options() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        "just perf volumes",
        description=__doc__,
        epilog=f"The loads are {', '.join(LOADS)}. A replay or `delete` also runs the load that it needs. "
        "The volumes are sparse files in TMPDIR.",
    )
    add = parser.add_argument
    add("--systems", type=list_of(SYSTEMS), default=SYSTEMS, help="altair, kafka or both, with a comma")
    add("--only", type=list_of(LOADS), default=[*LOADS], metavar="LOADS", help="comma-separated loads")
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting of Altair")
    add("--no-delays", action="store_true", help="do not delay fsyncs and packets")
    add("--json", type=Path, metavar="FILE", help="also write the options and results to this file")
    for name, kind, default, minimum, text in [
        ("iops", int, 3000, 2, "requests per second of a volume"),
        ("mib-per-second", int, 125, 1, "bandwidth of a volume"),
        ("volume-gib", int, 16, 1, "size of a volume"),
        ("secs", float, 20, 1, "duration of a write load; `mixed` takes twice as long"),
        ("partitions", int, 1000, 1, "partitions of the load `partitions`"),
        ("java-records", int, 1_000_000, 1, "records of the load `java`"),
        ("warmup-secs", float, 15, 0, "Altair's warm-up"),
        ("kafka-warmup-secs", float, 45, 0, "Kafka's warm-up"),
        ("idle-secs", float, 3, 1, "time without I/O after which the work of a load counts as complete"),
        ("delete-timeout-secs", float, 75, 0, "longest wait for the space of a deleted topic"),
    ]:
        add(
            f"--{name}",
            type=at_least(kind, minimum),
            default=default,
            metavar="N",
            help=f"{text} ({default})",
        )
    options = parser.parse_args()
    if options.json and (options.json.is_dir() or not options.json.parent.is_dir()):
        parser.error("--json needs a file in an existing directory")
    return options


def list_of(choices: Collection[str]) -> Callable[[str], list[str]]:
    """Return a parser of comma-separated choices."""

    def parse(text: str) -> list[str]:
        if not set(text.split(",")) <= set(choices):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(choices)}")
        return text.split(",")

    return parse


def at_least(kind: Callable[[str], float], minimum: float) -> Callable[[str], float]:
    """Return a parser of numbers."""

    def number(text: str) -> float:
        if not minimum <= kind(text) < math.inf:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}")
        return kind(text)

    return number


def setting(text: str) -> tuple[str, str]:
    """Parse NAME=VALUE."""
    name, value = text.split("=", 1)
    return name, value


def measure_system(
    system: str, setup: Setup, options: argparse.Namespace, results: dict[str, Figures]
) -> None:
    """Run the selected loads on one cluster, and add each result as soon as it is known."""
    selected = {*options.only, *(PREREQUISITES.get(load) for load in options.only)}
    sizes = Sizes(options.secs, options.partitions, options.java_records, options.delete_timeout_secs)
    is_altair, started = system == "altair", time.monotonic()

    def announce(step: str) -> None:
        print(f"{system}, after {time.monotonic() - started:.0f} s: {step}", file=sys.stderr)

    announce("starting")
    with running_altair(setup, dict(options.set)) if is_altair else running_kafka(setup) as brokers:
        announce("warming up")
        warm_up(brokers, options.warmup_secs if is_altair else options.kafka_warmup_secs)
        for name, measure in LOADS.items():
            if name in selected:
                announce(name)
                results[name] = measure(brokers, sizes)
        announce("stopping")


def print_table(results: Results) -> None:
    """Print a row for each figure of each load."""
    headers = [system.capitalize() for system in results]
    rows = [["load", "figure", *headers, *(["/".join(headers)] if len(results) == 2 else [])]]
    for load in LOADS:
        title = load
        for key, label in LABELS.items():
            values = [figures.get(load, {}).get(key) for figures in results.values()]
            if all(value is None for value in values):
                continue
            if len(values) == 2:
                altair, kafka = values
                # A ratio to a value that is printed as zero would be noise.
                values.append(altair / kafka if altair is not None and kafka and kafka >= 0.005 else None)
            rows.append([title, label, *map(format_number, values)])
            title = ""
    for title, label, *cells in rows if len(rows) > 1 else []:
        print(f"{title:13}{label:35}", *(f"{cell:>12}" for cell in cells))


def format_number(value: float | None) -> str:
    """Round a figure to about three digits."""
    if value is None:
        return "-"
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


if __name__ == "__main__":
    sys.exit(main())
