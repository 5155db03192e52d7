"""Messages that the client receives."""

import json
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from ._encoding import Json


@dataclass(frozen=True)
class Decoded:
    """A key or value that the broker decoded with a registered schema."""

    schema_id: int
    json: Json


class Message:
    """A record of a topic."""

    _connection_id: int | None = None
    """The connection of the subscription that delivered the message."""
    _epoch: int | None = None
    """The epoch of the assignment under which a group member got the message."""

    def __init__(self, document: Json) -> None:
        self._document = document
        self.topic: str = document["topic"]
        self.partition: int = document["partition"]
        self.offset: int = document["offset"]
        self.timestamp_ms: int = document["timestamp_ms"]

    @property
    def timestamp(self) -> datetime:
        """The record's timestamp in UTC."""
        return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=self.timestamp_ms)

    @property
    def key(self) -> str | bytes | None:
        """The key as text, or as bytes if it is not text."""
        return _read_field(self._document, "key")

    @property
    def value(self) -> bytes | None:
        """The stored bytes, or None for a null value."""
        value = _read_field(self._document, "value")
        return value.encode() if isinstance(value, str) else value

    @property
    def headers(self) -> dict[str, str | bytes | None]:
        """Header values by name, typed like `key`. If a name is repeated, the last value wins."""
        return {header["key"]: _read_field(header, "value") for header in self._document["headers"]}

    @property
    def decoded_key(self) -> Decoded | None:
        """The key, if `decode=True` decoded it."""
        return self._read_decoded("key")

    @property
    def decoded_value(self) -> Decoded | None:
        """The value, if `decode=True` decoded it."""
        return self._read_decoded("value")

    def text(self) -> str:
        """Decode the value as UTF-8. A null value is empty."""
        return (self.value or b"").decode()

    def json(self) -> Json:
        """Return the decoded value if there is one, and otherwise parse the value as JSON."""
        if decoded := self.decoded_value:
            return decoded.json
        value = _read_field(self._document, "value")
        return None if value is None else json.loads(value)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.topic}/{self.partition}@{self.offset}>"

    def _read_decoded(self, name: str) -> Decoded | None:
        schema_id = self._document.get(f"{name}_schema_id")
        return None if schema_id is None else Decoded(schema_id, self._document.get(f"{name}_json"))


class QueueMessage(Message):
    """A message that a worker has leased from a queue."""

    def __init__(self, document: Json, is_lost: Callable[[], bool] | None = None, queue: str = "") -> None:
        super().__init__(document)
        self.attempt: int = document["attempt"]
        """The number of this delivery, starting at 1."""
        self.last_attempt: bool = document.get("last_attempt", False)
        """Whether one more failure uses up the queue's attempts."""
        self.queue = queue
        """The name of the queue that delivered the message."""
        self._is_lost = is_lost

    @property
    def lease_lost(self) -> bool:
        """Whether the lease or the time limit has ended, so that another worker may have the message."""
        return self._is_lost is not None and self._is_lost()

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle without the worker's state, so that a handler can pass the message to a process pool."""
        return QueueMessage, (self._document, None, self.queue)


def _read_field(document: Json, name: str) -> str | bytes | None:
    encoded = document.get(f"{name}_base64")
    return document.get(name) if encoded is None else b64decode(encoded)
