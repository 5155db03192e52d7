"""Damages each kind of file of a broker in each way, and checks that no acknowledged data is lost."""

import argparse
import os
import pickle
import random
import re
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cell import Cell
from fixture import Fixture, build_fixtures
from harness.report import reporting_failure
from harness.wait import UnavailableError
from running_cell import RunningCell

VARIANTS = ["plain", "encrypted"]


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("work_dir", type=lambda path: Path(path).resolve(), help="receives the fixtures and the logs")
    add("bin_dir", type=lambda path: Path(path).resolve(), help="holds the binary altair")
    add("cells", nargs="*", help="regular expressions to search for in the names VARIANT:ROLE:KIND:DAMAGE")
    add("--seed", type=int, help="run only one cell for each kind of file, chosen by this seed")
    add("--jobs", type=int, default=4 * len(os.sched_getaffinity(0)), help="cells that run at the same time")
    add("--reuse", action="store_true", help="start from the fixtures of the previous run")
    add("--list", action="store_true", help="print the selected cells instead of running them")
    return parser.parse_intermixed_args()


def load_fixtures(options: argparse.Namespace, variant: str) -> list[Fixture]:
    """Build the fixtures of a variant, or load them."""
    saved = options.work_dir / variant / "fixtures.pickle"
    if not (options.reuse and saved.exists()):
        with reporting_failure(f"the fixtures of {variant}"):
            saved.write_bytes(
                pickle.dumps(build_fixtures(options.bin_dir / "altair", options.work_dir, variant))
            )
    return list(pickle.loads(saved.read_bytes()))


def select_cells(options: argparse.Namespace, fixtures: list[Fixture]) -> list[Cell]:
    """Return the cells that the command line selects."""
    cells = [
        cell_type(fixture, kind, damage)
        for fixture in fixtures
        for cell_type in ([Cell, RunningCell] if fixture.name.endswith("leader") else [Cell])
        for kind, targets in fixture.targets.items()
        if not fixture.name.endswith("copying") or kind.startswith(("replica/N.", "replica/incoming/"))
        for damage in sorted({damage for target in targets for damage in target.damages})
    ]
    for pattern in options.cells:
        if not any(re.search(pattern, str(cell)) for cell in cells):
            sys.exit(f"no cell matches {pattern}; see --list")
    cells = [cell for cell in cells if re.search("|".join(options.cells), str(cell))]
    if options.seed is None:
        return cells
    cells.sort(key=lambda cell: random.Random(f"{options.seed}:{cell}").random())
    return list({cell.kind: cell for cell in cells}.values())


def run_cell(options: argparse.Namespace, cell: Cell) -> str:
    """Run a cell, and print and return its outcome."""
    started, detail = time.monotonic(), ""
    logs = options.work_dir / "logs" / str(cell).replace("/", "_")
    try:
        outcome = cell.run(options.bin_dir / "altair", logs)
    except (AssertionError, UnavailableError) as error:
        outcome, detail = "FAILED", f": {error}\n  logs: {logs}"
    sys.stdout.write(f"{cell!s:76} {time.monotonic() - started:3.0f} s  {outcome}{detail}\n")
    return outcome


def main() -> int:
    """Run the matrix and return the exit code."""
    options = parse_arguments()
    with ThreadPoolExecutor(options.jobs) as pool:
        variants = pool.map(partial(load_fixtures, options), VARIANTS)
        cells = select_cells(options, [fixture for fixtures in variants for fixture in fixtures])
        print(f"{len(cells)} cells for {len({cell.kind for cell in cells})} kinds of files")
        if options.list:
            print(*cells, sep="\n")
            return 0
        # These cells need fresh fixtures. After ten minutes of downtime, brokers do not trust the time,
        # and do not rewrite `last-time` for an hour.
        cells.sort(key=lambda cell: cell.kind != "last-time")
        outcomes = Counter(pool.map(partial(run_cell, options), cells))
    print(", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))
    return int("FAILED" in outcomes)


if __name__ == "__main__":
    sys.exit(main())
