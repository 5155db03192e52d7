"""Blocking and asyncio clients for the Altair message broker."""

from ._async_client import AsyncClient
from ._broker_pool import Metrics
from ._client import Client
from ._errors import AltairError, BatchError, Reject, Retry
from ._message import Decoded, Message, QueueMessage
from ._record import Receipt, Record
from ._stream import MissedRange
from ._subscription import AsyncSubscription, Subscription
from ._webhook import WebhookVerificationError, verify_webhook

__all__ = [
    "AltairError",
    "AsyncClient",
    "AsyncSubscription",
    "BatchError",
    "Client",
    "Decoded",
    "Message",
    "Metrics",
    "MissedRange",
    "QueueMessage",
    "Receipt",
    "Record",
    "Reject",
    "Retry",
    "Subscription",
    "WebhookVerificationError",
    "verify_webhook",
]
