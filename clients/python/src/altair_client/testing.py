"""Runs a queue handler in a test, without a broker."""

import inspect
import json
import time
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TypedDict, Unpack

from ._encoding import Binary, Json, check_integer, encode_json, reject_unknown_options
from ._message import QueueMessage
from ._record import Record
from ._worker.outcome import InvalidHandlerError, Outcome, check_handler, classify_exception, classify_result

__all__ = ["MessageOptions", "Outcome", "run_handler", "run_handler_async"]


class MessageOptions(TypedDict, total=False):
    """The properties of the message. `queue` and `topic` default to "test", and `attempt` to 1."""

    key: str | Binary | None
    headers: Mapping[str, str | Binary | None] | None
    queue: str
    topic: str
    attempt: int
    last_attempt: bool
    lease_lost: bool


def run_handler(
    handler: Callable[[QueueMessage], object], value: object, **options: Unpack[MessageOptions]
) -> Outcome:
    """Call a handler as `Client.work` does, with a value that is encoded as by `produce`."""
    check_handler(handler)
    message = _build_message(value, options)
    try:
        return classify_result(handler(message))
    except InvalidHandlerError as error:
        raise TypeError(f"{error}, or run_handler_async in a test") from None
    except (Exception, SystemExit) as error:
        return classify_exception(error)


async def run_handler_async(
    handler: Callable[[QueueMessage], Awaitable[object]], value: object, **options: Unpack[MessageOptions]
) -> Outcome:
    """Await a handler as `AsyncClient.work` does, with a value that is encoded as by `produce`."""
    check_handler(handler)
    message = _build_message(value, options)
    try:
        result = handler(message)
        return classify_result(await result if inspect.isawaitable(result) else result)
    except InvalidHandlerError:
        raise
    except (Exception, SystemExit) as error:
        return classify_exception(error)


def _build_message(value: object, options: MessageOptions) -> QueueMessage:
    reject_unknown_options(options, MessageOptions.__annotations__)
    document = json.loads(Record(value, key=options.get("key"), headers=options.get("headers"))._json)
    if not isinstance(document.get("value"), str | None):
        document["value"] = encode_json(value).decode()
    _decode_text(document, "key")
    for header in document.setdefault("headers", []):
        _decode_text(header, "value")
    document |= {
        "topic": options.get("topic", "test"),
        "partition": 0,
        "offset": 0,
        "timestamp_ms": int(time.time() * 1000),
        "attempt": check_integer("attempt", options.get("attempt", 1), 1),
        "last_attempt": options.get("last_attempt", False),
    }
    return QueueMessage(document, lambda: options.get("lease_lost", False), options.get("queue", "test"))


def _decode_text(document: Json, name: str) -> None:
    """Deliver bytes as text where the broker does."""
    with suppress(KeyError, UnicodeDecodeError):
        document[name] = b64decode(document[f"{name}_base64"]).decode()
        del document[f"{name}_base64"]
