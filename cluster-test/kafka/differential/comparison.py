"""Compares two transcripts, and applies the list of intended differences."""

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import zip_longest
from pathlib import Path
from typing import Any

from normalizer import KEY_FIELDS
from transcript import FAILURE, Step, Transcript, to_json

ABSENT = "<absent>"
# The path of a difference between the requests. No rule can allow it.
REQUEST_PATH = "<request>"


@dataclass(frozen=True)
class Difference:
    path: str
    kafka: str
    altair: str


@dataclass(frozen=True)
class Rule:
    """An entry of differences.toml, which describes the fields."""

    api: str
    path: str
    kafka: str
    altair: str
    reason: str
    request: str = ""
    sequence: str = ""
    diverges: bool = False
    racy: bool = False

    def allows(self, sequence: str, request: str, difference: Difference) -> bool:
        return bool(
            re.fullmatch(self.api, request.split()[0])
            and re.search(f"(?:^|\\.)(?:{self.path})$", difference.path)
            and re.fullmatch(self.kafka, difference.kafka)
            and re.fullmatch(self.altair, difference.altair)
            and re.search(self.request, request)
            and re.search(self.sequence, sequence)
        )


@dataclass
class Comparison:
    unlisted: list[tuple[int, Difference]] = field(default_factory=list)  # With the index of the step.
    used_rules: set[Rule] = field(default_factory=set)
    compared_steps: int = 0
    skipped_steps: int = 0


def load_rules() -> list[Rule]:
    entries = tomllib.loads(Path(__file__).with_name("differences.toml").read_text())
    return [Rule(**entry) for entry in entries.get("difference", [])]


def index_by_key(items: list[Any]) -> dict[str, Any] | None:
    """Indexes structs by their first key field, or else by position. Returns `None` for other elements."""
    indexed = {}
    for position, item in enumerate(items):
        if not isinstance(item, dict):
            return None
        key = str(next((item[name] for name in KEY_FIELDS if item.get(name) is not None), position))
        while key in indexed:
            key += "'"
        indexed[key] = item
    return indexed


def find_differences(kafka: Any, altair: Any, path: str = "") -> Iterator[Difference]:
    if kafka == altair:
        return
    if isinstance(kafka, dict) and isinstance(altair, dict):
        for name in ["ErrorCode"] if kafka.get("ErrorCode") != altair.get("ErrorCode") else kafka | altair:
            yield from find_differences(
                kafka.get(name, ABSENT), altair.get(name, ABSENT), f"{path}.{name}".lstrip(".")
            )
        return
    if isinstance(kafka, list) and isinstance(altair, list):
        left, right = index_by_key(kafka), index_by_key(altair)
        if left is not None and right is not None:
            orders = [key for key in left if key in right], [key for key in right if key in left]
            yield from find_differences(*orders, f"{path}.<order>")
            for key in left | right:
                yield from find_differences(left.get(key, ABSENT), right.get(key, ABSENT), f"{path}[{key}]")
            return
    yield Difference(
        path, *(value if isinstance(value, str) else to_json(value) for value in (kafka, altair))
    )


def compare(sequence: str, kafka: Transcript, altair: Transcript, rules: list[Rule]) -> Comparison:
    result = Comparison()
    for index, (expected, actual) in enumerate(zip_longest(kafka, altair, fillvalue=Step(ABSENT, None))):
        if expected.request != actual.request or expected.request == FAILURE:
            if not result.unlisted:
                texts = (
                    step.response if step.request == FAILURE else step.request for step in (expected, actual)
                )
                path = FAILURE if FAILURE in (expected.request, actual.request) else REQUEST_PATH
                result.unlisted.append((index, Difference(path, *texts)))
            break
        result.compared_steps += 1
        for difference in find_differences(expected.response, actual.response):
            if matching := {rule for rule in rules if rule.allows(sequence, expected.request, difference)}:
                result.used_rules |= matching
            else:
                result.unlisted.append((index, difference))
        if any(rule.diverges for rule in result.used_rules):
            result.skipped_steps = len(kafka) - index - 1
            break
    return result
