"""The options of `work`, and their validation."""

from collections.abc import Iterable
from datetime import timedelta
from typing import Protocol, TypedDict

from .._encoding import Duration, check_integer, path_segment, reject_unknown_options, to_seconds

MAX_RECEIVE = 10_000


class StopEvent(Protocol):
    def is_set(self) -> bool: ...


class WorkOptions(TypedDict, total=False):
    concurrency: int
    """The number of handlers that can run at once. Default: 1."""
    prefetch: int
    """The maximum number of messages of each queue that wait for a handler. Default: 1000."""
    lease: Duration | None
    """Default: the queue's lease."""
    time_limit: Duration | None
    """The time after which a job fails if its handler has not returned. Default: no limit."""
    decode: bool
    stop: StopEvent | None
    """An event from `threading`, `asyncio` or `multiprocessing` that stops the worker gracefully."""
    handle_signals: bool
    """Whether SIGINT and SIGTERM stop the worker. Default: True."""


class WorkerConfig:
    """The validated arguments of `work`, with durations in seconds."""

    def __init__(self, queue: str | Iterable[str], options: WorkOptions) -> None:
        reject_unknown_options(options, WorkOptions.__annotations__)
        self.queues = _parse_queues(queue)
        self.concurrency = check_integer("concurrency", options.get("concurrency", 1), 1, MAX_RECEIVE)
        self.prefetch = check_integer("prefetch", options.get("prefetch", 1000), 0, MAX_RECEIVE)
        self.lease = None if (lease := options.get("lease")) is None else to_seconds(lease)
        if self.lease is not None and not 1 <= self.lease <= 12 * 3600:
            raise ValueError(f"lease must be between 1 second and 12 hours, got {self.lease} seconds")
        self.time_limit = None if (limit := options.get("time_limit")) is None else _parse_time_limit(limit)
        self.decode = options.get("decode", False)
        self.stop_event = options.get("stop")
        self.handle_signals = options.get("handle_signals", True)


def _parse_queues(queue: str | Iterable[str]) -> list[str]:
    if isinstance(queue, set | frozenset):
        raise TypeError("the queues must be in priority order, so pass a list instead of a set")
    names = [queue] if isinstance(queue, str | bytes) or not isinstance(queue, Iterable) else list(queue)
    if not names:
        raise ValueError("at least one queue is required")
    for index, name in enumerate(names):
        path_segment(name)
        if name in names[:index]:
            raise ValueError(f"the queue {name!r} is listed twice")
    return names


def _parse_time_limit(limit: Duration) -> float:
    if isinstance(limit, bool) or not isinstance(limit, int | float | timedelta | str):
        raise TypeError(f'time_limit must be seconds, a timedelta or text such as "5m", got {limit!r}')
    try:
        seconds = to_seconds(limit)
    except ValueError as error:
        raise ValueError(f"invalid time_limit: {error}") from None
    if not seconds:
        raise ValueError("time_limit must be greater than 0; use None for no limit")
    return seconds
