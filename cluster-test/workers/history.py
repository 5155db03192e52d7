"""Parses the output of drivers, and checks it for lost and reordered jobs."""

import re
from collections.abc import Sequence
from typing import NamedTuple


class Event(NamedTuple):
    """A handler's `start`, `end` or `lost` line, or the `killed` line that the suite adds."""

    kind: str
    job: int
    attempt: int


def parse(output: str) -> list[Event]:
    """Return the events in the complete lines of the output."""
    lines = re.findall(r"^(start|end|lost|killed) (\d+) (\d+)\n", output, re.MULTILINE)
    return [Event(kind, int(job), int(attempt)) for kind, job, attempt in lines]


def find_violation(keys: Sequence[str | None], events: Sequence[Event]) -> str | None:
    """Check the history of a drained queue that had one worker at a time. `keys` has the key of each job.

    A key can go back to an earlier job, because delivery is at-least-once. It must then repeat later jobs.
    """
    chains = [job if key is None else key for job, key in enumerate(keys)]
    predecessors: list[int] = []
    final: dict[str | int, int] = {}
    for job, chain in enumerate(chains):
        predecessors.append(final.get(chain, -1))
        final[chain] = job

    active: dict[str | int, int] = {}
    finished: dict[str | int, int] = {}
    for kind, job, _ in events:
        chain = chains[job]
        if kind == "killed":
            active.clear()
        elif kind == "end":
            active.pop(chain, None)
            finished[chain] = job
        elif kind == "start" and keys[job] is not None:
            if chain in active:
                return f"job {job} started while job {active[chain]} with the same key was running"
            if finished.get(chain, -1) < predecessors[job]:
                return f"job {job} overtook job {predecessors[job]}"
            active[chain] = job
    return next((f"job {job} is lost" for chain, job in final.items() if finished.get(chain) != job), None)
