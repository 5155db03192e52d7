"""The worker that the conformance suite runs. Each message says what its handler does."""

import asyncio
import os
import sys
import time
from collections.abc import Iterator

from altair_client import AltairError, AsyncClient, Client, QueueMessage, Reject, Retry


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def perform(message: QueueMessage) -> Iterator[float]:
    """Perform the message's action, and yield the seconds to sleep."""
    job = message.json()
    delivery, seconds = f"{job['id']} {message.attempt}", job.get("ms", 0) / 1000
    report(f"start {delivery}")
    try:
        match job.get("action"):
            case "fail":
                raise RuntimeError("poison")
            case "reject":
                raise Reject("unwanted")
            case "retry":
                if message.attempt <= job.get("times", 0):
                    raise Retry(seconds)
            case "hold":
                was_lost = False
                while not os.path.exists(job["path"]):
                    if message.lease_lost and not was_lost:
                        was_lost = True
                        report(f"lost {delivery}")
                    yield 0.02
            case _ if seconds:
                yield seconds
    finally:
        report(f"end {delivery}")


def handle(message: QueueMessage) -> None:
    for seconds in perform(message):
        time.sleep(seconds)


async def handle_async(message: QueueMessage) -> None:
    for seconds in perform(message):
        await asyncio.sleep(seconds)


def work(urls: str, queue: str, concurrency: int, prefetch: int) -> None:
    user, password = os.getenv("ALTAIR_USER"), os.getenv("ALTAIR_PASSWORD")
    if os.getenv("DRIVER_ASYNC") == "1":
        client = AsyncClient(urls, user=user, password=password)
        asyncio.run(client.work(queue, handle_async, concurrency=concurrency, prefetch=prefetch))
    else:
        Client(urls, user=user, password=password).work(
            queue, handle, concurrency=concurrency, prefetch=prefetch
        )


if __name__ == "__main__":
    try:
        work(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
    except AltairError as error:
        report(f"error {error.code}")
        sys.exit(str(error))
    report("stopped")
