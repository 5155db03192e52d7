"""Sends writes with idempotency keys, and keeps concurrent writes of one key in call order."""

import asyncio
import secrets
from collections.abc import Iterable
from time import monotonic

from ._broker_pool import BrokerPool, Request
from ._encoding import Json
from ._retries import RetryingCall


class OrderedWriter:
    def __init__(self, pool: BrokerPool) -> None:
        self._pool = pool
        self._last_writes: dict[object, asyncio.Future[float]] = {}
        """Each future yields the time when that write or one before it last succeeded, or 0."""

    async def write(
        self, request: Request, topic: str, ordering_keys: Iterable[object], count: int = 1
    ) -> Json:
        request.headers.setdefault("idempotency-key", secrets.token_hex(16))
        loop, called_at = asyncio.get_running_loop(), monotonic()
        keys = {(loop, topic, key) for key in ordering_keys}
        earlier = asyncio.gather(*{self._last_writes[key] for key in keys if key in self._last_writes})
        turn: asyncio.Future[float] = loop.create_future()
        self._last_writes.update(dict.fromkeys(keys, turn))
        written = 0

        def end_turn(_: object) -> None:
            turn.set_result(monotonic() if written else max(earlier.result(), default=0))
            for key in keys:
                if self._last_writes[key] is turn:
                    del self._last_writes[key]

        try:
            # Only the time spent behind writes that fail counts against the timeout.
            start_time = max([called_at, *await asyncio.shield(earlier)])
            response = await RetryingCall(self._pool, request, start_time).run()
            written = count - sum(bool(result.get("error")) for result in response.get("results", ()))
            return response
        finally:
            self._pool.metrics.messages_produced += written
            self._pool.metrics.messages_failed += count - written
            # If this write was cancelled, later writes must still wait for the earlier ones.
            earlier.add_done_callback(end_turn)
