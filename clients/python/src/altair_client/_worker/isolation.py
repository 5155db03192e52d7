"""The worker's side of "Crash isolation" in docs/protocol.md."""

import os
import re
import socket
from typing import Literal, TypeAlias

from .jobs import QueueBuffer

WorkerState: TypeAlias = Literal["working", "isolating", "empty"]

_REPORT_INTERVAL = 1.0


def create_worker_id() -> str:
    host = re.sub(r"[^A-Za-z0-9._-]", "_", socket.gethostname())[:64]
    return f"{host}-{os.getpid()}-{os.urandom(4).hex()}"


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
