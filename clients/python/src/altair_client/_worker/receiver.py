"""Receives the messages of one queue."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from time import monotonic

from .. import _responses
from .._broker_pool import ATTEMPT_TIMEOUT, BrokerPool, Request
from .._encoding import Json, encode_json, format_duration, path_segment
from .._errors import AltairError, logger
from .._io_thread import wait_for_event
from .._retries import FailoverPolicy, backoff
from .jobs import Job, QueueBuffer
from .scheduler import JobScheduler

# Short, because a stop awaits the receive in flight. Aborting it would let the leases in transit expire.
_RECEIVE_WAIT = 1.0
# Lower queues wait for a response from a queue that may have a backlog, so an empty one must come soon.
_BACKLOG_RECEIVE_WAIT = 0.02


class Receiver:
    """Retries transient errors until the worker stops, and raises permanent ones."""

    def __init__(
        self,
        pool: BrokerPool,
        policy: FailoverPolicy,
        scheduler: JobScheduler,
        queue: QueueBuffer,
        wakeup: asyncio.Event,
    ) -> None:
        self._pool = pool
        self._policy = policy
        self._scheduler = scheduler
        self._queue = queue
        self._wakeup = wakeup
        self._failures = 0
        self.path = f"/queues/{path_segment(queue.name)}"

    async def describe_queue(self) -> Json:
        """Return None if the worker stops first."""
        while not self._scheduler.is_stopping:
            if description := await self._send(Request("GET", self.path, shape=_responses.QUEUE)):
                return description
        return None

    async def run(
        self,
        lease: float,
        is_keyed: bool,
        decode: bool,
        has_lower_queues: bool,
        on_received: Callable[[list[Job]], None],
    ) -> None:
        path, queue = f"{self.path}/receive" + ("?decode=true" if decode else ""), self._queue
        lease_text = format_duration(lease)
        while not self._scheduler.is_stopping:
            if not (plan := self._scheduler.plan_receive(queue, is_keyed)):
                await self._wakeup.wait()
                self._wakeup.clear()
                continue
            wait = _BACKLOG_RECEIVE_WAIT if has_lower_queues and queue.may_have_backlog else _RECEIVE_WAIT
            wait = wait if plan.state == "working" else 0
            body = {
                "wait": format_duration(wait),
                "lease": lease_text,
                "in_order": plan.in_order,
                "max": plan.max_count,
            }
            headers = {"altair-worker": plan.status}
            sent_at, cursor = monotonic(), self._pool.cursor
            response = await self._send(
                Request("POST", path, encode_json(body), headers, shape=_responses.RECEIVED)
            )
            if response is None:
                continue
            documents = response["messages"]
            self._pool.metrics.messages_consumed += len(documents)
            if documents and plan.state == "empty":
                await self._confirm_suspect(documents[0]["lease"], lease)
            on_received(self._scheduler.add(queue, response, plan, lease, is_keyed))
            is_empty = not documents and "isolate_ms" not in response
            if is_empty and wait == _RECEIVE_WAIT and monotonic() - sent_at < wait / 2:
                self._pool.fail_over(cursor)  # A broker that is shutting down responds without waiting.
                await asyncio.sleep(0.1)

    async def _confirm_suspect(self, token: str, lease: float) -> None:
        """Renew the lease, because the broker blames a suspect only if it is known to have arrived."""
        body = encode_json({"extend": [token], "by": format_duration(lease)})
        request = Request("POST", f"{self.path}/settle", body, shape=_responses.SETTLED)
        with suppress(AltairError):
            await self._pool.send(request, min(lease / 3, ATTEMPT_TIMEOUT), self._pool.cursor)

    async def _send(self, request: Request) -> Json:
        """Make one attempt. After a transient error, back off and return None."""
        cursor = self._pool.cursor
        try:
            response = await self._pool.send(request, ATTEMPT_TIMEOUT, cursor)
        except AltairError as error:
            if not self._policy.should_retry(error, cursor):
                raise
            await self._back_off(error, cursor)
            return None
        self._failures, self._policy.has_connected = 0, True
        return response

    async def _back_off(self, error: AltairError, cursor: int) -> None:
        self._scheduler.skip_queue(self._queue)
        self._failures += 1
        # Log once every address has failed, and then about once a minute.
        if (self._failures - len(self._pool.urls)) % 80 == 0:
            logger.warning("cannot receive messages from %s; retrying: %s", self._queue.name, error)
        self._pool.fail_over(cursor)
        self._pool.metrics.retries += 1
        deadline = monotonic() + (error.retry_after or backoff(self._failures))
        while not self._scheduler.is_stopping and monotonic() < deadline:
            await wait_for_event(self._wakeup, deadline - monotonic())
