"""Receives messages from a queue, and coordinates the worker's shutdown."""

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import Protocol, TypedDict

from .. import _io_thread
from .._broker_pool import ATTEMPT_TIMEOUT, BrokerPool, Request
from .._encoding import (
    Duration,
    Json,
    check_integer,
    encode_json,
    format_duration,
    path_segment,
    reject_unknown_options,
    to_seconds,
)
from .._errors import AltairError, logger
from .._retries import backoff, is_transient
from .scheduler import JobRun, JobScheduler
from .settler import Settler

STOP_POLL_INTERVAL = 0.1
# Short, because a stop awaits the receive in flight. Aborting it would let the leases in transit expire.
_RECEIVE_WAIT = 1.0
_MAX_RECEIVE = 10_000
_MAX_UNSENT_OUTCOMES = 15_000
_FLUSH_TIMEOUT = 10.0


class StopEvent(Protocol):
    def is_set(self) -> bool: ...


class WorkOptions(TypedDict, total=False):
    concurrency: int
    """The number of handlers that can run at once. Default: 1."""
    prefetch: int
    """The maximum number of messages that wait for a handler. Default: 1000."""
    lease: Duration | None
    """Default: the queue's lease."""
    decode: bool
    stop: StopEvent | None
    """An event from `threading`, `asyncio` or `multiprocessing` that stops the worker gracefully."""
    handle_signals: bool
    """Whether SIGINT and SIGTERM stop the worker. Default: True."""


class QueueWorker:
    """Coroutines run on the I/O thread. Other methods are safe on any thread, and in a signal handler."""

    def __init__(
        self, pool: BrokerPool, queue: str, options: WorkOptions, dispatch: Callable[[JobRun], object]
    ) -> None:
        reject_unknown_options(options, WorkOptions.__annotations__)
        self.concurrency = check_integer("concurrency", options.get("concurrency", 1), 1, _MAX_RECEIVE)
        prefetch = check_integer("prefetch", options.get("prefetch", 1000), 0, _MAX_RECEIVE)
        self._lease = None if (lease := options.get("lease")) is None else to_seconds(lease)
        if self._lease is not None and not 1 <= self._lease <= 12 * 3600:
            raise ValueError(f"lease must be between 1 second and 12 hours, got {self._lease} seconds")
        self.scheduler = JobScheduler(self.concurrency, prefetch, dispatch, self._notify)
        self.failure: BaseException | None = None
        self._pool = pool
        self._path = f"/queues/{path_segment(queue)}"
        self._receive_path = f"{self._path}/receive" + ("?decode=true" if options.get("decode") else "")
        self._stop_event = options.get("stop")
        self._loop = _io_thread.get_loop()
        self._progress, self._settler_wakeup = asyncio.Event(), asyncio.Event()
        self._is_notified = False

    def stop(self, failure: BaseException | None = None) -> None:
        self.failure = self.failure or failure
        self.scheduler.is_stopping = True
        self._notify()

    def poll_stop_event(self) -> None:
        if self._stop_event is not None and self._stop_event.is_set():
            self.stop()

    async def run(self) -> None:
        """Return after a stop, once the handlers have finished and their outcomes are sent."""
        queue = await self._send_until_stopped(Request("GET", self._path))
        if queue is None:
            return
        lease = self._lease or queue["settings"]["lease_ms"] / 1000
        settler = Settler(self._pool, self._path, lease, self.scheduler, self.stop)
        settling = asyncio.create_task(settler.run(self._settler_wakeup, self._progress))
        settling.add_done_callback(lambda task: self.stop(None if task.cancelled() else task.exception()))
        try:
            await self._receive(settler, lease, queue["mode"] == "keyed-queue")
            self.scheduler.release_all_waiting()
            await self._wait_until(lambda: not self.scheduler.running)
            await self._wait_until(lambda: not settler.unsettled, _FLUSH_TIMEOUT)
        finally:
            settling.cancel()
            if settler.unsettled:
                logger.warning("%d unsettled messages will be redelivered", len(settler.unsettled))
            for job in settler.unsettled:
                self.scheduler.mark_lost(job)

    async def _receive(self, settler: Settler, lease: float, is_keyed: bool) -> None:
        body = {"wait": format_duration(_RECEIVE_WAIT), "lease": format_duration(lease), "in_order": is_keyed}
        while not self.scheduler.is_stopping:
            count = min(self.scheduler.capacity(), _MAX_RECEIVE)
            if count <= 0 or len(self.scheduler.finished) >= _MAX_UNSENT_OUTCOMES:
                await self._progress.wait()
                self._progress.clear()
                continue
            sent_at, cursor = monotonic(), self._pool.cursor
            request = Request("POST", self._receive_path, encode_json({**body, "max": count}))
            if (response := await self._send_until_stopped(request)) is None:
                return
            if documents := response["messages"]:
                self._pool.metrics.messages_consumed += len(documents)
                settler.unsettled.update(self.scheduler.add(documents, count, lease, is_keyed))
            elif monotonic() - sent_at < _RECEIVE_WAIT / 2:
                self._pool.fail_over(cursor)  # A broker that is shutting down responds without waiting.
                await asyncio.sleep(0.1)

    async def _send_until_stopped(self, request: Request) -> Json:
        failures = 0
        while not self.scheduler.is_stopping:
            cursor = self._pool.cursor
            try:
                return await self._pool.send(request, ATTEMPT_TIMEOUT, cursor)
            except AltairError as error:
                if not is_transient(error):
                    self.stop(error)
                    break
                failures += 1
                # Log once every address has failed, and then about once a minute.
                if (failures - len(self._pool.urls)) % 80 == 0:
                    logger.warning("cannot receive messages; retrying: %s", error)
                self._pool.fail_over(cursor)
                self._pool.metrics.retries += 1
                await self._wait_until(
                    lambda: self.scheduler.is_stopping, error.retry_after or backoff(failures)
                )
        return None

    async def _wait_until(self, condition: Callable[[], bool], timeout: float = float("inf")) -> None:
        deadline = monotonic() + timeout
        while not condition() and monotonic() < deadline:
            await _io_thread.wait_for_event(self._progress, deadline - monotonic())

    def _notify(self) -> None:
        """Wake the I/O thread. Wakeups are coalesced, because each costs more than an empty handler."""
        if not self._is_notified:
            self._is_notified = True
            self._loop.call_soon_threadsafe(self._wake_tasks)

    def _wake_tasks(self) -> None:
        self._is_notified = False
        self._settler_wakeup.set()
        self._progress.set()
