"""Named jobs, results, reminders, unique jobs and customers' webhooks. Run this file to start the worker."""

import os
import re
import uuid
from collections.abc import Callable

from altair_client import AltairError, Client, QueueMessage, Receipt, Reject

CONDITION_FAILED = "ALT-3016"
QUEUES = ["failures", "jobs"]

client = Client(os.environ.get("ALTAIR_URL", "http://localhost:8080").split(","))


def create_resources() -> None:
    """Create the topics and queues that are missing."""
    for topic in ("jobs", "jobs.dlq", "events", "events.dlq", "deliveries"):
        client.create_topic(topic, partitions=1, exist_ok=True)
    table = {"cleanup_policy": "compact", "key_index": "true"}
    # A TTL only hides a key. Retention frees its space, and must exceed the longest TTL.
    expiring = table | {"cleanup_policy": "compact,delete", "retention_ms": "2d"}
    for topic, config in (("unconfirmed", table), ("results", expiring), ("waiting", expiring)):
        client.create_topic(topic, partitions=1, config=config, exist_ok=True)
    existing = [queue["name"] for queue in client.request("GET", "/queues?workers_only=true")["queues"]]
    if "jobs" not in existing:
        retries = {"max_attempts": 3, "backoff": "200ms..1m", "dead_letters": "jobs.dlq"}
        client.request("POST", "/queues", {"name": "jobs", "topics": ["jobs"], **retries})
    if "failures" not in existing:
        client.request("POST", "/queues", {"name": "failures", "topics": ["jobs.dlq"]})


def enqueue(name: str, email: str) -> str:
    """Add a named job, and return the ID of its result."""
    result_id = uuid.uuid4().hex
    client.produce("jobs", email, headers={"job": name, "result-id": result_id})
    return result_id


def get_result(result_id: str) -> object:
    """Return `{"value": ...}` or `{"error": ...}`, or None while the job is unfinished."""
    result = client.get("results", result_id)
    return result.json() if result else None


def welcome_once(email: str) -> bool:
    """Add one job per address, even if the form is submitted twice. Return False for a duplicate."""
    once = f"welcome-{uuid.uuid5(uuid.NAMESPACE_URL, email)}"
    return not client.produce("jobs", email, headers={"job": "welcome"}, idempotency_key=once).duplicate


def request_sync(email: str) -> None:
    """Add a job unless one is already waiting for this address."""
    try:
        client.put("waiting", email, "sync", if_absent=True, ttl="10m")
    except AltairError as error:
        if error.code == CONDITION_FAILED:
            return
        raise
    # A crash or an error here suppresses the job until the TTL ends.
    client.produce("jobs", email, headers={"job": "sync"})


def schedule_reminder(email: str, delay: str = "1d") -> None:
    """Remind the user to confirm the address, and store the reminder's ID with the account."""
    reminder = client.produce("jobs", email, headers={"job": "remind"}, delay=delay)
    client.put("unconfirmed", email, reminder.schedule_id)


def confirm(email: str) -> None:
    """Mark the address as confirmed, and cancel its reminder."""
    if account := client.get("unconfirmed", email):
        client.delete("unconfirmed", email)
        client.cancel_delayed(account.text())


def add_customer(customer: str, url: str) -> str:
    """Subscribe a customer's endpoint to that customer's events, and return its signing secret."""
    # The name becomes part of a filter, so it must not be able to add a condition.
    if not re.fullmatch("[a-z0-9-]+", customer):
        raise ValueError("a customer's name can have only lowercase letters, digits and hyphens")
    subscription = {
        "name": f"customer-{customer}",
        "topics": ["events"],
        "filter": f'key = "{customer}"',
        "url": url,
        "rate": 10,
        "max_attempts": 20,
        "dead_letters": "events.dlq",
        "log_topic": "deliveries",
    }
    return str(client.request("POST", "/subscriptions", subscription)["secrets"][0])


def notify(customer: str, event: object) -> Receipt:
    """Send an event to one customer."""
    return client.produce("events", event, key=customer)


def resend(customer: str, event: Receipt | str) -> None:
    """Send an event again, with the same `webhook-id`. The delivery log has each event's position."""
    client.retry_job(f"customer-{customer}", event)


def welcome(email: str) -> None:
    """Pretend to send a welcome email."""
    print("welcomed", email)


def remind(email: str) -> None:
    """Check the account again, because the cancellation can come too late."""
    if client.get("unconfirmed", email):
        print("reminded", email)


def sync(email: str) -> None:
    """Remove the marker first, so that a change during this job adds another job."""
    client.delete("waiting", email)
    print("synced", email)


def export(email: str) -> str:
    """Pretend to export the account's data, and return the file's name."""
    if email.endswith("@down.example"):
        raise ConnectionError("the archive is down")
    return f"{email}.zip"


HANDLERS: dict[object, Callable[[str], object]] = {
    "welcome": welcome,
    "remind": remind,
    "sync": sync,
    "export": export,
}


def handle(message: QueueMessage) -> None:
    """Run the function that the `job` header names, and store its result."""
    headers = message.headers
    result: dict[str, object]
    if message.queue == "failures":
        # Unlike an except clause, the dead letters also cover jobs that crash their worker.
        result = {"error": str(headers.get("altair-dlq-error") or headers["altair-dlq-reason"])}
    elif handler := HANDLERS.get(headers.get("job")):
        result = {"value": handler(message.text())}
    else:
        raise Reject(f"unknown job {headers.get('job')!r}")
    if result_id := headers.get("result-id"):
        client.put("results", result_id, result, ttl="1d")


if __name__ == "__main__":
    create_resources()
    client.work(QUEUES, handle, concurrency=8)
