"""Sends outcomes and lease renewals in batches, one request at a time, so that outcomes stay in order."""

import asyncio
from collections.abc import Callable
from itertools import islice
from time import monotonic

from .. import _responses
from .._broker_pool import ATTEMPT_TIMEOUT, BrokerPool, Request
from .._encoding import Json, encode_json, format_duration
from .._errors import AltairError, logger
from .._io_thread import wait_for_event
from .._message import Message
from .._retries import backoff, is_transient
from .jobs import Job, QueueBuffer
from .outcome import RELEASE, Outcome
from .scheduler import JobScheduler

_MAX_BATCH = 5000  # Outcomes and renewals together must not exceed the broker's limit of 10,000.
_MIN_RETRY_PERIOD = 60.0
_MAX_RENEWAL_BACKOFF = 1.0
_LEASE_LOST_CODES = ("ALT-8102", "ALT-8103")
_ARGUMENT_FIELDS = {"release": "after", "failed": "reason", "rejected": "reason"}


class Settler:
    def __init__(
        self,
        pool: BrokerPool,
        queue_path: str,
        lease: float,
        scheduler: JobScheduler,
        queue: QueueBuffer,
        on_fatal: Callable[[AltairError], None],
    ) -> None:
        self._pool = pool
        self._path = f"{queue_path}/settle"
        self._lease = lease
        self._scheduler = scheduler
        self._finished = queue.finished
        self._on_fatal = on_fatal
        self._due_renewals: set[Job] = set()
        self.unsettled: set[Job] = set()

    async def run(self, wakeup: asyncio.Event) -> None:
        """Run until cancelled. `wakeup` signals finished jobs."""
        next_renewal, failures = 0.0, 0
        while True:
            if monotonic() >= next_renewal:
                next_renewal = monotonic() + self._lease / 3
                self._due_renewals = {job for job in self.unsettled if job.lease_deadline}
            if not self._finished and not self._due_renewals:
                await wait_for_event(wakeup, next_renewal - monotonic())
                continue
            cursor = self._pool.cursor
            transient_error = await self._settle_batch(cursor)
            failures = failures + 1 if transient_error else 0
            if transient_error:
                self._pool.fail_over(cursor)
                self._pool.metrics.retries += 1
                delay = min(transient_error.retry_after or backoff(failures), self._lease / 3)
                await asyncio.sleep(min(delay, _MAX_RENEWAL_BACKOFF) if self._due_renewals else delay)

    async def _settle_batch(self, cursor: int) -> AltairError | None:
        body, finished = self._take_outcomes()
        self._due_renewals.difference_update(finished)
        renewed = list(islice(self._due_renewals, _MAX_BATCH))
        tokens = [job.document["lease"] for job in renewed]
        if renewed:
            body |= {"extend": tokens, "by": format_duration(self._lease)}
        sent_at = monotonic()
        errors = await self._send(body, finished + renewed, cursor)
        for job, token in zip(renewed, tokens, strict=True):
            if job.document["lease"] == token:  # Otherwise, the job has adopted a newer lease.
                self._record_renewal(job, errors.get(job), sent_at)
        retries = [job for job in finished if job in errors and self._handle_refusal(job, errors[job])]
        confirmed = set(finished).difference(retries)
        self.unsettled -= confirmed
        self._finished.extendleft(reversed(retries))
        self._scheduler.confirm(confirmed)
        return next(filter(_is_transient, errors.values()), None)

    def _take_outcomes(self) -> tuple[dict[str, Json], list[Job]]:
        """Take finished jobs until one needs a different `after` or `reason`."""
        body: dict[str, Json] = {}
        jobs: list[Job] = []
        queue = self._finished
        while queue and len(jobs) < _MAX_BATCH:
            outcome = queue[0].outcome
            if name := _ARGUMENT_FIELDS.get(outcome.action):
                argument = outcome.reason if outcome.delay is None else format_duration(outcome.delay)
                if body.setdefault(name, argument) != argument:
                    break
            jobs.append(queue.popleft())
            body.setdefault(outcome.action, []).append(jobs[-1].document["lease"])
        return {name: value for name, value in body.items() if value}, jobs

    async def _send(self, body: Json, jobs: list[Job], cursor: int) -> dict[Job, AltairError]:
        timeout = min(max(self._lease / 3, 2), ATTEMPT_TIMEOUT)
        request = Request("POST", self._path, encode_json(body), shape=_responses.SETTLED)
        try:
            response = await self._pool.send(request, timeout, cursor)
        except AltairError as error:
            if error.code and error.status in (401, 403):
                self._on_fatal(error)
            return dict.fromkeys(jobs, error)
        errors = {refusal["lease"]: AltairError(refusal["error"]) for refusal in response["refused"]}
        return {job: errors[job.document["lease"]] for job in jobs if job.document["lease"] in errors}

    def _record_renewal(self, job: Job, error: AltairError | None, sent_at: float) -> None:
        if error is None:
            # A handler may have seen that the lease was lost, so a late confirmation does not restore it.
            if not job.is_lost():
                job.lease_deadline = sent_at + self._lease
        elif error.code in _LEASE_LOST_CODES:
            self._scheduler.mark_lost(job)
        elif _is_transient(error):
            return
        else:
            logger.warning("cannot renew the lease of %s: %s", Message(job.document), error)
        self._due_renewals.discard(job)

    def _handle_refusal(self, job: Job, error: AltairError) -> bool:
        """Return whether to send the job's outcome again."""
        outcome, is_lost = job.outcome, error.code in _LEASE_LOST_CODES
        if _is_transient(error) and not is_lost:
            job.first_refusal_time = job.first_refusal_time or monotonic()
            if monotonic() - job.first_refusal_time < max(self._lease, _MIN_RETRY_PERIOD):
                return True
        self._scheduler.mark_lost(job)
        if not job.started_at or outcome is RELEASE:
            return False
        logger.warning("cannot settle %s as %s: %s", Message(job.document), outcome.action, error)
        if is_lost or _is_transient(error) or outcome.action in ("done", "failed"):
            return False
        # The queue has no dead-letter topic, or the delay is too long.
        reason = outcome.reason if outcome.action == "rejected" else error.message
        job.outcome = Outcome("failed", reason=reason)
        return True


def _is_transient(error: AltairError) -> bool:
    """Only a broker can refuse an outcome or a renewal, so an error without a code is retried too."""
    return not error.code or is_transient(error)
