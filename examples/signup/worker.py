"""A worker that pretends to send welcome emails. The address's domain selects the outcome."""

import logging
import os

from altair_client import Client, QueueMessage, Reject, Retry

log = logging.getLogger("welcome")


def send_welcome(message: QueueMessage) -> None:
    """Process one job. Returning acknowledges it."""
    email = message.json()["email"]
    if email.endswith("@busy.example") and message.attempt == 1:
        raise Retry(1)
    if email.endswith("@down.example"):
        raise ConnectionError("the mail server is down")
    if email.endswith("@unknown.example"):
        raise Reject("no such mailbox")
    log.info("sent to %s in attempt %d", email, message.attempt)


if __name__ == "__main__":
    logging.basicConfig()
    log.setLevel(logging.INFO)
    client = Client(os.environ.get("ALTAIR_URL", "http://localhost:8080").split(","))
    client.work("welcome", send_welcome, concurrency=8)
