"""Waits for conditions."""

import time
from collections.abc import Callable

TIMEOUT_SECS = 120
"""The time that a healthy cluster gets for a request, or to meet a condition."""
RETRY_TIMEOUT_SECS = 180
"""The time for which a request is repeated while a cluster recovers from a fault."""


class UnavailableError(Exception):
    """A request failed or a condition does not hold yet."""


def require(condition: object, problem: str) -> None:
    """Make `eventually` try again unless the condition holds."""
    if not condition:
        raise UnavailableError(problem)


def eventually[T](
    action: Callable[[], T],
    *,
    timeout_secs: float = RETRY_TIMEOUT_SECS,
    backoff_secs: float | Callable[[float, float], float] = lambda waited, _: min(0.1 + 0.3 * waited, 2),
    retry_on: tuple[type[Exception], ...] = (),
) -> T:
    """Repeat an action while it raises UnavailableError or one of `retry_on`, and return its result.

    The first attempt that starts after the timeout is the last, and its error is raised. The backoff is a
    constant, or a function of the seconds before the latest attempt and the seconds that this attempt took.
    """
    retriable: tuple[type[Exception], ...] = (UnavailableError, *retry_on)
    first = time.monotonic()
    while True:
        started = time.monotonic()
        try:
            return action()
        except retriable:
            if started - first >= timeout_secs:
                raise
        duration = time.monotonic() - started
        time.sleep(backoff_secs(started - first, duration) if callable(backoff_secs) else backoff_secs)


def wait_until(
    description: str,
    condition: Callable[..., object],
    *arguments: object,
    timeout_secs: float = TIMEOUT_SECS,
    backoff_secs: float = 0.05,
    retry_on: tuple[type[Exception], ...] = (),
) -> None:
    """Require that `condition(*arguments)` is `eventually` true."""
    eventually(
        lambda: require(condition(*arguments), f"timed out waiting until {description}"),
        timeout_secs=timeout_secs,
        backoff_secs=backoff_secs,
        retry_on=retry_on,
    )
