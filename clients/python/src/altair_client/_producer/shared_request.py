"""One request that several calls share. docs/http.md describes the protocol."""

import asyncio
from time import monotonic
from typing import Protocol

from .._broker_pool import BrokerPool, Request
from .._encoding import Json
from .._errors import AltairError
from .._responses import is_result_line
from .._retries import MIN_ATTEMPT_TIME, RetryingCall
from .calls import ProduceCall, Producer

_PATH = "/messages/independent"
_PROBE_BODY = b'{"producer_id":"probe","sequence":0,"messages":[null]}'
_MAX_UNPROBED_BYTES = 16 << 10
_SEQUENCE_REUSED = "ALT-3011"
_JSON_BOOLEANS = (b"false", b"true")


class RequestOwner(Protocol):
    """Gets each call back exactly once."""

    def release(self, call: ProduceCall, *, is_written: bool = False) -> None:
        """Take back a call that has ended, or can be sent as a new one."""

    def retry_later(self, calls: list[ProduceCall], error: AltairError) -> None: ...
    def fall_back_to_separate_requests(self, calls: list[ProduceCall], error: AltairError) -> None: ...


class _AbandonedError(Exception):
    """No call waits for the request."""


class SharedRequest:
    """A request that is repeated until the broker has responded to each call."""

    def __init__(self, pool: BrokerPool, owner: RequestOwner, calls: list[ProduceCall]) -> None:
        self._pool, self._owner = pool, owner
        self._awaited = dict(enumerate(calls))
        """By their index in the current attempt, the calls that have no result yet."""
        self._inherits_trace = len(calls) == 1
        """The request runs in the context of its first call, whose trace must not extend to others."""
        self._has_failures = False

    async def run(self) -> None:
        deadline = max(call.deadline for call in self._awaited.values())
        timers = [
            asyncio.get_running_loop().call_later(call.deadline - monotonic(), call.time_out_while_sending)
            for call in self._awaited.values()
            if call.deadline + MIN_ATTEMPT_TIME < deadline
        ]
        try:
            if not self._pool.has_shared_requests:
                await self._probe_if_large(deadline)
            await RetryingCall(
                self._pool, Request("POST", _PATH, is_idempotent=True, stream=self), deadline
            ).run()
        except Exception as error:
            remaining = self._take(list(self._awaited))
            if isinstance(error, AltairError) and _can_send_separately(remaining, error):
                self._owner.fall_back_to_separate_requests(remaining, error)
            else:
                self._fail(remaining, error)
        finally:
            for timer in timers:
                timer.cancel()

    async def _probe_if_large(self, deadline: float) -> None:
        """Ask first, because an older broker can reset the connection of a large, unknown request."""
        if sum(call.size for call in self._awaited.values()) > _MAX_UNPROBED_BYTES:
            probe = Request("POST", _PATH, _PROBE_BODY, shape={"failed": list}, is_idempotent=True)
            await RetryingCall(self._pool, probe, deadline).run()

    def cancel_calls(self) -> None:
        """End the calls that remain if the request's task was cancelled."""
        for call in self._take(list(self._awaited)):
            call.result.cancel()
            self._owner.release(call)

    def next_body(self) -> bytes:
        """Keep an abandoned call, or the broker would not recognize its batch."""
        calls = list(self._awaited.values())
        if all(call.result.done() for call in calls):
            raise _AbandonedError
        self._awaited, common = dict(enumerate(calls)), calls[-1].producer
        records = [
            (b"" if call.producer is common else _encode_producer(call.producer))
            + call.fields
            + call.extra_fields
            + call.partition_field
            for call in calls
        ]
        return b'{%b"retry":%b,"inherit_trace":%b,"messages":[{%b}]}' % (
            _encode_producer(common),
            _JSON_BOOLEANS[any(call.has_unknown_attempt for call in calls)],
            _JSON_BOOLEANS[self._inherits_trace],
            b"},{".join(records),
        )

    def on_line(self, line: Json) -> None:
        if not is_result_line(line):
            return
        self._pool.has_shared_requests = True
        for written in line["written"]:
            if call := self._awaited.pop(written["index"], None):
                call.resolve(written["receipt"])
                self._owner.release(call, is_written=True)
        for failed in line["failed"]:
            error = AltairError(failed["error"])
            error.retry_after = failed["retry_after_ms"] / 1000
            if calls := self._take(failed["indexes"]):
                for call in calls:
                    if call.partition is None and "partition" in failed:
                        call.partition_field = b',"partition":%d' % failed["partition"]
                self._apply_failure(calls, error)
        for call in self._take(line["deferred"]):
            # Waiting behind records that succeed does not count against the timeout.
            call.has_unknown_attempt, call.deadline, call.called_at = False, 0, monotonic()
            self._owner.release(call)

    def is_complete(self) -> bool:
        return not self._awaited

    def on_failed_attempt(self, error: AltairError) -> None:
        _record_failure(list(self._awaited.values()), error)

    def _take(self, indexes: list[int]) -> list[ProduceCall]:
        return [call for index in indexes if (call := self._awaited.pop(index, None))]

    def _apply_failure(self, calls: list[ProduceCall], error: AltairError) -> None:
        self._pool.metrics.request_errors += not self._has_failures
        self._has_failures = True
        _record_failure(calls, error)
        if error.retriable:
            self._owner.retry_later(calls, error)
            return
        for call in calls:
            # Either an earlier attempt has formed another batch, or a copy of this process has the same ID.
            if error.code == _SEQUENCE_REUSED and not call.has_idempotency_key:
                call.has_unknown_attempt, call.producer.is_usable = True, False
        self._fail(calls, error)

    def _fail(self, calls: list[ProduceCall], error: Exception) -> None:
        for call in calls:
            call.fail(error)
            self._owner.release(call)


def _encode_producer(producer: Producer) -> bytes:
    return b'"producer_id":"%b","sequence":%d,' % (producer.id.encode(), producer.sequence)


def _can_send_separately(calls: list[ProduceCall], error: AltairError) -> bool:
    """Return whether separate requests may succeed, and cannot write a record twice."""
    # No attempt can have succeeded in a cluster that lacks the operation.
    if error.code and error.status in (404, 405, 501):
        return True
    return error.status in (400, 403, 404, 405, 413) and not any(call.has_unknown_attempt for call in calls)


def _record_failure(calls: list[ProduceCall], error: AltairError) -> None:
    for call in calls:
        call.last_error = error
        call.has_unknown_attempt |= not error.definite
