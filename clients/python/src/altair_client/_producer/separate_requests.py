"""Writes through the operation that every broker version has."""

import asyncio
from time import monotonic

from .._broker_pool import BrokerPool, Request
from .._responses import RECEIPT
from .._retries import RetryingCall, new_idempotency_key
from .calls import CallGroup


async def send_separately(pool: BrokerPool, group: CallGroup) -> None:
    """Settle the calls of a group, one request at a time."""
    for call in group.calls:
        if call.result.done():
            continue
        headers = {"idempotency-key": new_idempotency_key(), **call.headers}
        request = Request("POST", "/messages", b"{%b}" % call.fields, headers, shape=RECEIPT)
        deadline = max(call.deadline, max(call.called_at, group.unblocked_at) + pool.timeout)
        sending = call.context.run(asyncio.create_task, RetryingCall(pool, request, deadline).run())
        try:
            await asyncio.wait([sending, call.result], return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                call.resolve(sending.result())
                group.has_succeeded, group.unblocked_at = True, monotonic()
        except Exception as error:
            call.reject(error)
        finally:
            sending.cancel()
