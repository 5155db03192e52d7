"""Threads that keep a workload running during a scenario."""

import threading
from collections.abc import Callable
from types import TracebackType


class BackgroundThreads:
    """A context manager for threads that run until it exits."""

    def __init__(self) -> None:
        """Start with no threads."""
        self.stopped = threading.Event()
        self.threads: list[threading.Thread] = []

    def __enter__(self) -> BackgroundThreads:
        """Return this object."""
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Signal all threads to stop, and join them."""
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def spawn(self, target: Callable[[], None]) -> None:
        """Run `target` in a new thread."""
        thread = threading.Thread(target=target, daemon=True)
        self.threads.append(thread)
        thread.start()
