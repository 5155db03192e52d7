"""Decides which jobs start and how many to receive. It does no I/O, and any thread can call it."""

import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from time import monotonic

from .._encoding import Json
from .jobs import Job, JobRun, QueueBuffer
from .last_attempt import SURPLUS_DELAY, LastAttemptGuard
from .outcome import DONE, RELEASE, Outcome
from .prefetch import PrefetchWindow

_MAX_WAIT = 1.0
_MAX_RELEASE_DELAY = 30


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
    ) -> None:
        self._queues = queues
        self._wake_handler = wake_handler
        self._notify = notify
        self._lock = threading.Lock()
        self._window = PrefetchWindow(prefetch)
        self._last_attempt = LastAttemptGuard()
        self._runs: dict[object, JobRun] = {}
        """The run of each key that is ready or has a running handler."""
        self._free_handlers = self._idle_handlers = concurrency
        self._unconfirmed = 0
        self.running: dict[Job, None] = {}
        """The jobs in the order of their start, without the overdue ones."""
        self.overdue = 0
        self.is_stopping = False

    def plan_receive(self, queue: QueueBuffer, is_keyed: bool) -> tuple[int, bool]:
        """Return how many messages to request, and whether several of them may have the same key."""
        with self._lock:
            count = self._capacity(queue, monotonic())
            queue.may_have_backlog |= count <= 0
            run_length = self._window.max_run_length()
            if is_keyed and run_length > 1:
                return min(count, queue.key_count * run_length), True
            return count, False

    def add(
        self, queue: QueueBuffer, documents: list[Json], requested: int, lease: float, is_keyed: bool
    ) -> list[Job]:
        now = monotonic()
        runs: dict[object, JobRun] = {}
        jobs = []
        for document in documents:
            key = (is_keyed and _ordering_key(queue, document)) or object()
            run = runs.get(key) or runs.setdefault(key, JobRun(queue, key, now))
            jobs.append(Job(document, run, now + lease))
            run.waiting.append(jobs[-1])
        with self._lock:
            if 2 * len(jobs) >= requested and len(queue.ready) < self._free_handlers:
                self._window.grow()
            queue.record_response(len(jobs) >= requested)
            queue.key_count = len(runs) or queue.key_count
            queue.waiting += len(jobs)
            for run in runs.values():
                self._enqueue(run, now)
            self._dispatch(now)
        self._notify()
        return jobs

    def skip_queue(self, queue: QueueBuffer) -> None:
        """Stop waiting for a queue whose request has failed."""
        with self._lock:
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
            if self._last_attempt.job:
                if self._last_attempt.job in jobs:
                    self._last_attempt.job = None
                self._dispatch(monotonic())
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
                job.is_overdue, job.lease_deadline = True, 0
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

    def _capacity(self, queue: QueueBuffer, now: float) -> int:
        if not self._last_attempt.can_receive(now):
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
        if self._last_attempt.job:
            if self._last_attempt.blocks_handlers(now, self._unconfirmed > 0):
                return None
            if self._last_attempt.ready:
                return self._last_attempt.ready
        for queue in self._queues:
            if queue.ready:
                return queue.ready
            if queue.blocks_lower_queues(now):
                break
        return None

    def _dispatch(self, now: float) -> None:
        """Wake one handler if a job can start. That handler wakes the next one."""
        if self._idle_handlers and self._select(now):
            self._idle_handlers -= 1
            self._wake_handler()

    def _enqueue(self, run: JobRun, now: float) -> None:
        # The broker delivers a key again only after the earlier leases on that key have ended.
        if superseded := self._runs.get(run.key):
            self._release_waiting(superseded.successor or superseded)
            if superseded.current:
                superseded.current.lease_deadline = 0
        first = run.waiting[0]
        if first.document.get("last_attempt") and not self._last_attempt.admit(first):
            self._last_attempt.pause_receiving(now)
            self._release_waiting(run, Outcome("release", delay=SURPLUS_DELAY))
        elif superseded and superseded.current:
            superseded.successor = run
        else:
            self._activate(run)

    def _activate(self, run: JobRun) -> None:
        self._runs[run.key] = run
        is_last_attempt = run.waiting[0] is self._last_attempt.job
        (self._last_attempt.ready if is_last_attempt else run.queue.ready).append(run)

    def _record_outcome(self, job: Job, outcome: Outcome, now: float) -> None:
        del self.running[job]
        job.outcome = outcome
        job.run.queue.finished.append(job)
        self._unconfirmed += 1
        if job is self._last_attempt.job:
            self._last_attempt.record_finish(now)
        if outcome is not DONE or now >= job.lease_deadline:
            self._release_waiting(job.run)

    def _release_stale(self, run: JobRun, active: JobRun, now: float) -> None:
        if run in self._last_attempt.ready and self._free_handlers:
            return  # The job waits only for earlier outcomes, and that wait is bounded.
        if run.waiting[0] is self._last_attempt.job:
            self._last_attempt.pause_receiving(now)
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
            (self._last_attempt.ready if run in self._last_attempt.ready else run.queue.ready).remove(run)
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
