"""A worker that pretends to send emails. The address's domain selects the outcome of a welcome email."""

import logging
import os
import time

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
    if email.endswith("@slow.example") and message.attempt == 1:
        while not message.lease_lost:  # Becomes true at the time limit.
            time.sleep(0.1)
        return
    log.info("sent to %s in attempt %d", email, message.attempt)


def handle(message: QueueMessage) -> None:
    """Pass a job to the function for its queue."""
    if message.queue == "digest":
        log.info("sent the %s digest", message.text())
    else:
        send_welcome(message)


if __name__ == "__main__":
    logging.basicConfig()
    log.setLevel(logging.INFO)
    client = Client(os.environ.get("ALTAIR_URL", "http://localhost:8080").split(","))
    client.work(["welcome", "digest"], handle, concurrency=8, time_limit="3s")
