"""A call of `produce`, and a group of calls that must stay together."""

import asyncio
import secrets
import sys
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from importlib import import_module
from time import monotonic

from .._encoding import Json, encode_json
from .._errors import AltairError
from .._record import Acks, Record
from .._retries import after_unknown_attempt

# The limits of one request, unless it has a single larger record. Proxies commonly accept 1 MiB.
MAX_REQUEST_BYTES = 256 << 10
MAX_REQUEST_RECORDS = 1000


@dataclass
class Producer:
    """Identifies the first request of some calls. It is used again when none of them will be retried."""

    id: str = field(default_factory=lambda: secrets.token_hex(16))
    sequence: int = 0
    call_count: int = 0
    is_usable: bool = True


class ProduceCall:
    # Both are set from the first attempt until the call is released.
    producer: Producer
    group: CallGroup

    def __init__(self, topic: str, record: Record, acks: Acks, idempotency_key: str | None) -> None:
        self.fields = b'"topic":%b,"acks":%b,%b' % (encode_json(topic), encode_json(acks), record._json[1:-1])
        self.headers = _current_trace()
        """What a separate request sends as HTTP headers, and a shared one as fields."""
        self.has_idempotency_key = idempotency_key is not None
        if idempotency_key is not None:
            self.headers["idempotency-key"] = idempotency_key
        self.extra_fields = b""
        for name, value in self.headers.items():
            self.extra_fields += b",%b:%b" % (encode_json(name.replace("-", "_")), encode_json(value))
        self.size = len(self.fields) + len(self.extra_fields)
        self.partition = record._partition
        self.partition_field = b""
        """Names the partition that the broker has chosen for an earlier attempt."""
        self.result: asyncio.Future[Json] = asyncio.get_running_loop().create_future()
        self.called_at = monotonic()
        self.deadline = 0.0
        """Set when the call leaves the queue for the first time."""
        self.context = copy_context()
        """What a token function or a tracer sees when a request is made for this call."""
        self.rejections = 0
        self.has_unknown_attempt = False
        self.last_error: AltairError | None = None

    def resolve(self, receipt: Json) -> None:
        if not self.result.done():
            self.result.set_result(receipt)

    def reject(self, error: BaseException) -> None:
        if not self.result.done():
            self.result.set_exception(_copy(error) if isinstance(error, AltairError) else error)

    def fail(self, error: BaseException) -> None:
        """Reject the call, and allow for its earlier attempts."""
        if self.has_unknown_attempt and isinstance(error, AltairError):
            error = after_unknown_attempt(error)
        self.reject(error)

    def time_out_while_sending(self) -> None:
        """Reject a call whose record is still being sent with those of others."""
        detail = "the call timed out, and the record may or may not have been written"
        reason = self.last_error.message if self.last_error else ""
        self.reject(AltairError({"code": "ALT-3006", "detail": detail, "reason": reason, "retriable": True}))

    def has_context_of(self, other: ProduceCall) -> bool:
        """Compare identities, because the application's values can have any `__eq__`."""
        own, others = (
            {variable: id(value) for variable, value in call.context.items()} for call in (self, other)
        )
        return own == others


class CallGroup:
    """Consecutive calls for one partition. They share a request, in which the broker keeps their order."""

    def __init__(self, first: ProduceCall, on_finished: Callable[[CallGroup], None]) -> None:
        self.calls = [first]
        self.size = first.size
        self.reserved_bytes = 0
        """The group's share of the client's memory limit."""
        self.is_open = True
        self.unblocked_at = 0.0
        """When the writes that the group has waited for last succeeded."""
        self.queued_at = 0.0
        self.sent_count = 0
        """The number of calls that are in a request, or wait for a retry."""
        self.needs_separate_requests = False
        self.has_succeeded = False
        self.on_finished = on_finished

    def try_add(self, call: ProduceCall) -> bool:
        """Return False if the call cannot join. The broker does not order records with idempotency keys."""
        can_join = (
            self.is_open
            and call.partition == self.calls[0].partition
            and not (call.has_idempotency_key or self.calls[0].has_idempotency_key)
            and len(self.calls) < MAX_REQUEST_RECORDS
            and self.size + call.size <= MAX_REQUEST_BYTES
        )
        if can_join:
            self.calls.append(call)
            self.size += call.size
        return can_join


def _copy(error: AltairError) -> AltairError:
    """Give each caller its own exception, because raising one changes its traceback."""
    copy = AltairError(error.args[0])
    copy.retry_after, copy.__cause__ = error.retry_after, error.__cause__
    return copy


def _current_trace() -> dict[str, str]:
    """Return the W3C headers of the active span, if the application uses OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return {}
    headers: dict[str, str] = {}
    import_module("opentelemetry.propagate").inject(headers)
    return {name: value for name, value in headers.items() if name in ("traceparent", "tracestate")}
