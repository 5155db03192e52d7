"""Validates arguments and converts them to the formats of the REST API."""

import json
import math
import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any, TypeAlias
from urllib.parse import quote

Json: TypeAlias = Any
Binary: TypeAlias = bytes | bytearray | memoryview
Duration: TypeAlias = float | timedelta | str
"""Seconds, a timedelta, or text such as "10m" or "1h 30m"."""

_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
_UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION_PART = r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d) ?"


def to_seconds(duration: Duration) -> float:
    if isinstance(duration, str):
        if not re.fullmatch(f"(?:{_DURATION_PART})+", duration):
            raise ValueError(f'{duration!r} is not a duration such as "500ms", "30s", "10m", "2h" or "7d"')
        duration = sum(float(n) * _UNIT_SECONDS[unit] for n, unit in re.findall(_DURATION_PART, duration))
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 <= seconds <= timedelta.max.total_seconds():
        raise ValueError(f"a duration must be finite and not negative, got {duration!r}")
    return seconds


def format_duration(duration: Duration) -> str:
    """Round up to milliseconds, because the broker takes a TTL of 0 to mean no TTL."""
    return f"{math.ceil(round(to_seconds(duration) * 1000, 4))}ms"


def describe_duration(seconds: float) -> str:
    """Use the largest unit that needs no fraction, as in "5m" or "90s"."""
    milliseconds = max(1, round(seconds * 1000))
    sizes = {unit: round(size * 1000) for unit, size in reversed(_UNIT_SECONDS.items())}
    return next(f"{milliseconds // size}{unit}" for unit, size in sizes.items() if milliseconds % size == 0)


def encode_json(document: object) -> bytes:
    return _ENCODER.encode(document).encode()


def to_bytes(data: object, description: str) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{description} must be str or bytes, got {type(data).__name__}")


def path_segment(name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"a name must be a str, got {type(name).__name__}")
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a valid name")
    return quote(name, safe="")


def check_integer(name: str, value: int, minimum: int = 0, maximum: int = 2**63 - 1) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{name} must be an integer, got {value!r}")
    if not minimum <= value <= maximum:
        raise ValueError(f"{name} must be between {minimum} and {maximum}, got {value}")
    return value


def reject_unknown_options(options: Mapping[str, object], known: Iterable[str]) -> None:
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}; expected one of {', '.join(known)}")
