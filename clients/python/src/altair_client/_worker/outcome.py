"""Converts a handler's result or exception to the outcome of its job."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from traceback import format_exception_only, walk_tb
from typing import Literal, TypeAlias

from .._errors import Reject, Retry
from .._message import QueueMessage

Handler: TypeAlias = Callable[[QueueMessage], object]

_MAX_REASON_CHARS = 1000
_MAX_FRAMES = 5
# Too long for a retry, but still a valid duration. An invalid one would fail the whole settle request.
_MAX_DELAY = 365 * 86400


@dataclass(frozen=True)
class Outcome:
    """How a worker settles a message."""

    action: Literal["done", "release", "failed", "rejected"]
    delay: float | None = None
    """The seconds until a released message is redelivered."""
    reason: str | None = None
    """The text that the broker stores for a failed or rejected message."""
    error: BaseException | None = None
    """The exception with which the handler failed."""


DONE = Outcome("done")
RELEASE = Outcome("release")


class InvalidHandlerError(TypeError):
    """The handler's body has not run, so an acknowledgement would lose the message."""

    def __str__(self) -> str:
        return "the handler must be a function that does not yield; an async handler needs AsyncClient"


def check_handler(handler: Handler) -> None:
    """Fail early, because a handler that cannot be called would use up the attempts of every message."""
    try:
        inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(f"the handler must accept a message as its only argument: {error}") from None
    except ValueError:
        pass  # Some built-in functions have no signature.


def classify_result(result: object) -> Outcome:
    if result is None:
        return DONE
    if isinstance(result, Retry | Reject):
        return classify_exception(result)
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise InvalidHandlerError
    return DONE


def classify_exception(error: BaseException) -> Outcome:
    if isinstance(error, Retry):
        return Outcome("release", delay=min(error.delay, _MAX_DELAY))
    if isinstance(error, Reject):
        return Outcome("rejected", reason=_format_reason(str(error)))
    reason = _format_reason("".join(format_exception_only(error)).strip())
    return Outcome("failed", reason=reason, error=error)


def add_location(outcome: Outcome) -> Outcome:
    """Append the innermost frames of a failure to its reason, which is shortened if they would not fit."""
    if outcome.error is None or outcome.reason is None:
        return outcome
    # The first frame is the worker's call of the handler.
    frames = list(walk_tb(outcome.error.__traceback__))[1:][-_MAX_FRAMES:]
    location = "".join(
        f"\n  at {frame.f_code.co_name} ({Path(frame.f_code.co_filename).name}:{line})"
        for frame, line in reversed(frames)
    )[: _MAX_REASON_CHARS // 2]
    return replace(
        outcome, reason=_format_reason(outcome.reason[: _MAX_REASON_CHARS - len(location)] + location)
    )


def _format_reason(text: str) -> str:
    """Replace lone surrogates, as in undecodable file names, which a request cannot contain."""
    return text[:_MAX_REASON_CHARS].encode(errors="replace").decode()
