"""Compares the JavaScript, Python and Go SDKs with BullMQ, Celery and asynq. See docs/benchmarks.md."""

import argparse
import re
import shutil
import statistics
from collections import defaultdict
from dataclasses import astuple

from loads import LANGUAGES, LOADS, Language, Load
from measurement import Measurement, measure
from servers import running_altair, running_redis

COLUMNS = ["per second", "p50 ms", "p99 ms", "client µs", "server µs", "against peer"]


def parse_options() -> argparse.Namespace:
    """Parse the command line, and resolve the selected cases."""
    parser = argparse.ArgumentParser("just perf sdks", description=__doc__)
    add = parser.add_argument
    add("--only", default="", metavar="REGEX", help="select cases by name, such as javascript/add-64")
    add("--brokers", type=int, nargs="+", choices=[1, 3], default=[1, 3], help="default: both")
    add("--no-peers", action="store_true", help="measure only Altair, which needs no Redis")
    add("--runs", type=int, default=3, help="print the medians of this many runs (default: 3)")
    add("--secs", type=float, default=3, help="the duration of a load without a backlog (default: 3)")
    add("--backlog", type=int, default=10_000, help="the number of jobs to consume (default: 10000)")
    options = parser.parse_args()
    cases = {
        f"{language.name}/{load.name}": (language, load)
        for language in LANGUAGES
        for load in filter(language.runs, LOADS)
    }
    try:
        options.cases = {name: case for name, case in cases.items() if re.search(options.only, name)}
    except re.error as error:
        parser.error(f"--only: {error}")
    if not options.cases:
        parser.error(f"--only matches none of {', '.join(cases)}")
    if min(options.runs, options.secs, options.backlog) <= 0:
        parser.error("--runs, --secs and --backlog must be positive")
    if not options.no_peers and not shutil.which("redis-server"):
        parser.error("redis-server was not found; install it, or pass --no-peers")
    return options


def run_case(language: Language, load: Load, options: argparse.Namespace) -> dict[str, list[Measurement]]:
    """Return the runs of each system. They alternate, and each gets a new server."""
    runs = defaultdict(list)
    for _ in range(options.runs):
        systems = [(f"altair x{count}", "altair", running_altair(count, load)) for count in options.brokers]
        if not (options.no_peers or load.needs_altair):
            systems.append((language.peer, language.peer, running_redis(language.peer)))
        for label, library, running in systems:
            with running as server:
                runs[label].append(
                    measure([*language.command, library], server, load, options.secs, options.backlog)
                )
    return runs


def format_cells(load: Load, runs: list[Measurement], peer_runs: list[Measurement] | None) -> list[str]:
    """Return the medians, and the median ratio to the peer's run of the same round."""
    columns = zip(*map(astuple, runs), strict=True)
    cells = [
        "" if None in values else f"{statistics.median(values):,.{digits}f}"
        for values, digits in zip(columns, (0, 1, 1, 0, 0), strict=True)
    ]
    if peer_runs and peer_runs is not runs:
        field, unit = ("p50_ms", "time") if load.operation == "start" else ("rate", "rate")
        ratios = [
            getattr(own, field) / getattr(peer, field) for own, peer in zip(runs, peer_runs, strict=True)
        ]
        cells.append(f"{statistics.median(ratios):.2f} x {unit}")
    return cells


def print_row(case: str, system: str, cells: list[str]) -> None:
    """Print a row of the table."""
    print(f"{case:27}{system:10}", *(f"{cell:>12}" for cell in cells))


def main() -> None:
    """Run the selected cases."""
    options = parse_options()
    print_row("case", "system", COLUMNS)
    for name, (language, load) in options.cases.items():
        runs = run_case(language, load, options)
        for system, own in runs.items():
            print_row(name, system, format_cells(load, own, runs.get(language.peer)))


if __name__ == "__main__":
    main()
