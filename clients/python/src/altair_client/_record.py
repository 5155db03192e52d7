"""Records to produce, and their receipts."""

import json
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal, TypeAlias, TypedDict, Unpack

from ._encoding import (
    Binary,
    Duration,
    Json,
    encode_json,
    format_duration,
    reject_unknown_options,
    to_bytes,
    to_seconds,
)

Acks: TypeAlias = Literal["all", "leader", "none"]


class RecordOptions(TypedDict, total=False):
    key: object
    """Text or bytes, or any JSON value with `key_schema`."""
    headers: Mapping[str, str | Binary | None] | None
    partition: int | None
    timestamp: datetime | None
    delay: Duration | None
    deliver_at: datetime | str | None
    ttl: Duration | None
    schema: str | None
    """The subject whose latest schema the broker encodes the value with."""
    key_schema: str | None
    schema_message: str | None
    """The Protobuf message of the value. Default: the first one in the schema."""
    key_schema_message: str | None


class Record:
    """A record for `produce_batch`. It takes the value and options of `produce`, and copies them."""

    def __init__(self, value: object, **options: Unpack[RecordOptions]) -> None:
        reject_unknown_options(options, RecordOptions.__annotations__)
        document: Json = {}
        for name, option in options.items():
            if option is not None:
                document |= _encode_option(name, option)
        self._json = encode_json(document | _encode_field("value", value))
        key = options.get("key")
        if key is not None:
            key = json.dumps(key, sort_keys=True) if "key_schema" in document else to_bytes(key, "the key")
        is_delayed = "delay" in document or "deliver_at" in document
        self._partition = options.get("partition")
        self._ordering_keys = set() if is_delayed else {key, self._partition} - {None}


@dataclass(frozen=True)
class Receipt:
    """The position of a written record. A delayed record has a `schedule_id` instead."""

    topic: str
    partition: int | None
    offset: int | None
    duplicate: bool
    """True if an earlier attempt had already written the record."""
    schedule_id: str | None
    in_memory: bool
    """True if the broker stores records in memory, and loses them when it exits."""


def parse_receipt(topic: str, document: Json) -> Receipt:
    return Receipt(
        topic,
        document["partition"],
        document["offset"],
        document["duplicate"],
        document.get("schedule_id"),
        document.get("in_memory", False),
    )


def _encode_option(name: str, value: Json) -> dict[str, object]:
    match name:
        case "key":
            return _encode_field(name, value)
        case "headers":
            return {name: [_encode_header(*header) for header in value.items()]}
        case "delay" if not to_seconds(value):
            return {}
        case "delay" | "ttl":
            return {name: format_duration(value)}
        case "timestamp":
            return {"timestamp_ms": round(_to_utc(name, value).timestamp() * 1000)}
        case "deliver_at" if not isinstance(value, str):
            return {name: _to_utc(name, value).isoformat(timespec="milliseconds").replace("+00:00", "Z")}
    return {name: value}


def _encode_header(name: str, value: object) -> dict[str, object]:
    data = None if value is None else to_bytes(value, f"the header {name!r}")
    return {"key": name, **_encode_field("value", data)}


def _encode_field(name: str, value: object) -> dict[str, object]:
    if isinstance(value, bytes | bytearray | memoryview):
        return {f"{name}_base64": b64encode(bytes(value)).decode()}
    return {name: value}


def _to_utc(name: str, time: object) -> datetime:
    if not isinstance(time, datetime) or time.utcoffset() is None:
        raise TypeError(f"{name} must be a datetime with a time zone, such as datetime.now(timezone.utc)")
    return time.astimezone(UTC)
