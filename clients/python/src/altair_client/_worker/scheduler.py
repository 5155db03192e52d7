"""Decides which jobs can start and how many to prefetch. It does no I/O, and any thread can call it."""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Literal

from .._encoding import Json

_MAX_HANDLER_WAIT = 0.1


@dataclass(frozen=True)
class Outcome:
    """A list of the settle request, with its `after` or `reason`."""

    action: Literal["done", "release", "failed", "rejected"]
    argument: str | None = None


DONE = Outcome("done")
RELEASE = Outcome("release")


@dataclass(eq=False, slots=True)
class Job:
    """A leased message."""

    document: Json
    run: "JobRun"
    lease_deadline: float
    outcome: Outcome = RELEASE
    first_refusal_time: float | None = None

    def is_lost(self) -> bool:
        return monotonic() >= self.lease_deadline


@dataclass(eq=False, slots=True)
class JobRun:
    """The jobs of one response with the same key, which one handler processes in order."""

    key: object
    received_at: float
    waiting: deque[Job] = field(default_factory=deque)
    current: Job | None = None


class JobScheduler:
    """Passes runs to `dispatch`, and calls `notify` when there are new `finished` jobs or free capacity."""

    def __init__(
        self,
        concurrency: int,
        prefetch: int,
        dispatch: Callable[[JobRun], object],
        notify: Callable[[], None],
    ) -> None:
        self._concurrency = concurrency
        self._prefetch = prefetch
        self._dispatch = dispatch
        self._notify = notify
        self._lock = threading.Lock()
        self._runs: dict[object, list[JobRun]] = {}
        """Only the first run of each key has been dispatched."""
        self._waiting = 0
        self._window = 0
        self._last_slow_response = 0.0
        self.running = 0
        self.finished: deque[Job] = deque()
        self.is_stopping = False

    def capacity(self) -> int:
        """Return how many messages to request."""
        with self._lock:
            # A long run of one slow key must not keep the other handlers idle.
            unused_handlers = self._concurrency - len(self._runs)
            if self._waiting > self._window // 2:
                return unused_handlers
            return self._concurrency - self.running + self._window - self._waiting

    def add(self, documents: list[Json], requested: int, lease: float, is_keyed: bool) -> list[Job]:
        now = monotonic()
        runs: dict[object, JobRun] = {}
        jobs = []
        for document in documents:
            key = (is_keyed and _ordering_key(document)) or object()
            run = runs.get(key) or runs.setdefault(key, JobRun(key, now))
            jobs.append(Job(document, run, now + lease))
            run.waiting.append(jobs[-1])
        with self._lock:
            if 2 * len(jobs) >= requested and len(self._runs) < self._concurrency:
                self._window = min(max(1, 2 * self._window), self._prefetch)
            self._waiting += len(jobs)
            for run in runs.values():
                self._enqueue(run)
        return jobs

    def start_next(self, run: JobRun) -> Job | None:
        """Return the next job of a dispatched run, or None when the run has ended."""
        with self._lock:
            if self.is_stopping:
                return None
            if not run.waiting or run.waiting[0].is_lost():
                self._retire(run)
                return None
            if (
                run.received_at > self._last_slow_response
                and monotonic() - run.received_at > _MAX_HANDLER_WAIT
            ):
                self._last_slow_response = run.received_at
                self._window //= 2
            job = run.current = run.waiting.popleft()
            self._waiting -= 1
            self.running += 1
        self._notify()
        return job

    def finish(self, job: Job, outcome: Outcome) -> None:
        with self._lock:
            job.outcome = outcome
            job.run.current = None
            self.finished.append(job)
            if outcome is not DONE or job.is_lost():
                self._release_waiting(job.run)
            self.running -= 1
        self._notify()

    def mark_lost(self, job: Job) -> None:
        with self._lock:
            job.lease_deadline = 0
            self._release_waiting(job.run)

    def release_all_waiting(self) -> None:
        with self._lock:
            for runs in self._runs.values():
                self._release_waiting(runs[-1])

    def _enqueue(self, run: JobRun) -> None:
        runs = self._runs.setdefault(run.key, [])
        # The broker delivers a key again only after the earlier leases on that key have ended.
        for superseded in runs:
            if superseded.current:
                superseded.current.lease_deadline = 0
            self._release_waiting(superseded)
        runs[1:] = [run]
        if len(runs) == 1:
            self._dispatch(run)

    def _retire(self, run: JobRun) -> None:
        self._release_waiting(run)
        if successors := self._runs.pop(run.key)[1:]:
            self._enqueue(successors[0])
        self._notify()

    def _release_waiting(self, run: JobRun) -> None:
        if run.waiting:
            self._waiting -= len(run.waiting)
            self.finished.extend(run.waiting)
            run.waiting.clear()
            self._notify()


def _ordering_key(document: Json) -> object:
    key = document.get("key"), document.get("key_base64")
    return None if key == (None, None) else (document["topic"], document["partition"], key)
