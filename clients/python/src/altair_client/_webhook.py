"""Verifies Standard Webhooks signatures."""

import hmac
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Protocol

from ._encoding import Binary, Duration, to_bytes, to_seconds


class WebhookVerificationError(Exception):
    """The request was not signed with the secret, or was not signed recently."""


class HttpHeaders(Protocol):
    def items(self) -> Iterable[tuple[str, str]]: ...


def verify_webhook(
    secret: str, headers: HttpHeaders, body: Binary | str, *, tolerance: Duration = 300
) -> None:
    """Raise `WebhookVerificationError` unless the raw body was signed with the subscription's secret.

    `tolerance` limits how far the request's timestamp can be from the current time, to prevent replays.
    """
    key = _decode_secret(secret)
    values = {name.lower(): value for name, value in headers.items()}
    names = ("webhook-id", "webhook-timestamp", "webhook-signature")
    for name in names:
        if not values.get(name) or not values[name].isascii():
            raise WebhookVerificationError(f"the {name} header is missing or invalid")
    message_id, timestamp, signatures = (values[name] for name in names)
    if not re.fullmatch("[0-9]{1,18}", timestamp) or abs(time.time() - int(timestamp)) > to_seconds(
        tolerance
    ):
        raise WebhookVerificationError("the webhook-timestamp header is not close to the current time")
    content = f"{message_id}.{timestamp}.".encode() + to_bytes(body, "the raw request body")
    expected = "v1," + b64encode(hmac.digest(key, content, "sha256")).decode()
    if not any(hmac.compare_digest(expected, signature) for signature in signatures.split()):
        raise WebhookVerificationError("no signature matches the secret and the body")


def _decode_secret(secret: str) -> bytes:
    encoded = secret.strip().removeprefix("whsec_") if isinstance(secret, str) else ""
    try:
        key = b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except ValueError:
        key = b""
    if not key:
        raise ValueError("the webhook secret must be a str: whsec_ followed by base64")
    return key
