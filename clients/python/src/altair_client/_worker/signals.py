"""Stops the process's workers on SIGINT and SIGTERM, while at least one of them runs on the main thread."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import Any

_workers: dict[Callable[[], None], bool] = {}
"""The stop function of each worker, and whether the worker runs on the main thread."""
_previous_handlers: dict[int, Any] = {}
_received_signals: set[int] = set()


@contextmanager
def stop_on_signals(stop: Callable[[], None]) -> Iterator[None]:
    is_main_thread = _workers[stop] = threading.current_thread() is threading.main_thread()
    try:
        if is_main_thread:
            _install_handlers()
        yield
    finally:
        _workers.pop(stop, None)
        if is_main_thread and not any(_workers.copy().values()):
            _restore_handlers()


def _install_handlers() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        previous = signal.getsignal(number)
        if number not in _previous_handlers and previous not in (None, signal.SIG_IGN, _handle_signal):
            _previous_handlers[number] = previous
            signal.signal(number, _handle_signal)


def _handle_signal(number: int, frame: FrameType | None) -> None:
    earlier_signals = _received_signals.copy()
    _received_signals.add(number)
    for stop in _workers.copy():
        stop()
    previous = _previous_handlers.get(number)
    if _is_standard_interrupt_handler(previous):
        if earlier_signals:
            raise KeyboardInterrupt
    elif callable(previous):
        previous(number, frame)
    elif number in earlier_signals:
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        os._exit(128 + number)  # The default action does not end a container's first process.


def _is_standard_interrupt_handler(handler: object) -> bool:
    """Recognize Python's handler for Ctrl-C, and the one that `asyncio.run` installs."""
    is_from_asyncio = isinstance(handler, partial) and handler.func.__module__ == "asyncio.runners"
    return is_from_asyncio or handler is signal.default_int_handler


def was_signalled() -> bool:
    return bool(_received_signals)


def _restore_handlers() -> None:
    for number, previous in _previous_handlers.items():
        if signal.getsignal(number) is _handle_signal:
            signal.signal(number, previous)
    _previous_handlers.clear()
    _received_signals.clear()


def _reset_after_fork() -> None:
    """Let SIGTERM end a process that a handler starts with `multiprocessing`."""
    _workers.clear()
    _restore_handlers()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
