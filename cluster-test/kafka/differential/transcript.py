"""The normalized requests and responses of a sequence, and their text format."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Step:
    request: str  # `API vVERSION JSON`, or the label of an observation.
    response: Any


Transcript = list[Step]
# The request of the last step of a sequence that raised an exception.
FAILURE = "Failure"


def to_json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))


def write_recording(path: Path, transcripts: dict[str, Transcript]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w") as file:
        for name, steps in transcripts.items():
            file.write(f"# {name}\n")
            file.writelines(f"> {step.request}\n< {to_json(step.response)}\n" for step in steps)


def read_recording(path: Path) -> dict[str, Transcript]:
    transcripts: dict[str, Transcript] = {}
    lines = iter(path.read_text().splitlines() if path.exists() else [])
    for line in lines:
        if line.startswith("# "):
            steps = transcripts[line[2:]] = []
        else:
            steps.append(Step(line[2:], json.loads(next(lines)[2:])))
    return transcripts
