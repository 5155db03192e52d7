"""The leased messages of a worker."""

from collections import deque
from dataclasses import dataclass, field
from math import inf
from time import monotonic

from .._encoding import Json
from .._message import QueueMessage
from .outcome import RELEASE, Outcome

_MAX_BACKLOG_WAIT = 0.1


@dataclass(eq=False, slots=True)
class Job:
    """A leased message."""

    document: Json
    run: JobRun
    lease_deadline: float
    outcome: Outcome = RELEASE
    started_at: float = 0
    is_overdue: bool = False
    """The job has failed at the time limit, and its handler's result is ignored."""
    failed_at: float = inf
    """When the record of an overdue job was last failed."""
    first_refusal_time: float | None = None

    def is_lost(self) -> bool:
        return monotonic() >= self.lease_deadline

    def to_message(self) -> QueueMessage:
        return QueueMessage(self.document, self.is_lost, self.run.queue.name)


@dataclass(eq=False, slots=True)
class JobRun:
    """The jobs of one response with the same key, which run one at a time and in order."""

    queue: QueueBuffer
    key: object
    """The ordering key, or the identity of a record that has none."""
    is_ordered: bool
    received_at: float
    waiting: deque[Job] = field(default_factory=deque)
    current: Job | None = None
    successor: JobRun | None = None
    """A redelivery of the key, which waits for the handler of `current`."""


@dataclass(eq=False, slots=True)
class QueueBuffer:
    """The jobs of one queue."""

    name: str
    ready: deque[JobRun] = field(default_factory=deque)
    """The runs whose next job needs only a free handler."""
    waiting: int = 0
    finished: deque[Job] = field(default_factory=deque)
    """The jobs whose outcomes are not yet sent."""
    key_count: int = 1
    """The number of runs in the last response that had any."""
    may_have_backlog: bool = True
    """The last response was full, or the worker has not been polling the queue."""
    backlog_deadline: float = inf

    def record_response(self, is_full: bool) -> None:
        self.may_have_backlog, self.backlog_deadline = is_full, inf

    def blocks_lower_queues(self, now: float, has_free_handler: bool = True) -> bool:
        """Return whether to wait for the next response. The wait is bounded once it idles a handler."""
        if self.may_have_backlog and has_free_handler and self.backlog_deadline == inf:
            self.backlog_deadline = now + _MAX_BACKLOG_WAIT
        return self.may_have_backlog and now < self.backlog_deadline
