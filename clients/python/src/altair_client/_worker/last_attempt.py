"""Isolates a record on its last attempt, so that a crash dead-letters no other record."""

from collections import deque

from .jobs import Job, JobRun

_RECEIVE_PAUSE = 1.0
SURPLUS_DELAY = 5.0
"""Delays a second such job. After only the pause, the worker would receive nothing else."""
_MAX_SETTLE_WAIT = 2.0


class LastAttemptGuard:
    """Holds at most one such job, from its receipt until its outcome is confirmed."""

    def __init__(self) -> None:
        self.job: Job | None = None
        self.ready: deque[JobRun] = deque()
        """The job's run, while it needs only a free handler."""
        self._paused_until = 0.0
        self._finished_at: float | None = None

    def admit(self, job: Job) -> bool:
        if self.job is None:
            self.job, self._finished_at = job, None
        return self.job is job

    def pause_receiving(self, now: float) -> None:
        self._paused_until = now + _RECEIVE_PAUSE

    def can_receive(self, now: float) -> bool:
        is_recent = self.job and now < self.job.run.received_at + _RECEIVE_PAUSE
        return now >= self._paused_until and not is_recent

    def record_finish(self, now: float) -> None:
        self._finished_at = now

    def blocks_handlers(self, now: float, has_unconfirmed_outcomes: bool) -> bool:
        """Return whether no job can start, because its crash would lose an outcome.

        The held job waits for the outcomes of earlier jobs, and later jobs wait for its outcome.
        """
        if self.ready:
            return has_unconfirmed_outcomes and now < self.ready[0].received_at + _MAX_SETTLE_WAIT
        return self._finished_at is not None and now < self._finished_at + _MAX_SETTLE_WAIT
