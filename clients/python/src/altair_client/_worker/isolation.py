"""The worker's side of "Crash isolation" in docs/protocol.md."""

import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

from .._errors import logger
from .jobs import QueueBuffer

type WorkerState = Literal["working", "isolating", "empty"]

_REPORT_INTERVAL = 1.0


def create_worker_id() -> str:
    host = re.sub(r"[^A-Za-z0-9._-]", "_", socket.gethostname())[:64]
    return f"{host}-{os.getpid()}-{os.urandom(4).hex()}"


class WorkerCounter:
    """Warns once if workers share a process, because neither can then run a job alone."""

    def __init__(self) -> None:
        self._process_ids: list[int] = []
        """One per worker. A forked child inherits the entries, but not the workers."""
        self._has_warned = False

    @contextmanager
    def running(self) -> Iterator[None]:
        """Count a worker. Only the I/O thread calls this."""
        process_id = os.getpid()
        if process_id in self._process_ids and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "another queue worker runs in this process, so a job can be dead-lettered for "
                "a crash that the other worker caused; use one worker with several queues, "
                "or one process per worker"
            )
        self._process_ids.append(process_id)
        try:
            yield
        finally:
            self._process_ids.remove(process_id)


class CrashIsolation:
    """Decides which state each receive request reports. All queues of a worker share it."""

    def __init__(self) -> None:
        self.queue: QueueBuffer | None = None
        """The queue that began the isolation, or None while the worker is `working`."""
        self._deadline = 0.0
        self._in_flight: dict[QueueBuffer, WorkerState] = {}
        self._next_report: dict[QueueBuffer, float] = {}

    def select_state(self, queue: QueueBuffer, is_drained: bool, now: float) -> WorkerState | None:
        """Return the state for the queue's next request, or None if no request is due."""
        if now >= self._deadline and "empty" not in self._in_flight.values():
            self.queue = None
        if self.queue is None:
            return "working"
        if queue is self.queue and is_drained and "working" not in self._in_flight.values():
            return "empty"
        return "isolating" if now >= self._next_report.get(queue, now) else None

    def record_request(self, queue: QueueBuffer, state: WorkerState, now: float) -> None:
        self._in_flight[queue] = state
        if state == "isolating":
            self._next_report[queue] = now + _REPORT_INTERVAL

    def record_response(self, queue: QueueBuffer, isolate_ms: int | None, now: float) -> None:
        """Treat a failed request as a response without an isolation time."""
        state = self._in_flight.pop(queue, None)
        if state == "working" and self.queue is None:
            self._next_report.clear()
        elif state != "empty":
            return
        self.queue = queue if isolate_ms else None
        self._deadline = now + (isolate_ms or 0) / 1000
