"""Decides which jobs start and how many to receive. It does no I/O, and any thread can call it."""

import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from time import monotonic
from typing import NamedTuple

from .._encoding import Json
from .isolation import CrashIsolation, WorkerState, create_worker_id
from .jobs import Job, JobRun, QueueBuffer
from .options import MAX_RECEIVE
from .outcome import DONE, RELEASE, Outcome
from .prefetch import PrefetchWindow

_MAX_WAIT = 1.0
_MAX_RELEASE_DELAY = 30
_MAX_UNSENT_OUTCOMES = 15_000
_LAST_ATTEMPT_PAUSE = 1.0
# After only the pause, the worker would receive nothing else.
_SURPLUS_LAST_ATTEMPT_DELAY = 5.0


class ReceivePlan(NamedTuple):
    state: WorkerState
    status: str
    """The value of the header `altair-worker`."""
    max_count: int
    in_order: bool
    """Several of the messages may have the same key."""


class JobScheduler:
    """Shares `concurrency` handlers between queues, which are given in priority order.

    A handler is idle until `wake_handler` is called for it, and then calls `start_next` until that returns
    None. `notify` is called when there are new finished jobs or free capacity.
    """

    def __init__(
        self,
        queues: Sequence[QueueBuffer],
        concurrency: int,
        prefetch: int,
        wake_handler: Callable[[], object],
        notify: Callable[[], None],
        time_limit: float | None = None,
    ) -> None:
        self._queues = queues
        self._wake_handler = wake_handler
        self._notify = notify
        self._time_limit = time_limit
        self._lock = threading.Lock()
        self._window = PrefetchWindow(prefetch)
        self._worker_id = create_worker_id()
        self._isolation = CrashIsolation()
        self._last_attempt: Job | None = None
        """The unprotected last attempt whose outcome is not confirmed."""
        self._paused_until = 0.0
        self._runs: dict[object, JobRun] = {}
        """The run of each key that is ready or has a running handler."""
        self._free_handlers = self._idle_handlers = concurrency
        self._unconfirmed = 0
        self.running: dict[Job, None] = {}
        """The jobs in the order of their start, without the overdue ones."""
        self.overdue = 0
        self.is_stopping = False

    def plan_receive(self, queue: QueueBuffer, is_keyed: bool) -> ReceivePlan | None:
        """Return the request that is due, if any. It is in flight until `add` or `skip_queue`."""
        with self._lock:
            now, count, in_order = monotonic(), 1, False
            state = self._isolation.select_state(queue, self._is_drained(), now)
            if state == "working":
                count = min(self._capacity(queue, now), MAX_RECEIVE)
                queue.may_have_backlog |= count <= 0
                if is_keyed and (run_length := self._window.max_run_length()) > 1:
                    count, in_order = min(count, queue.key_count * run_length), True
            if state is None or count <= 0:
                return None
            self._isolation.record_request(queue, state, now)
            oldest = next((now - job.started_at for job in self.running), 0)
            if state == "empty" and self.overdue:
                oldest = max(now - run.current.started_at for run in self._runs.values() if run.current)
            status = f"id={self._worker_id}, state={state}, oldest_job_ms={int(oldest * 1000)}"
            return ReceivePlan(state, status, count, in_order)

    def add(
        self, queue: QueueBuffer, response: Json, plan: ReceivePlan, lease: float, is_keyed: bool
    ) -> list[Job]:
        """Return the new jobs, without the redeliveries whose lease a running job has adopted."""
        now = monotonic()
        runs: dict[object, JobRun] = {}
        jobs: list[Job] = []
        documents, isolate_ms = response["messages"], response.get("isolate_ms")
        for document in documents:
            ordering_key = is_keyed and _ordering_key(queue, document)
            key = ordering_key or _record_identity(queue, document)
            run = runs.get(key) or runs.setdefault(key, JobRun(queue, key, bool(ordering_key), now))
            run.waiting.append(Job(document, run, now + lease))
        with self._lock:
            self._isolation.record_response(queue, isolate_ms, now)
            if plan.state == "working" and not isolate_ms:
                if 2 * len(documents) >= plan.max_count and len(queue.ready) < self._free_handlers:
                    self._window.grow()
                queue.record_response(len(documents) >= plan.max_count)
                queue.key_count = len(runs) or queue.key_count
            else:
                queue.record_response(is_full=True)  # A backlog can build up during an isolation.
            for run in runs.values():
                if self._enqueue(run):
                    jobs += run.waiting
                    self._fail_overdue_redelivery(run, now)
            queue.waiting += len(jobs)
            if isolate_ms is None and jobs and jobs[0].run.waiting and jobs[0].document.get("last_attempt"):
                self._guard_last_attempt(jobs[0], now)
            self._dispatch(now)
        self._notify()
        return jobs

    def skip_queue(self, queue: QueueBuffer) -> None:
        """Stop waiting for a queue whose request has failed."""
        with self._lock:
            self._isolation.record_response(queue, None, monotonic())
            queue.record_response(is_full=False)
            self._dispatch(monotonic())
        self._notify()

    def start_next(self) -> Job | None:
        with self._lock:
            now = monotonic()
            while (ready := self._select(now)) and ready[0].waiting[0].lease_deadline <= now:
                self._release_waiting(ready[0])
            if not ready:
                self._idle_handlers += 1
                return None
            run = ready.popleft()
            self._window.record_start(run.received_at, now)
            job = run.current = run.waiting.popleft()
            job.started_at = now
            run.queue.waiting -= 1
            self.running[job] = None
            self._free_handlers -= 1
            self._dispatch(now)
        self._notify()
        return job

    def finish(self, job: Job, outcome: Outcome) -> None:
        """Free the job's handler and its key. The outcome of an overdue job is ignored."""
        with self._lock:
            now, run = monotonic(), job.run
            if job.is_overdue:
                self.overdue -= 1
            else:
                self._record_outcome(job, outcome, now)
            self._window.record_finish(now - job.started_at)
            self._free_handlers += 1
            run.current = None
            if run.waiting:
                run.queue.ready.appendleft(run)
            elif run.successor and run.successor.waiting:
                self._activate(run.successor)
            else:
                del self._runs[run.key]
        self._notify()

    def confirm(self, jobs: Collection[Job]) -> None:
        """Record that the outcomes of these jobs need no further request."""
        with self._lock:
            self._unconfirmed -= len(jobs)
            if self._last_attempt in jobs:
                self._last_attempt, self._paused_until = None, 0
        self._notify()

    def mark_lost(self, job: Job) -> None:
        with self._lock:
            job.lease_deadline = 0
            self._release_waiting(job.run)

    def fail_overdue(self, time_limit: float, outcome: Outcome) -> list[Job]:
        """Settle the jobs that exceed the limit. Each keeps its handler and its key until `finish`."""
        with self._lock:
            now = monotonic()
            jobs = [job for job in self.running if now - job.started_at >= time_limit]
            for job in jobs:
                job.is_overdue, job.lease_deadline, job.failed_at = True, 0, now
                self._record_outcome(job, outcome, now)
            self.overdue += len(jobs)
            return jobs

    def tick(self) -> None:
        """Release the jobs that have waited too long, or all after a stop, and end expired waits."""
        with self._lock:
            now = monotonic()
            for active in list(self._runs.values()):
                run = active.successor or active
                if run.waiting and self.is_stopping:
                    self._release_waiting(run)
                elif run.waiting and now - run.received_at >= _MAX_WAIT:
                    self._release_stale(run, active, now)
            self._dispatch(now)
        self._notify()

    def _guard_last_attempt(self, job: Job, now: float) -> None:
        """Hold only one last attempt, and briefly start no other job.

        A broker that ignores the worker's status leaves it unprotected: any crash dead-letters it.
        """
        self._paused_until = now + _LAST_ATTEMPT_PAUSE
        if self._last_attempt:
            self._release_waiting(job.run, Outcome("release", delay=_SURPLUS_LAST_ATTEMPT_DELAY))
            return
        self._last_attempt, self._window.size = job, 0
        for run in list(self._runs.values()):
            if run is not job.run:
                self._release_waiting(run)

    def _is_drained(self) -> bool:
        """Return whether a suspect would start at once, and its crash would affect no other job."""
        holds_jobs = self.running or self._unconfirmed or any(queue.waiting for queue in self._queues)
        return not holds_jobs and self._free_handlers > 0

    def _capacity(self, queue: QueueBuffer, now: float) -> int:
        if len(queue.finished) >= _MAX_UNSENT_OUTCOMES or now < self._paused_until:
            return 0
        for higher in self._queues:
            if higher is queue:
                break
            if higher.ready or higher.blocks_lower_queues(now, self._free_handlers > 0):
                return 0
        if queue.waiting > self._window.size // 2:
            # A long run of one slow key must not keep the other handlers idle.
            return self._free_handlers - len(queue.ready)
        return self._free_handlers + self._window.size - queue.waiting

    def _select(self, now: float) -> deque[JobRun] | None:
        """Return the runs from which a free handler takes its next job."""
        if self.is_stopping:
            return None
        for queue in self._queues:
            if queue.ready:
                return queue.ready
            if not self._isolation.queue and now >= self._paused_until and queue.blocks_lower_queues(now):
                break
        return None

    def _dispatch(self, now: float) -> None:
        """Wake one handler if a job can start. That handler wakes the next one."""
        if self._idle_handlers and self._select(now):
            self._idle_handlers -= 1
            self._wake_handler()

    def _enqueue(self, run: JobRun) -> bool:
        """Return False if the record is still running, and its job adopts the new lease instead."""
        # The broker delivers a key again only after the earlier leases on that key have ended.
        if superseded := self._runs.get(run.key):
            self._release_waiting(superseded.successor or superseded)
        if not superseded or not (job := superseded.current):
            self._activate(run)
        elif run.is_ordered or job.is_lost():
            # The handler may give up early, so its result must not settle the new lease.
            job.lease_deadline, superseded.successor = 0, run
        else:
            job.document["lease"] = run.waiting[-1].document["lease"]
            job.lease_deadline = run.waiting[-1].lease_deadline
            return False
        return True

    def _fail_overdue_redelivery(self, run: JobRun, now: float) -> None:
        """Fail an overdue job's record again, at most once per time limit, to use up its attempts."""
        job, redelivery = self._runs[run.key].current, run.waiting[0]
        if not job or not self._time_limit or now - job.failed_at < self._time_limit:
            return
        if _record_identity(run.queue, job.document) == _record_identity(run.queue, redelivery.document):
            job.failed_at = now
            self._release_waiting(run)
            redelivery.outcome = Outcome("failed", reason="the handler still runs after its time limit")

    def _activate(self, run: JobRun) -> None:
        self._runs[run.key] = run
        run.queue.ready.append(run)

    def _record_outcome(self, job: Job, outcome: Outcome, now: float) -> None:
        del self.running[job]
        job.outcome = outcome
        job.run.queue.finished.append(job)
        self._unconfirmed += 1
        if outcome is not DONE or now >= job.lease_deadline:
            self._release_waiting(job.run)

    def _release_stale(self, run: JobRun, active: JobRun, now: float) -> None:
        if run is not active and active.current:
            # The broker does not know that this worker still runs the key, and would return it at once.
            delay = min(1 + (now - active.current.started_at) // 4, _MAX_RELEASE_DELAY)
            self._release_waiting(run, Outcome("release", delay=delay))
        else:
            self._window.size = 0
            self._release_waiting(run)

    def _release_waiting(self, run: JobRun, outcome: Outcome = RELEASE) -> None:
        if not run.waiting:
            return
        if run.current is None and self._runs.get(run.key) is run:
            del self._runs[run.key]
            run.queue.ready.remove(run)
        for job in run.waiting:
            job.outcome = outcome
        run.queue.waiting -= len(run.waiting)
        run.queue.finished.extend(run.waiting)
        self._unconfirmed += len(run.waiting)
        run.waiting.clear()
        self._notify()


def _ordering_key(queue: QueueBuffer, document: Json) -> object:
    key = document.get("key"), document.get("key_base64")
    return None if key == (None, None) else (queue, document["topic"], document["partition"], key)


def _record_identity(queue: QueueBuffer, document: Json) -> object:
    """Include the timestamp, because a topic that is deleted and created again reuses its offsets."""
    return queue, document["topic"], document["partition"], document["offset"], document["timestamp_ms"]
