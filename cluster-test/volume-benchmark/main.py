"""Measures Altair and Kafka on volumes with limited requests and bandwidth. See docs/benchmarks.md."""

import argparse
import json
import math
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Collection
from dataclasses import fields
from pathlib import Path

from brokers import Setup, running_altair, running_kafka
from loads import Sizes, warm_up
from measurements import Figures
from plan import ALTAIR_ONLY, DEFAULT_LOADS, GROUPS, LOADS, LOCAL_DISK_LOADS, PREREQUISITES
from sandbox import enter_namespaces
from soak import FAILURES
from volume import GIB, MIB, Limits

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
    "cpu_secs_per_gib": "CPU seconds of the brokers per GiB",
    "secs": "seconds",
    "in_sync_after_secs": "seconds until in sync",
    "copied_mib": "MiB on the new disk",
    "mixed_p99_ms": "p99 of the mixed load, ms",
    "replays": "completed replays",
    "scrubs": "completed scrubs",
    "moves": "completed replica moves",
    "compacted_mib": "MiB freed by compaction",
    "uploaded_mib": "MiB uploaded",
    "client_errors": "failed clients and commands",
    "rejected_records": "rejected records",
    "leader_changes": "leader changes",
    "demotions": "demotions",
}


def main() -> int:
    """Measure one system after the other, and return the exit code."""
    options = parse_options()
    enter_namespaces("cc", *([] if options.no_delays else ["iptables"]))
    results: Results = {system: {} for system in SYSTEMS if system in options.systems}
    status = 0
    try:
        for system, figures in results.items():
            selected = {*options.only, *(PREREQUISITES.get(load) for load in options.only)}
            selected -= set() if system == "altair" else ALTAIR_ONLY
            for loads in filter(None, ([load for load in group if load in selected] for group in GROUPS)):
                try:
                    measure_cluster(system, loads, options, figures)
                except Exception:
                    traceback.print_exc()
                    print(
                        f"{system} failed, so the remaining loads of this cluster are missing",
                        file=sys.stderr,
                    )
                    status = 2
    finally:
        print_table(results)
        if options.json:
            document = {"options": vars(options), "results": results}
            options.json.write_text(json.dumps(document, indent=2, default=str) + "\n")
    soak = results.get("altair", {}).get("soak", {})
    if failures := [LABELS[key] for key in FAILURES if soak.get(key)]:
        print(f"FAIL soak: {', '.join(failures)}", file=sys.stderr)
    return status or int(bool(failures))


def parse_options() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        "just perf volumes",
        description=__doc__,
        epilog=f"The loads are {', '.join(LOADS)}. A replay or `delete` also runs the load that it needs. "
        "`soak` runs only if it is named. The volumes are sparse files in TMPDIR.",
    )
    add = parser.add_argument
    add("--systems", type=list_of(SYSTEMS), default=SYSTEMS, help="altair, kafka or both, with a comma")
    add("--only", type=list_of(LOADS), default=DEFAULT_LOADS, metavar="LOADS", help="comma-separated loads")
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting of Altair")
    add("--no-delays", action="store_true", help="do not delay packets")
    add("--logs", type=Path, metavar="DIR", help="keep the brokers' logs in this directory")
    add("--json", type=Path, metavar="FILE", help="also write the options and results to this file")
    for name, kind, default, minimum, text in [
        ("iops", int, 3000, 2, "requests per second of a volume"),
        ("mib-per-second", int, 125, 1, "bandwidth of a volume"),
        ("latency-ms", float, 1, 0, "latency of a volume's requests"),
        ("volume-gib", int, 16, 1, "size of a volume"),
        ("secs", float, 20, 1, "duration of a write load; `mixed` takes twice as long"),
        ("partitions", int, 1000, 1, "partitions of the load `partitions`"),
        ("java-records", int, 1_000_000, 1, "records of the load `java`"),
        ("topic-mib", int, 1024, 512, "size of a topic that is scrubbed, compacted, rebuilt or cached"),
        ("new-disk-mib", int, 5120, 1, "size of the topic of the load `new-disk`"),
        ("soak-secs", float, 600, 1, "duration of the load `soak`"),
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
    # The images of three volumes grow to their full size, and the uploads need less than a fourth.
    soak_gib = 4 * options.volume_gib
    if "soak" in options.only and shutil.disk_usage(tempfile.gettempdir()).free < soak_gib * GIB:
        parser.error(f"the soak needs {soak_gib} GiB in TMPDIR; free some space, or lower --volume-gib")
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


def measure_cluster(
    system: str, loads: list[str], options: argparse.Namespace, results: dict[str, Figures]
) -> None:
    """Run loads on a new cluster, and add each result as soon as it is known."""
    sizes = Sizes(**{field.name: vars(options)[field.name] for field in fields(Sizes)})
    logs = options.logs and options.logs / f"{system}-{loads[0]}"
    if loads[0] in LOCAL_DISK_LOADS:
        setup = Setup(3, None, options.idle_secs, kept_logs=logs)
    else:
        limits = Limits(options.iops, options.mib_per_second * MIB, options.latency_ms / 1000)
        setup = Setup(3, options.volume_gib, options.idle_secs, limits, not options.no_delays, logs)
    is_altair, started = system == "altair", time.monotonic()

    def announce(step: str) -> None:
        print(f"{system}, after {time.monotonic() - started:.0f} s: {step}", file=sys.stderr)

    announce("starting")
    with running_altair(setup, dict(options.set)) if is_altair else running_kafka(setup) as brokers:
        announce("warming up")
        warm_up(brokers, options.warmup_secs if is_altair else options.kafka_warmup_secs)
        for name in loads:
            announce(name)
            earlier = len(brokers.list_demotions())
            results[name] = LOADS[name](brokers, sizes)
            if is_altair:
                demotions = brokers.list_demotions()[earlier:]
                results[name]["demotions"] = len(demotions)
                sys.stderr.writelines(f"{line}\n" for line in demotions)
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
        print(f"{title:17}{label:35}", *(f"{cell:>12}" for cell in cells))


def format_number(value: float | None) -> str:
    """Round a figure to about three digits."""
    if value is None:
        return "-"
    return f"{value:,.{0 if value >= 100 or isinstance(value, int) else 1 if value >= 10 else 2}f}"


if __name__ == "__main__":
    sys.exit(main())
