"""Decides when calls are sent, and which of them share a request. ADR 28 gives the reasons."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from time import monotonic

from .._broker_pool import BrokerPool
from .._errors import AltairError
from .._retries import MIN_ATTEMPT_TIME, backoff, timed_out_before_send_error
from .calls import MAX_REQUEST_BYTES, MAX_REQUEST_RECORDS, CallGroup, ProduceCall, Producer
from .separate_requests import send_separately
from .shared_request import SharedRequest

# A request waits for the response to the previous one, but at most this long for each request in flight.
_PACING = 0.002
# How long a cluster without shared requests gets separate ones before the client asks again.
_UNSUPPORTED = 60.0
# After this many rejections, which take about 3 s, the broker may be at fault rather than the partition.
_REJECTIONS_PER_BROKER = 8
_MAX_SEQUENCE = 30_000


@dataclass
class ProcessState:
    """What all queues of a client share, also across threads."""

    idle_producers: list[Producer] = field(default_factory=list)
    unsupported_until: float = 0
    tasks: set[object] = field(default_factory=set)

    def take_producer(self) -> Producer:
        try:
            return self.idle_producers.pop()
        except IndexError:
            return Producer()

    def spawn[T](
        self, call: ProduceCall, work: Coroutine[object, object, T], on_end: Callable[[asyncio.Task[T]], None]
    ) -> None:
        """Run a task in the context of a call, and then `on_end`, even if the task is cancelled at once."""

        def end(task: asyncio.Task[T]) -> None:
            self.tasks.discard(task)
            on_end(task)

        task = call.context.run(asyncio.create_task, work)
        self.tasks.add(task)
        task.add_done_callback(end)


@dataclass
class _RetriedBatch:
    """Calls that have failed together."""

    calls: list[ProduceCall]
    size: int
    error: AltairError


class SendQueue:
    """The queue of one event loop and token."""

    def __init__(self, pool: BrokerPool, process: ProcessState) -> None:
        self._pool, self._process = pool, process
        self._loop = asyncio.get_running_loop()
        self._items: deque[CallGroup | _RetriedBatch] = deque()
        self._in_flight = 0
        self._latest: SharedRequest | None = None
        """The latest request, until it has ended."""
        self._flush_handle: asyncio.Handle | None = None
        self._paced_until = self._succeeded_at = 0.0

    def add(self, group: CallGroup) -> None:
        group.queued_at = monotonic()
        if group.needs_separate_requests or group.queued_at < self._process.unsupported_until:
            group.is_open = False
            self._process.spawn(group.calls[0], send_separately(self._pool, group), lambda _: _finish(group))
        else:
            self._push(group)

    def release(self, call: ProduceCall, *, is_written: bool = False) -> None:
        producer, group = call.producer, call.group
        del call.producer, call.group
        call.partition_field = b""
        producer.call_count -= 1
        if not producer.call_count and producer.is_usable and producer.sequence < _MAX_SEQUENCE:
            self._process.idle_producers.append(Producer(producer.id, producer.sequence + 1))
        if is_written:
            group.has_succeeded, self._succeeded_at = True, monotonic()
        group.sent_count -= 1
        if not group.sent_count and _drop_ended_calls(group):
            self.add(group)

    def retry_later(self, calls: list[ProduceCall], error: AltairError) -> None:
        delay = max(error.retry_after, backoff(calls[0].rejections))
        for call in calls:
            call.rejections += 1
        if calls[0].rejections == _REJECTIONS_PER_BROKER and error.status >= 500:
            self._pool.try_another_broker()
        batch = _RetriedBatch(calls, sum(call.size for call in calls), error)
        if self._prepare_retry(batch, monotonic() + delay):
            self._loop.call_later(delay, self._push, batch)

    def fall_back_to_separate_requests(self, calls: list[ProduceCall], error: AltairError) -> None:
        if error.status not in (400, 413):
            self._process.unsupported_until = monotonic() + _UNSUPPORTED
        for call in calls:
            call.group.needs_separate_requests = True
            self.release(call)

    def _push(self, item: CallGroup | _RetriedBatch) -> None:
        self._items.append(item)
        self._schedule_flush()

    def _schedule_flush(self) -> None:
        if self._flush_handle or not self._items:
            return
        if self._latest:
            self._flush_handle = self._loop.call_later(self._paced_until - monotonic(), self._flush)
        else:
            self._flush_handle = self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        calls, self._flush_handle = self._take_calls(), None
        if calls:
            request = self._latest = SharedRequest(self._pool, self, calls)
            self._in_flight += 1
            self._paced_until = monotonic() + self._in_flight * _PACING
            self._pool.metrics.retries += any(call.rejections for call in calls)
            self._process.spawn(calls[0], request.run(), partial(self._end_request, request))
        self._schedule_flush()

    def _end_request(self, request: SharedRequest, _: object) -> None:
        request.cancel_calls()
        self._in_flight -= 1
        if self._latest is request:
            if self._flush_handle:
                self._flush_handle.cancel()
            self._latest = self._flush_handle = None
            self._schedule_flush()

    def _take_calls(self) -> list[ProduceCall]:
        """Remove the oldest calls that fit into one request, and give the new ones a producer."""
        calls: list[ProduceCall] = []
        producer: Producer | None = None
        size = 0
        while self._items:
            item = self._items[0]
            if calls and (
                len(calls) + len(item.calls) > MAX_REQUEST_RECORDS or size + item.size > MAX_REQUEST_BYTES
            ):
                break
            self._items.popleft()
            if isinstance(item, CallGroup):
                if not self._prepare_group(item):
                    continue
                producer = producer or self._process.take_producer()
                item.sent_count = len(item.calls)
                producer.call_count += len(item.calls)
                for call in item.calls:
                    call.producer, call.group = producer, item
            elif not self._prepare_retry(item, monotonic()):
                continue
            calls += item.calls
            size += item.size
        return calls

    def _prepare_group(self, group: CallGroup) -> bool:
        """Close a group and set the deadlines of its calls. Return False if no call remains."""
        group.is_open = False
        # Time behind writes that succeed does not count against the timeout.
        now, progress = monotonic(), max(0, self._succeeded_at - group.queued_at)
        for call in group.calls:
            start = min(now, max(call.called_at, group.unblocked_at) + progress)
            call.deadline = call.deadline or start + self._pool.timeout
            if call.deadline <= now:
                call.reject(timed_out_before_send_error())
        return _drop_ended_calls(group)

    def _prepare_retry(self, batch: _RetriedBatch, time: float) -> bool:
        """End the calls for which a retry at this time is too late. Return False if none remains."""
        waiting = [call for call in batch.calls if not call.result.done()]
        expired = [call for call in waiting if call.deadline <= time + MIN_ATTEMPT_TIME]
        if len(expired) < len(waiting):
            for call in expired:
                call.time_out_while_sending()
            return True
        for call in batch.calls:
            call.fail(batch.error)
            self.release(call)
        return False


def _drop_ended_calls(group: CallGroup) -> bool:
    """Finish the group and return False if no call remains."""
    group.calls = [call for call in group.calls if not call.result.done()]
    if not group.calls:
        group.on_finished(group)
    return bool(group.calls)


def _finish(group: CallGroup) -> None:
    """Finish a group whose task may have been cancelled."""
    for call in group.calls:
        call.result.cancel()
    group.on_finished(group)
