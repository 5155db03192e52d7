"""Decides when calls are sent, and which of them share a request. ADR 28 gives the reasons."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from time import monotonic

from .._broker_pool import BrokerPool, Request
from .._errors import AltairError
from .._responses import RECEIPT
from .._retries import MIN_ATTEMPT_TIME, RetryingCall, new_idempotency_key, timed_out_before_send_error
from .calls import MAX_REQUEST_BYTES, MAX_REQUEST_RECORDS, CallGroup
from .shared_request import Producer, SharedRequest

# A request waits for the response to the previous one, but at most this long for each request in flight.
_PACING = 0.002
# For this long after a rejection, new requests return their rejected calls to the queue.
_OUTAGE = 2.0
# How long a cluster without shared requests gets separate ones before the client asks again.
_UNSUPPORTED = 60.0
_MAX_SEQUENCE = 2**31 - 1


class SendQueue:
    """The queue of one event loop."""

    def __init__(self, pool: BrokerPool, idle_producers: list[Producer]) -> None:
        self._pool, self._idle_producers = pool, idle_producers
        self._loop = asyncio.get_running_loop()
        self._groups: deque[CallGroup] = deque()
        self._tasks: set[asyncio.Task[None]] = set()
        self._in_flight: set[SharedRequest] = set()
        self._latest: SharedRequest | None = None
        """The latest request, until it has a response."""
        self._flush_handle: asyncio.Handle | None = None
        self._paced_until = self._succeeded_at = self._outage_until = self._unsupported_until = 0.0

    def add(self, group: CallGroup, *, is_in_caller: bool = False) -> None:
        """Queue a group. With `is_in_caller`, this runs in the context of the group's first call."""
        group.queued_at = monotonic()
        self._groups.append(group)
        self._schedule_flush(group if is_in_caller else None)

    def on_returned(self, group: CallGroup) -> None:
        now = monotonic()
        if group.has_succeeded:
            self._succeeded_at = now
        if _drop_expired_calls(group, now + group.backoff + MIN_ATTEMPT_TIME):
            self._loop.call_later(group.backoff, self.add, group)

    def on_rejected(self) -> None:
        self._outage_until = monotonic() + _OUTAGE

    def on_refused(self, groups: list[CallGroup], error: AltairError) -> None:
        if error.status not in (400, 413):
            self._unsupported_until = monotonic() + _UNSUPPORTED
        for group in groups:
            self._start_separately(group)

    def _schedule_flush(self, caller: CallGroup | None = None) -> None:
        if monotonic() < self._unsupported_until:
            while self._groups:
                self._start_separately(self._groups.popleft())
        if self._flush_handle or not self._groups:
            return
        if self._latest:
            self._flush_handle = self._loop.call_later(self._paced_until - monotonic(), self._flush, caller)
        else:
            self._flush_handle = self._loop.call_soon(self._flush, caller)

    def _flush(self, caller: CallGroup | None) -> None:
        groups, self._flush_handle = self._take_groups(), None
        if groups:
            request = self._latest = SharedRequest(self._pool, self, self._take_producer(), groups)
            request.inherits_trace = groups == [caller] and len(groups[0].calls) == 1
            request.returns_rejected_calls = monotonic() < self._outage_until
            self._in_flight.add(request)
            self._paced_until = monotonic() + len(self._in_flight) * _PACING
            self._spawn(request.run(partial(self._on_response, request)), partial(self._on_end, request))
        self._schedule_flush()

    def _take_producer(self) -> Producer:
        try:
            return self._idle_producers.pop()  # The loops of other threads share the list.
        except IndexError:
            return Producer()

    def _on_response(self, request: SharedRequest) -> None:
        self._in_flight.discard(request)
        if self._latest is request:
            if self._flush_handle:
                self._flush_handle.cancel()
            self._latest = self._flush_handle = None
            self._schedule_flush()

    def _on_end(self, request: SharedRequest) -> None:
        self._on_response(request)
        request.cancel_calls()
        request.producer.sequence += 1
        if request.producer.is_usable and request.producer.sequence <= _MAX_SEQUENCE:
            self._idle_producers.append(request.producer)

    def _take_groups(self) -> list[CallGroup]:
        """Remove the oldest groups that fit into one request."""
        groups: list[CallGroup] = []
        count = size = 0
        while self._groups:
            group = self._groups[0]
            is_full = count + len(group.calls) > MAX_REQUEST_RECORDS or size + group.size > MAX_REQUEST_BYTES
            if groups and is_full:
                break
            if self._prepare(self._groups.popleft()):
                groups.append(group)
                count, size = count + len(group.calls), size + group.size
        return groups

    def _prepare(self, group: CallGroup) -> bool:
        """Close a group and set the deadlines of its calls. Return False if no call remains."""
        group.is_open = False
        # Time behind writes that succeed does not count against the timeout.
        now, progress = monotonic(), max(0, self._succeeded_at - group.queued_at)
        for call in group.calls:
            if not call.deadline:
                start = max(call.called_at, group.unblocked_at) + progress
                call.deadline = min(now, start) + self._pool.timeout
        return _drop_expired_calls(group, now)

    def _start_separately(self, group: CallGroup) -> None:
        def finish() -> None:
            for call in group.calls:
                if not call.result.done():
                    call.result.cancel()
            group.on_finished(group)

        group.is_open = False
        self._spawn(self._send_separately(group), finish)

    async def _send_separately(self, group: CallGroup) -> None:
        """Write through the operation that every broker version has."""
        for call in group.calls:
            if call.result.done():
                continue
            headers = {"idempotency-key": new_idempotency_key(), **call.headers}
            request = Request("POST", "/messages", b"{%b}" % call.fields, headers, shape=RECEIPT)
            deadline = max(call.deadline, max(call.called_at, group.unblocked_at) + self._pool.timeout)
            sending = self._loop.create_task(RetryingCall(self._pool, request, deadline).run())
            try:
                await asyncio.wait([sending, call.result], return_when=asyncio.FIRST_COMPLETED)
                if sending.done():
                    call.resolve(sending.result())
                    group.has_succeeded, group.unblocked_at = True, monotonic()
            except Exception as error:
                call.reject(error)
            finally:
                sending.cancel()

    def _spawn(self, coroutine: Coroutine[object, object, None], on_end: Callable[[], None]) -> None:
        """Run a task, and then `on_end`, even if the task is cancelled before it starts."""

        def end(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            on_end()

        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(end)


def _drop_expired_calls(group: CallGroup, time: float) -> bool:
    """Keep the calls that can still be sent at a time. Finish the group and return False if none can."""
    for call in group.calls:
        if 0 < call.deadline <= time:
            call.reject(call.last_error or timed_out_before_send_error())
    group.calls = [call for call in group.calls if not call.result.done()]
    if not group.calls:
        group.on_finished(group)
    return bool(group.calls)
