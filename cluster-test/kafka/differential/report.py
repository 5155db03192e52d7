"""Prints each kind of unlisted difference once, with its shortest example."""

import re
from collections import defaultdict
from dataclasses import dataclass

from comparison import REQUEST_PATH, Comparison, Difference
from transcript import FAILURE, Transcript, to_json

MAX_LINE_LENGTH = 700


@dataclass(frozen=True)
class SequenceResult:
    name: str
    kafka: Transcript
    comparison: Comparison


def print_differences(results: list[SequenceResult], context: int, *, first_only: bool) -> None:
    kinds: dict[str, list[tuple[int, Difference, SequenceResult]]] = defaultdict(list)
    for result in results:
        for index, difference in result.comparison.unlisted:
            if first_only and index > result.comparison.unlisted[0][0]:
                break
            api = result.kafka[index].request.split()[0] if index < len(result.kafka) else "End"
            codes = (
                f" {difference.kafka} / {difference.altair}" if difference.path.endswith("ErrorCode") else ""
            )
            path = re.sub(r"\[([-~<\d][^]]*)?]", "[]", difference.path)
            kinds[f"{api} {path}{codes}"].append((index, difference, result))
    for kind, examples in sorted(kinds.items()):
        index, difference, result = min(examples, key=lambda example: example[0])
        print(f"\n== {kind}: {len(examples)} times, such as step {index} of {result.name}")
        for step in result.kafka[max(0, index - context) : index]:
            print(f"   > {step.request[:MAX_LINE_LENGTH]}\n   < {to_json(step.response)[:MAX_LINE_LENGTH]}")
        if difference.path == REQUEST_PATH:
            print("   The requests differ: the recording is stale, or the sequence is not deterministic.")
        elif difference.path != FAILURE:
            print(f"   > {result.kafka[index].request[:MAX_LINE_LENGTH]}\n   {difference.path}")
        limit = None if difference.path == FAILURE else MAX_LINE_LENGTH
        print(f"     Kafka:  {difference.kafka[:limit]}\n     Altair: {difference.altair[:limit]}")
