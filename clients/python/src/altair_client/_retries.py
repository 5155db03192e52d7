"""Retries a request until the client's timeout."""

import asyncio
import random
import re
import secrets
from time import monotonic

from ._broker_pool import ATTEMPT_TIMEOUT, LIVENESS_TIMEOUT, BrokerPool, Request, connection_error
from ._encoding import Json
from ._errors import AltairError

_MAX_LONG_POLL = 20.0
MIN_ATTEMPT_TIME = 0.025
_CONDITION_FAILED = "ALT-3016"
_INVALID_REQUEST = "ALT-1001"


def backoff(failures: int) -> float:
    return min(0.025 * 2.0 ** min(failures, 6), 1.0) * random.uniform(0.5, 1)


def is_transient(error: AltairError) -> bool:
    """Return whether a request that is safe to repeat should be repeated."""
    return error.retriable or (not error.definite and error.status >= 500)


class FailoverPolicy:
    """Decides on errors that no broker sent, such as an untrusted certificate or a proxy's 404."""

    def __init__(self, pool: BrokerPool) -> None:
        self._pool = pool
        self._rejected_urls: set[str] = set()
        self.has_connected = False
        """Once the configuration is known to work, only a broker's own error is permanent."""

    def has_alternative(self, error: AltairError, cursor: int) -> bool:
        """Return whether an error that is not retriable may not occur at another address, or later."""
        if error.code:
            return False
        self._rejected_urls.add(self._pool.url_at(cursor))
        return self.has_connected or not self._rejected_urls.issuperset(self._pool.urls)

    def should_retry(self, error: AltairError, cursor: int) -> bool:
        """Return whether a worker or a subscription continues after the error."""
        return is_transient(error) or self.has_alternative(error, cursor)


class RetryingCall:
    """One request and the history of its attempts."""

    def __init__(self, pool: BrokerPool, request: Request, deadline: float | None = None) -> None:
        self._pool = pool
        self._request = request
        self._first_attempt_time = monotonic()
        self._deadline = deadline or monotonic() + pool.timeout
        self._is_write = "idempotency-key" in request.headers
        self._is_idempotent = self._is_write or request.method == "GET" or request.is_idempotent
        self._has_unknown_attempt = False
        self._failures = 0
        self._policy = FailoverPolicy(pool)

    async def run(self) -> Json:
        if not self._is_idempotent:
            await self._select_live_broker()
        if monotonic() >= self._deadline:
            raise timed_out_before_send_error()
        while True:
            cursor = self._pool.cursor
            try:
                response = await self._attempt(cursor)
            except AltairError as error:
                if self._request.stream:
                    self._request.stream.on_failed_attempt(error)
                may_succeed = error.retriable or self._policy.has_alternative(error, cursor)
                can_retry = may_succeed and (self._is_idempotent or error.definite)
                if not can_retry or not await self._back_off(cursor, error.retry_after):
                    self._correct_outcome(error)
                    raise
                self._has_unknown_attempt |= self._is_write and not error.definite
            else:
                if not await self._should_complete_batch(response, cursor):
                    return response

    async def _select_live_broker(self) -> None:
        """Keep a request that cannot be repeated away from a hung broker."""
        for _ in self._pool.urls[1:]:
            cursor = self._pool.cursor
            if await self._pool.is_live(cursor):
                return
            self._pool.fail_over(cursor)

    async def _attempt(self, cursor: int) -> Json:
        request, timeout = self._request, self._deadline - monotonic()
        if request.stream:
            request.body = request.stream.next_body()
        if self._is_idempotent:
            is_long_poll = bool(re.search("[?&]wait=", request.path))
            timeout = min(timeout, ATTEMPT_TIMEOUT + is_long_poll * _MAX_LONG_POLL)
        if self._has_unknown_attempt and request.method != "POST":
            # The broker uses the age to tell whether it may have forgotten the idempotency key.
            age = monotonic() - self._first_attempt_time
            request.headers["altair-retry-age-ms"] = str(int(age * 1000) + 1)
        if self._is_idempotent and len(self._pool.urls) > 1:
            return await self._send_while_live(timeout, cursor)
        return await self._pool.send(request, timeout, cursor)

    async def _send_while_live(self, timeout: float, cursor: int) -> Json:
        sending = asyncio.create_task(self._pool.send(self._request, timeout, cursor))
        try:
            while not sending.done():
                await asyncio.wait([sending], timeout=LIVENESS_TIMEOUT)
                if not (sending.done() or await self._pool.is_live(cursor) or sending.done()):
                    self._pool.metrics.request_errors += 1
                    self._pool.fail_over(cursor)
                    raise connection_error(self._pool.url_at(cursor), TimeoutError())
            return sending.result()
        finally:
            sending.cancel()

    async def _should_complete_batch(self, response: Json, cursor: int) -> bool:
        """Back off if a batch was written in part. A retry writes only the missing records."""
        results = response.get("results", ()) if self._is_write else ()
        problems = [result["error"] for result in results if result.get("error")]
        if any(problem["retriable"] for problem in problems) and await self._back_off(cursor, 0):
            self._has_unknown_attempt = True
            return True
        for problem in problems:
            problem["definite"] &= not self._has_unknown_attempt
        return False

    async def _back_off(self, cursor: int, retry_after: float) -> bool:
        """Return False if too little time remains for another attempt, whose timeout would hide the error."""
        self._failures += 1
        has_untried_broker = cursor != self._pool.cursor and self._failures % len(self._pool.urls) != 0
        delay = 0 if has_untried_broker else retry_after or backoff(self._failures)
        if monotonic() + delay >= self._deadline - MIN_ATTEMPT_TIME:
            return False
        await asyncio.sleep(delay)
        self._pool.metrics.retries += 1
        return True

    def _correct_outcome(self, error: AltairError) -> None:
        """Raise an indefinite error instead of `error` if an earlier attempt may have been applied."""
        # A key never returns to an earlier offset, so a failed if_offset remains definite.
        is_final = error.code == _CONDITION_FAILED and self._request.headers.get("if-match", "*") != "*"
        if (
            self._has_unknown_attempt
            and not is_final
            and (corrected := after_unknown_attempt(error)) is not error
        ):
            raise corrected


def after_unknown_attempt(error: AltairError) -> AltairError:
    """Return the error of a write if an attempt before the one that failed may have been applied."""
    # The broker can close the connection while it receives an oversized request, but never applies one.
    if not error.definite or (error.status == 413 and error.code == _INVALID_REQUEST):
        return error
    problem = {
        "code": "ALT-3006",
        "detail": "the write may or may not have been applied",
        "reason": f"an earlier attempt got no definite response, and the last one failed: {error}",
        "status": error.status,
    }
    corrected = AltairError(problem)
    corrected.__cause__ = error
    return corrected


def timed_out_before_send_error() -> AltairError:
    detail = "the request timed out while waiting for a broker or for earlier writes of its key"
    return AltairError({"detail": detail, "retriable": True, "definite": True})


def new_idempotency_key() -> str:
    """Return a key whose prefix tells the broker that it must not evict the keys of applications."""
    return f"altair-sdk:{secrets.token_hex(16)}"
