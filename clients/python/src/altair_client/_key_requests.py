"""Builds the requests for a topic with a key index."""

from base64 import urlsafe_b64encode
from typing import TypeAlias, TypedDict
from urllib.parse import urlencode

from . import _responses
from ._broker_pool import Request
from ._encoding import (
    Binary,
    Duration,
    check_integer,
    encode_json,
    format_duration,
    path_segment,
    reject_unknown_options,
    to_bytes,
)

Key: TypeAlias = str | Binary


class GetOptions(TypedDict, total=False):
    min_offset: int | None
    """Waits until this offset of the key's partition is visible."""
    partition: int | None
    decode: bool


class DeleteOptions(TypedDict, total=False):
    if_offset: int
    """The key's current record must have this offset."""
    if_exists: bool


class PutOptions(DeleteOptions, total=False):
    if_absent: bool
    ttl: Duration | None


def build_get(topic: str, key: Key, options: GetOptions) -> Request:
    reject_unknown_options(options, GetOptions.__annotations__)
    return Request("GET", _key_path(topic, key) + _query(**options), shape=_responses.MESSAGE)


def build_list(topic: str, prefix: Key, page_size: int, decode: bool, after: str | None) -> Request:
    query = _query(prefix=_encode_key(prefix) or None, limit=page_size, decode=decode, after=after)
    return Request("GET", f"/topics/{path_segment(topic)}/keys{query}", shape=_responses.KEYS)


def build_write(topic: str, key: Key, value: object, options: PutOptions) -> Request:
    reject_unknown_options(options, (DeleteOptions if value is None else PutOptions).__annotations__)
    path, headers = _key_path(topic, key) + _query(), {"content-type": "application/octet-stream"}
    if ("if_offset" in options) + bool(options.get("if_exists")) + bool(options.get("if_absent")) > 1:
        raise ValueError("specify only one of if_offset, if_exists and if_absent")
    if options.get("if_exists"):
        headers["if-match"] = "*"
    # if_offset=None is an error, so that a missing offset cannot make the write unconditional.
    if "if_offset" in options:
        headers["if-match"] = f'"{check_integer("if_offset", options["if_offset"])}"'
    if options.get("if_absent"):
        headers["if-none-match"] = "*"
    if (ttl := options.get("ttl")) is not None:
        headers["altair-ttl"] = format_duration(ttl)
    if value is None:
        return Request("DELETE", path, None, headers, shape=_responses.RECEIPT)
    is_raw = isinstance(value, str | bytes | bytearray | memoryview)
    body = to_bytes(value, "the value") if is_raw else encode_json(value)
    return Request("PUT", path, body, headers, shape=_responses.RECEIPT)


def _key_path(topic: str, key: Key) -> str:
    if not (segment := _encode_key(key)):
        raise ValueError("the key must not be empty")
    return f"/topics/{path_segment(topic)}/keys/{segment}"


def _encode_key(key: Key) -> str:
    """Use base64url for text too, because URL parsers normalize `.` and `..`."""
    return urlsafe_b64encode(to_bytes(key, "the key")).decode().rstrip("=")


def _query(decode: bool = False, **parameters: object) -> str:
    parameters |= {"key_encoding": "base64url", "decode": "true" if decode else None}
    return "?" + urlencode({name: value for name, value in parameters.items() if value is not None})
