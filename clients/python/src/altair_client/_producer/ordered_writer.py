"""Keeps concurrent writes of one key or explicit partition in call order."""

import asyncio
import os
from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic
from weakref import WeakValueDictionary

from .._broker_pool import BrokerPool, Request
from .._encoding import Json
from .._errors import AltairError
from .._retries import MIN_ATTEMPT_TIME, RetryingCall, new_idempotency_key
from .calls import CallGroup, ProduceCall
from .send_queue import ProcessState, SendQueue

# The limit on the JSON of all unfinished `produce` calls, and the least that one call counts.
_MAX_PENDING_BYTES = 512 << 20
_MIN_CALL_BYTES = 512


class _Turn:
    """The place of a write behind the earlier writes of its keys."""

    def __init__(self, keys: list[object]) -> None:
        self.keys = keys
        self.group: CallGroup | None = None
        self.blockers = 0
        self.successors: list[_Turn] = []
        self.on_unblocked: Callable[[], None] | None = None
        self.succeeded_at = 0.0
        """When this write or one before it last succeeded. A timeout is measured from that time."""


class OrderedWriter:
    """The writer of one event loop."""

    def __init__(self, pool: BrokerPool, process: ProcessState) -> None:
        self._pool, self._process, self._queue = pool, process, SendQueue(pool, process)
        self._queues_by_token: WeakValueDictionary[str, SendQueue] = WeakValueDictionary()
        self._loop = asyncio.get_running_loop()
        self._last_turns: dict[object, _Turn] = {}
        self._pending_bytes = 0

    async def produce(self, call: ProduceCall, topic: str, ordering_keys: Iterable[object]) -> Json:
        """Write one record, in a request that other calls can share."""
        try:
            if self._pending_bytes >= _MAX_PENDING_BYTES:
                raise _buffer_full_error()
            keys: list[object] = [(topic, key) for key in ordering_keys]
            group = self._join_group(call, keys) or self._start_group(call, keys)
            size = max(call.size, _MIN_CALL_BYTES)
            group.reserved_bytes += size
            self._pending_bytes += size
            receipt = await call.result
        except BaseException:
            self._pool.metrics.messages_failed += 1
            raise
        self._pool.metrics.messages_produced += 1
        return receipt

    async def write(
        self, request: Request, topic: str, ordering_keys: Iterable[object], count: int = 1
    ) -> Json:
        """Send a request of its own, with an idempotency key."""
        request.headers.setdefault("idempotency-key", new_idempotency_key())
        turn, called_at = self._take_turn([(topic, key) for key in set(ordering_keys)]), monotonic()
        written = 0
        try:
            if turn.blockers:
                unblocked = asyncio.Event()
                turn.on_unblocked = unblocked.set
                await unblocked.wait()
            deadline = max(called_at, turn.succeeded_at) + self._pool.timeout
            response = await RetryingCall(self._pool, request, deadline).run()
            written = count - sum(bool(result.get("error")) for result in response.get("results", ()))
            return response
        finally:
            self._pool.metrics.messages_produced += written
            self._pool.metrics.messages_failed += count - written
            if turn.blockers:
                # This write was cancelled, but later ones must still wait for the earlier ones.
                turn.on_unblocked = partial(self._end_turn, turn, False)
            else:
                self._end_turn(turn, written > 0)

    def _join_group(self, call: ProduceCall, keys: list[object]) -> CallGroup | None:
        """Add a call to the group before it, unless it must also wait for another write."""
        turns = {self._last_turns[key] for key in keys if key in self._last_turns}
        if len(turns) != 1 or not (group := (turn := turns.pop()).group) or not group.is_open:
            return None
        has_same_token = not self._pool.has_token_function or call.has_context_of(group.calls[0])
        if not (has_same_token and group.try_add(call)):
            return None
        for key in keys:
            if key not in self._last_turns:
                turn.keys.append(key)
                self._last_turns[key] = turn
        return group

    def _start_group(self, call: ProduceCall, keys: list[object]) -> CallGroup:
        turn = self._take_turn(keys) if keys else None
        group = CallGroup(call, partial(self._end_group, turn))
        if turn:
            turn.group = group
        if turn and turn.blockers:
            turn.on_unblocked = partial(self._unblock_group, turn, group)
        else:
            self._enqueue(group)
        return group

    def _unblock_group(self, turn: _Turn, group: CallGroup) -> None:
        group.unblocked_at = turn.succeeded_at
        self._enqueue(group)

    def _enqueue(self, group: CallGroup) -> None:
        """Share requests only among calls with one token, because a function can choose a user for each."""
        if self._pool.has_token_function:
            timeout = max(self._deadline(group, group.calls[0]) - monotonic(), MIN_ATTEMPT_TIME)
            headers = self._pool.get_auth_headers(timeout)
            self._process.spawn(group.calls[0], headers, partial(self._enqueue_by_token, group))
        else:
            self._queue.add(group)

    def _enqueue_by_token(self, group: CallGroup, headers: asyncio.Task[dict[str, str]]) -> None:
        # Without a token, the group gets a queue of its own, whose request retries the function.
        queue = SendQueue(self._pool, self._process)
        if headers.cancelled():
            pass
        elif error := headers.exception():
            for call in group.calls:
                if self._deadline(group, call) <= monotonic() + MIN_ATTEMPT_TIME:
                    call.reject(error)
        else:
            queue = self._queues_by_token.setdefault(headers.result()["authorization"], queue)
        queue.add(group)

    def _deadline(self, group: CallGroup, call: ProduceCall) -> float:
        return max(call.called_at, group.unblocked_at) + self._pool.timeout

    def _end_group(self, turn: _Turn | None, group: CallGroup) -> None:
        self._pending_bytes -= group.reserved_bytes
        if turn:
            self._end_turn(turn, group.has_succeeded)

    def _take_turn(self, keys: list[object]) -> _Turn:
        turn = _Turn(keys)
        for key in keys:
            if previous := self._last_turns.get(key):
                previous.successors.append(turn)
                turn.blockers += 1
            self._last_turns[key] = turn
        return turn

    def _end_turn(self, turn: _Turn, has_succeeded: bool) -> None:
        for key in turn.keys:
            if self._last_turns[key] is turn:
                del self._last_turns[key]
        succeeded_at = monotonic() if has_succeeded else turn.succeeded_at
        for successor in turn.successors:
            successor.succeeded_at = max(successor.succeeded_at, succeeded_at)
            successor.blockers -= 1
            if not successor.blockers and successor.on_unblocked:
                self._loop.call_soon(successor.on_unblocked)
        turn.group = turn.on_unblocked = None


class WriterCache:
    """One writer per event loop, so that a client outlives a fork or an `asyncio.run`."""

    def __init__(self, pool: BrokerPool) -> None:
        self._pool = pool
        self._writers: dict[tuple[int, asyncio.AbstractEventLoop], OrderedWriter] = {}
        self._processes: dict[int, ProcessState] = {}
        """By process ID. A forked child must not continue the sequence numbers of its parent."""

    def get(self) -> OrderedWriter:
        key = process, _ = os.getpid(), asyncio.get_running_loop()
        if key not in self._writers:
            for closed in [other for other in list(self._writers) if other[1].is_closed()]:
                self._writers.pop(closed, None)
            self._writers[key] = OrderedWriter(
                self._pool, self._processes.setdefault(process, ProcessState())
            )
        return self._writers[key]


def _buffer_full_error() -> AltairError:
    detail = "the client already holds 512 MiB of unfinished produce calls"
    hint = "wait for earlier calls before making more"
    return AltairError(
        {"code": "ALT-7004", "detail": detail, "hint": hint, "retriable": True, "definite": True}
    )
