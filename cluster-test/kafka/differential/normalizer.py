"""Replaces the values that legitimately vary between brokers and between runs."""

import json
import zlib
from collections.abc import Collection
from typing import Any
from uuid import UUID

from harness.kafka.definitions import Field, Message
from harness.kafka.records import read_records

# These fields identify an element of an array.
KEY_FIELDS = (
    *("Name", "Topic", "TopicName", "ResourceName", "GroupId", "TransactionalId", "User", "Offset", "Key"),
    *("Partition", "PartitionIndex", "PartitionId", "Index", "FirstOffset", "MemberId", "TopicId"),
)
# Generated IDs are numbered in order of their first appearance, as are all UUIDs.
ID_KINDS = {"MemberId": "member", "Leader": "member", "ProducerId": "producer", "SessionId": "session"}
ID_KINDS |= {"V3AndBelowProducerId": "producer", "ProducerIdFilters": "producer"}
# For these fields, only the presence of a value is compared.
VARYING_FIELDS = {
    *("Port", "ClientHost", "ClusterId", "LogAppendTimeMs", "TransactionStartTimeMs"),
    *("LastTimestamp", "LastFetchTimestamp", "LastCaughtUpTimestamp", "FinalizedFeaturesEpoch"),
}
UNSET = (None, "", -1)
MAX_TEXT_LENGTH = 80


def select_version(fields: tuple[Field, ...], message: Message, version: int) -> Message:
    """Returns the part of a request that `version` transmits, with record batches reduced to their size."""
    selected = {}
    for field in fields:
        if field.name in message and version in field.versions:
            value = message[field.name]
            if value and field.type == "records":
                value = f"{len(value)} bytes"
            elif value and field.fields and field.is_array:
                value = [select_version(field.fields, item, version) for item in value]
            selected[field.name] = value
    return selected


def reduce_response(value: Any, ignore: Collection[str], keep: Collection[str]) -> Any:
    """Drops error messages, throttle times, and the fields that an error code makes meaningless."""
    if isinstance(value, list | tuple):
        return type(value)(reduce_response(item, ignore, keep) for item in value)
    if not isinstance(value, dict):
        return value
    failed = value.get("ErrorCode", "NONE") != "NONE"
    reduced = {}
    for name, item in value.items():
        meaningless = failed and name != "ErrorCode" and name not in KEY_FIELDS
        if name in keep or not (
            meaningless or name in ignore or str(name).endswith(("ErrorMessage", "ThrottleTimeMs"))
        ):
            is_batch = name == "Records" and isinstance(item, bytes | None)
            reduced[name] = reduce_response(read_records(item) if is_batch else item, ignore, keep)
    return reduced


class Normalizer:
    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.aliases: dict[str, dict[Any, str]] = {}

    def normalize(self, value: Any, *, ordered: bool, name: str = "", register: bool = True) -> Any:
        """Returns `value` as JSON data. Lists, but not tuples, are sorted unless `ordered` is set."""
        if isinstance(value, dict):
            if value.get("Host") and "Port" in value:
                value = value | {"Host": "<set>"}
            return {
                str(self._normalize_scalar(key, "", register)): self.normalize(
                    item, ordered=ordered, name=key, register=register
                )
                for key, item in value.items()
            }
        if isinstance(value, set) or (isinstance(value, list) and not ordered and name != "Records"):
            value = sorted(value, key=self._sort_key)
        if isinstance(value, list | tuple):
            return [self.normalize(item, ordered=ordered, name=name, register=register) for item in value]
        return self._normalize_scalar(value, name, register)

    def _sort_key(self, value: Any) -> str:
        item = self.normalize(value, ordered=False, register=False)
        return json.dumps([[item.get(key) for key in KEY_FIELDS] if isinstance(item, dict) else [], item])

    def _normalize_scalar(self, value: Any, name: str, register: bool) -> Any:
        if value in UNSET or (name == "SessionId" and value == 0):
            return value
        if name in VARYING_FIELDS:
            return "<set>"
        if isinstance(value, UUID):
            return self._alias("uuid", value, register) if value.int else "<zero>"
        if name in ID_KINDS:
            return self._alias(ID_KINDS[name], value, register)
        if isinstance(value, bytes):
            value = repr(value)[2:-1]
        if isinstance(value, str):
            text = self.aliases.get("member", {}).get(value, value).replace(self.prefix, "~")
            if len(text) > MAX_TEXT_LENGTH:
                return f"{text[:24]}<length {len(text)}, CRC {zlib.crc32(text.encode()):x}>"
            return text
        return value

    def _alias(self, kind: str, value: Any, register: bool) -> str:
        known = self.aliases.setdefault(kind, {})
        if register:
            known.setdefault(value, f"<{kind} {len(known) + 1}>")
        return known.get(value, f"<{kind}>")
