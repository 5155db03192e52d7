"""The process's background event loop. It runs blocking calls, and the I/O of workers and subscriptions."""

import asyncio
import os
import selectors
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from typing import Any

pinned: set[object] = set()
"""Objects that must not be finalized at exit, or in a forked child, which shares its parent's connections."""

_loops: dict[int, _BackgroundLoop] = {}
"""By process ID, because a forked child has no I/O thread, and uWSGI forks without running fork handlers."""


class _BackgroundLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        # Unlike epoll, poll has no kernel state that a forked child could change.
        super().__init__(getattr(selectors, "PollSelector", selectors.SelectSelector)())
        self.pinned = pinned  # Python never finalizes objects that a daemon thread's stack refers to.
        self.thread = threading.Thread(target=self.run_forever, name="altair-io", daemon=True)

    def run_in_executor[T, *Arguments](
        self, executor: Executor | None, func: Callable[[*Arguments], T], *args: *Arguments
    ) -> asyncio.Future[T]:
        try:
            return super().run_in_executor(executor, func, *args)
        except RuntimeError:
            # Executors shut down when the main thread ends, but other threads still resolve host names.
            future: asyncio.Future[T] = self.create_future()
            future.set_result(func(*args))
            return future


def get_loop() -> asyncio.AbstractEventLoop:
    if not (loop := current_loop()):
        # A lock could be inherited in its locked state, so the thread that loses the race stops its loop.
        started = _BackgroundLoop()
        started.thread.start()
        if (loop := _loops.setdefault(os.getpid(), started)) is not started:
            started.call_soon_threadsafe(started.stop)
            started.thread.join()
            started.close()
    return loop


def current_loop() -> _BackgroundLoop | None:
    return _loops.get(os.getpid())


def is_current_thread() -> bool:
    # Under gevent, every greenlet sees the loop as running, but has its own thread ID.
    return (loop := current_loop()) is not None and loop.thread.ident == threading.get_ident()


def submit[T](coroutine: Coroutine[Any, Any, T]) -> Future[T]:
    return asyncio.run_coroutine_threadsafe(coroutine, get_loop())


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Block until the coroutine ends. An interruption, such as Ctrl-C, cancels it."""
    if is_current_thread():
        coroutine.close()
        raise RuntimeError(
            "a blocking call on the client's I/O thread, as from a log handler, would deadlock"
        )
    future = submit(coroutine)
    try:
        return future.result()
    finally:
        future.cancel()


async def run_async[T](coroutine: Coroutine[Any, Any, T]) -> T:
    return await asyncio.wrap_future(submit(coroutine))


async def wait_for_event(event: asyncio.Event, timeout: float) -> None:
    """Wait for the event or the timeout, then clear the event."""
    timer = asyncio.get_running_loop().call_later(timeout, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
        event.clear()


def _reset_after_fork() -> None:
    """Forget the loops of the ancestors, whose process IDs can be reused."""
    pinned.update(_loops.values())
    _loops.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
