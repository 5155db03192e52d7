"""Runs a receiver and a settler for each queue, enforces the time limit, and coordinates the shutdown."""

import asyncio
from collections.abc import Callable, Coroutine
from math import inf
from time import monotonic
from typing import Any

from .. import _io_thread
from .._broker_pool import BrokerPool
from .._encoding import describe_duration
from .._errors import logger
from .._retries import FailoverPolicy
from .isolation import WorkerCounter
from .jobs import Job, QueueBuffer
from .options import WorkerConfig
from .outcome import Outcome
from .receiver import Receiver
from .scheduler import JobScheduler
from .settler import Settler

_TICK_INTERVAL = 0.1
_FLUSH_TIMEOUT = 10.0
_HUNG_HANDLERS_TIMEOUT = 30.0
_FIRST_STOP_LOG_DELAY = 0.5
_STOP_LOG_INTERVAL = 30.0
_MAX_LOGGED_JOBS = 20

_workers = WorkerCounter()


class QueueWorker:
    """Coroutines run on the I/O thread. `stop` and `poll_stop_event` are safe anywhere, even on a signal."""

    def __init__(
        self,
        pool: BrokerPool,
        config: WorkerConfig,
        wake_handler: Callable[[], object],
        cancel_handler: Callable[[Job], object] = lambda job: None,
    ) -> None:
        self.config = config
        self._queues = [QueueBuffer(name) for name in config.queues]
        self.scheduler = JobScheduler(
            self._queues, config.concurrency, config.prefetch, wake_handler, self._notify, config.time_limit
        )
        self.failure: BaseException | None = None
        self._pool = pool
        self._policy = FailoverPolicy(pool)
        self._cancel_handler = cancel_handler
        self._loop = _io_thread.get_loop()
        self._tasks: list[asyncio.Task[None]] = []
        self._settlers: list[Settler] = []
        self._wakeups: list[asyncio.Event] = []
        self._progress = self._create_wakeup()
        self._is_notified = False
        self._hung_since = inf

    def stop(self, failure: BaseException | None = None) -> None:
        self.failure = self.failure or failure
        self.scheduler.is_stopping = True
        self._notify()

    def poll_stop_event(self) -> None:
        if self.config.stop_event is not None and self.config.stop_event.is_set():
            self.stop()

    def finish(self, job: Job, outcome: Outcome) -> None:
        """Record a handler's result. After the time limit it is ignored, even before the next tick."""
        if (limit := self.config.time_limit) and monotonic() - job.started_at >= limit:
            self._fail_overdue(limit)
        self.scheduler.finish(job, outcome)

    async def run(self) -> None:
        """Return after a stop, once the handlers have finished and their outcomes are sent."""
        with _workers.running():
            await self._run()

    async def _run(self) -> None:
        try:
            self._spawn(self._tick())
            receiving = [self._spawn(self._receive(queue)) for queue in self._queues]
            await asyncio.wait(receiving)
            self.scheduler.tick()
            await self._wait_until(lambda: not self.scheduler.running)
            await self._wait_until(lambda: not self._list_unsettled(), _FLUSH_TIMEOUT)
        finally:
            for task in self._tasks:
                task.cancel()
            if unsettled := self._list_unsettled():
                logger.warning("%d unsettled messages will be redelivered", len(unsettled))
            for job in unsettled:
                self.scheduler.mark_lost(job)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task whose end stops the worker."""
        task = asyncio.create_task(coroutine)
        task.add_done_callback(lambda _: self.stop(None if task.cancelled() else task.exception()))
        self._tasks.append(task)
        return task

    async def _receive(self, queue: QueueBuffer) -> None:
        receiver = Receiver(self._pool, self._policy, self.scheduler, queue, self._create_wakeup())
        if (description := await receiver.describe_queue()) is None:
            return
        lease = self.config.lease or description["settings"]["lease_ms"] / 1000
        settler = Settler(self._pool, receiver.path, lease, self.scheduler, queue, self.stop)
        self._settlers.append(settler)
        self._spawn(settler.run(self._create_wakeup()))
        is_keyed, has_lower_queues = description["mode"] == "keyed-queue", queue is not self._queues[-1]
        await receiver.run(lease, is_keyed, self.config.decode, has_lower_queues, settler.unsettled.update)

    async def _tick(self) -> None:
        next_stop_log = inf
        while True:
            if self.config.time_limit:
                self._enforce_time_limit(self.config.time_limit)
            self.scheduler.tick()
            now = monotonic()
            if self.scheduler.is_stopping and next_stop_log == inf:
                next_stop_log = now + _FIRST_STOP_LOG_DELAY
            if now >= next_stop_log:
                next_stop_log = now + _STOP_LOG_INTERVAL
                self._log_running_jobs()
            deadlines = (queue.backlog_deadline - now for queue in self._queues)
            await asyncio.sleep(min([_TICK_INTERVAL, *(delay for delay in deadlines if delay > 0)]))

    def _fail_overdue(self, limit: float) -> None:
        reason = f"time limit of {describe_duration(limit)} exceeded"
        for job in self.scheduler.fail_overdue(limit, Outcome("failed", reason=reason)):
            message = job.to_message()
            logger.error("the handler failed on attempt %d of %s: %s", message.attempt, message, reason)
            self._cancel_handler(job)

    def _enforce_time_limit(self, limit: float) -> None:
        self._fail_overdue(limit)
        is_hung = self.scheduler.overdue == self.config.concurrency and not self.scheduler.is_stopping
        self._hung_since = min(self._hung_since, monotonic()) if is_hung else inf
        if monotonic() - self._hung_since >= _HUNG_HANDLERS_TIMEOUT:
            problem = (
                f"every handler is still running {describe_duration(_HUNG_HANDLERS_TIMEOUT)} after the time "
                f"limit of {describe_duration(limit)}, so no job can start; restart the process"
            )
            self.stop(RuntimeError(problem))

    def _log_running_jobs(self) -> None:
        if jobs := list(self.scheduler.running):
            messages = ", ".join(repr(job.to_message()) for job in jobs[:_MAX_LOGGED_JOBS])
            logger.warning("stopping; waiting for running handlers (%d): %s", len(jobs), messages)

    def _list_unsettled(self) -> list[Job]:
        return [job for settler in self._settlers for job in settler.unsettled]

    async def _wait_until(self, condition: Callable[[], bool], timeout: float = inf) -> None:
        deadline = monotonic() + timeout
        while not condition() and monotonic() < deadline:
            await _io_thread.wait_for_event(self._progress, deadline - monotonic())

    def _create_wakeup(self) -> asyncio.Event:
        self._wakeups.append(asyncio.Event())
        return self._wakeups[-1]

    def _notify(self) -> None:
        """Wake the I/O thread. Wakeups are coalesced, because each costs more than an empty handler."""
        if not self._is_notified:
            self._is_notified = True
            self._loop.call_soon_threadsafe(self._wake_tasks)

    def _wake_tasks(self) -> None:
        self._is_notified = False
        for wakeup in self._wakeups:
            wakeup.set()
