"""The fields that the client relies on in each response. Without them, a response is not a broker's."""

from dataclasses import dataclass

from ._encoding import Json

type Shape = object
"""A type, a set of field names, a dict of fields, a list of one shape, a tuple of choices, or `Items`."""

PROBLEM = {"code": str, "retriable": bool}
RECEIPT = {"partition": int | None, "offset": int | None, "duplicate": bool}
MESSAGE = frozenset({"topic", "partition", "offset", "timestamp_ms", "headers"})
KEYS = {"keys": [MESSAGE], "next": str | None}
TOPIC = {"name": str, "partitions": object}
TOPICS = {"topics": [{"name": str}]}
BROKERS = {"brokers": [dict]}
QUEUE = {"mode": str, "settings": {"lease_ms": int}}
RECEIVED = {"messages": [MESSAGE | {"lease", "attempt"}]}
SETTLED = {"settled": int, "refused": [{"lease": str, "error": PROBLEM}]}
OFFSETS = {"offsets": [{"topic": str, "partition": int}]}
RESET_PLAN = {"offsets": [{"partition": int, "to": int}]}
COMMITTED = {"offsets": list, "refused": [{"error": PROBLEM}]}
CANCELLED = {"id": str, "cancelled": bool}
_FAILED_RECORDS = {"indexes": [int], "error": PROBLEM, "retry_after_ms": int}


@dataclass(frozen=True)
class Items:
    """A list with exactly `count` items."""

    shape: Shape
    count: int


JOB_ACTION = {"results": Items(({"outcome": str}, {"error": PROBLEM}), 1)}


def batch_results(count: int) -> Shape:
    return {"results": Items((RECEIPT, {"error": PROBLEM | {"definite": bool}}), count)}


def is_result_line(line: Json) -> bool:
    """Check a line of the response to a shared request. `matches` would be slow for the receipts."""
    try:
        return (
            all(
                type(each["index"]) is int and each["receipt"].keys() >= RECEIPT.keys()
                for each in line["written"]
            )
            and all(matches(each, _FAILED_RECORDS) for each in line["failed"])
            and all(type(index) is int for index in line["deferred"])
        )
    except AttributeError, KeyError, TypeError:
        return False


def matches(document: Json, shape: Json) -> bool:
    match shape:
        case frozenset():
            return isinstance(document, dict) and document.keys() >= shape
        case dict():
            return isinstance(document, dict) and all(
                name in document and matches(document[name], field) for name, field in shape.items()
            )
        case list():
            return isinstance(document, list) and all(matches(item, shape[0]) for item in document)
        case tuple():
            return any(matches(document, alternative) for alternative in shape)
        case Items():
            return matches(document, [shape.shape]) and len(document) == shape.count
    return isinstance(document, shape)
