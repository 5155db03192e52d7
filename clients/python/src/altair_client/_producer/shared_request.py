"""One request that several calls share, with its retries. docs/http.md describes the protocol."""

import asyncio
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Protocol

from .._broker_pool import BrokerPool, Request
from .._encoding import Json
from .._errors import AltairError
from .._responses import is_result_line
from .._retries import MIN_ATTEMPT_TIME, RetryingCall, after_unknown_attempt, backoff
from .calls import CallGroup, ProduceCall

# After this many rejections, which take about 3 s, the broker may be at fault rather than the partition.
_REJECTIONS_PER_BROKER = 8
_SEQUENCE_REUSED = "ALT-3011"
_JSON_BOOLEANS = (b"false", b"true")


@dataclass
class Producer:
    id: str = field(default_factory=lambda: secrets.token_hex(16))
    sequence: int = 0
    is_usable: bool = True


class RequestOwner(Protocol):
    def on_returned(self, group: CallGroup) -> None:
        """Take back a group whose calls have all left the request."""

    def on_rejected(self) -> None:
        """Note that the broker has rejected a call for now."""

    def on_refused(self, groups: list[CallGroup], error: AltairError) -> None:
        """Take back groups that need separate requests."""


class _AbandonedError(Exception):
    """No call waits for the request."""


class SharedRequest:
    def __init__(
        self, pool: BrokerPool, owner: RequestOwner, producer: Producer, groups: list[CallGroup]
    ) -> None:
        self._pool, self._owner, self.producer = pool, owner, producer
        self.inherits_trace = False
        self.returns_rejected_calls = False
        self._pending = {call: group for group in groups for call in group.calls}
        """The calls that the next attempt would send, in order."""
        self._awaited: dict[int, ProduceCall] = {}
        """By their index in the current attempt, the calls that have no result yet."""
        self._deadline = max(call.deadline for call in self._pending)
        self._backoff = 0.0
        self._has_failures = False
        for group in groups:
            group.sent_count, group.backoff = len(group.calls), 0

    async def run(self, on_response: Callable[[], None]) -> None:
        """Return every group to the owner. Call `on_response` when the first response ends or cannot."""
        timers = [
            asyncio.get_running_loop().call_later(call.deadline - monotonic(), _time_out, call)
            for call in self._pending
            if call.deadline + MIN_ATTEMPT_TIME < self._deadline
        ]
        try:
            await self._send_until_deadline(on_response)
        except Exception as error:
            if isinstance(error, AltairError) and self._can_send_separately(error):
                self._owner.on_refused(list(dict.fromkeys(self._pending.values())), error)
                self._pending.clear()
            for call in list(self._pending):
                self._fail(call, error)
        finally:
            for timer in timers:
                timer.cancel()

    def cancel_calls(self) -> None:
        """End the calls that remain if the request's task was cancelled."""
        for call in list(self._pending):
            call.result.cancel()
            self._remove(call)

    async def _send_until_deadline(self, on_response: Callable[[], None]) -> None:
        request = Request("POST", "/messages/independent", stream=self)
        try:
            await RetryingCall(self._pool, request, self._deadline).run()
        finally:
            on_response()
        while self._pending and monotonic() + self._backoff < self._deadline - MIN_ATTEMPT_TIME:
            await asyncio.sleep(self._backoff)
            self._pool.metrics.retries += 1
            await RetryingCall(self._pool, request, self._deadline).run()
        for call in list(self._pending):
            assert call.last_error
            self._fail(call, call.last_error)

    def next_body(self) -> bytes:
        """Keep an abandoned call that may be stored, or the broker would not recognize its batch."""
        for call in [call for call in self._pending if call.result.done() and not call.has_unknown_attempt]:
            self._remove(call)
        if all(call.result.done() for call in self._pending):
            raise _AbandonedError
        self._awaited, self._backoff, self._has_failures = dict(enumerate(self._pending)), 0, False
        return b'{"producer_id":"%b","sequence":%d,"retry":%b,"inherit_trace":%b,"messages":[{%b}]}' % (
            self.producer.id.encode(),
            self.producer.sequence,
            _JSON_BOOLEANS[any(call.has_unknown_attempt for call in self._pending)],
            _JSON_BOOLEANS[self.inherits_trace],
            b"},{".join([call.fields + call.extra_fields for call in self._pending]),
        )

    def on_line(self, line: Json) -> None:
        if not is_result_line(line):
            return
        for written in line["written"]:
            if call := self._awaited.pop(written["index"], None):
                call.resolve(written["receipt"])
                self._pending[call].has_succeeded = True
                self._remove(call)
        for failed in line["failed"]:
            error = AltairError(failed["error"])
            error.retry_after = failed["retry_after_ms"] / 1000
            self._apply_failure(self._take_awaited(failed["indexes"]), error)
        for call in self._take_awaited(line["deferred"]):
            # Waiting behind records that succeed does not count against the timeout.
            call.has_unknown_attempt, call.deadline, call.called_at = False, 0, monotonic()
            self._remove(call)

    def is_complete(self) -> bool:
        return not self._awaited

    def on_failed_attempt(self, error: AltairError) -> None:
        for call in self._awaited.values():
            _record_failure(call, error)

    def _take_awaited(self, indexes: list[int]) -> list[ProduceCall]:
        return [call for index in indexes if (call := self._awaited.pop(index, None))]

    def _apply_failure(self, calls: list[ProduceCall], error: AltairError) -> None:
        self._pool.metrics.request_errors += not self._has_failures
        self._has_failures = True
        if not error.retriable:
            for call in calls:
                # A copy of this process, such as a restored snapshot, may use the same producer ID.
                self.producer.is_usable &= error.code != _SEQUENCE_REUSED or call.has_idempotency_key
                self._fail(call, error)
            return
        self._owner.on_rejected()
        for group in {self._pending[call] for call in calls}:
            group.backoff = max(error.retry_after, backoff(group.rejections))
            group.rejections += 1
            self._backoff = max(self._backoff, group.backoff)
            if group.rejections == _REJECTIONS_PER_BROKER and error.status >= 500:
                self._pool.try_another_broker()
        for call in calls:
            _record_failure(call, error)
            if self.returns_rejected_calls and not call.has_unknown_attempt:
                self._remove(call)

    def _fail(self, call: ProduceCall, error: Exception) -> None:
        if call.has_unknown_attempt and isinstance(error, AltairError):
            error = after_unknown_attempt(error)
        call.reject(error)
        self._remove(call)

    def _remove(self, call: ProduceCall) -> None:
        group = self._pending.pop(call)
        group.sent_count -= 1
        if not group.sent_count:
            self._owner.on_returned(group)

    def _can_send_separately(self, error: AltairError) -> bool:
        """Return whether separate requests may succeed, and cannot write a record twice."""
        # No attempt can have succeeded in a cluster that lacks the operation.
        if error.code and error.status in (404, 405, 501):
            return True
        is_refusal = error.status in (400, 403, 404, 405, 413)
        return is_refusal and not any(call.has_unknown_attempt for call in self._pending)


def _record_failure(call: ProduceCall, error: AltairError) -> None:
    call.last_error = error
    call.has_unknown_attempt |= not error.definite


def _time_out(call: ProduceCall) -> None:
    detail = "the call timed out, and the record may or may not have been written"
    reason = call.last_error.message if call.last_error else ""
    call.reject(AltairError({"code": "ALT-3006", "detail": detail, "reason": reason, "retriable": True}))
