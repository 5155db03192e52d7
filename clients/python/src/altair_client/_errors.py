"""Errors of requests, and the exceptions with which a handler settles a message."""

import logging
from collections.abc import Sequence

from ._encoding import Duration, Json, to_seconds
from ._record import Receipt

logger = logging.getLogger("altair_client")


class AltairError(Exception):
    """A failed request, with its cause and a suggested fix."""

    def __init__(self, problem: Json) -> None:
        super().__init__(problem)
        self.message: str = problem.get("detail") or problem.get("title") or "the request failed"
        self.code: str = problem.get("code") or ""
        """Such as ALT-2001. Empty if no broker responded."""
        self.reason: str = problem.get("reason") or ""
        self.hint: str = problem.get("hint") or ""
        self.status: int = problem.get("status", 0)
        """The HTTP status, or 0 if there was no response."""
        self.retriable: bool = problem.get("retriable", False)
        """True if the same request may succeed later."""
        self.definite: bool = problem.get("definite", False)
        """True if the request is known to have had no effect."""
        self.retry_after: float = 0
        """The backoff that the broker requested, in seconds."""

    def __str__(self) -> str:
        text = ": ".join(part for part in (self.code, self.message, self.reason) if part)
        return f"{text} (hint: {self.hint})" if self.hint else text


class BatchError(AltairError):
    """Some records of a batch failed. `results` has a receipt or an error for each record."""

    def __init__(self, results: Sequence[Receipt | AltairError]) -> None:
        errors = [result for result in results if isinstance(result, AltairError)]
        super().__init__(errors[0].args[0])
        self.message = f"{len(errors)} of {len(results)} records failed: {self.message}"
        self.definite = sum(error.definite for error in errors) == len(results)
        self.results = results
        self.args = (results,)  # Unpickling passes these to the constructor.


class Retry(Exception):  # noqa: N818 (not an error)
    """Raised by a handler to get the message again after a delay, without counting a failure."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay = to_seconds(delay)


class Reject(Exception):  # noqa: N818 (not an error)
    """Raised by a handler to dead-letter the message. The argument is stored as the reason."""
