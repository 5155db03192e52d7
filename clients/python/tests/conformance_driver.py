"""The worker that the conformance suite runs. Each message says what its handler does."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Generator
from contextlib import closing
from typing import Any

from conformance_producer import run_commands

from altair_client import AltairError, AsyncClient, Client, QueueMessage, Reject, Retry

IS_ASYNC = os.getenv("DRIVER_ASYNC") == "1"
USER, PASSWORD = os.getenv("ALTAIR_USER"), os.getenv("ALTAIR_PASSWORD")


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def report_error(error: BaseException) -> None:
    report(f"error {getattr(error, 'code', '') or error}")


def perform(message: QueueMessage) -> Generator[float]:
    """Perform the message's action, and yield the seconds to sleep."""
    job = message.json()
    delivery, seconds = f"{job['id']} {message.attempt}", job.get("ms", 0) / 1000
    report(f"start {delivery}")
    try:
        match job.get("action"):
            case "fail" if message.attempt <= job.get("times", message.attempt):
                raise RuntimeError("poison")
            case "reject":
                raise Reject("unwanted")
            case "retry":
                if message.attempt <= job.get("times", 0):
                    raise Retry(seconds)
            case "crash":
                if seconds:
                    yield seconds
                signal.raise_signal(signal.SIGKILL)
            case "exit":
                sys.exit(0)
            case "hang" if IS_ASYNC:
                try:
                    yield 86400
                finally:
                    report(f"lost {delivery}")
            case "hold" | "hang" as action:
                was_lost = False
                while action == "hang" or not os.path.exists(job["path"]):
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
    with closing(perform(message)) as delays:
        for seconds in delays:
            await asyncio.sleep(seconds)


def work(urls: str, queues: list[str], concurrency: int, prefetch: int) -> None:
    options: dict[str, Any] = {"concurrency": concurrency, "prefetch": prefetch}
    if time_limit := os.getenv("DRIVER_TIME_LIMIT"):
        options["time_limit"] = time_limit
    if IS_ASYNC:
        asyncio.run(AsyncClient(urls, user=USER, password=PASSWORD).work(queues, handle_async, **options))
    else:
        Client(urls, user=USER, password=PASSWORD).work(queues, handle, **options)


def create_topic(urls: str, topic: str) -> None:
    try:
        if IS_ASYNC:
            asyncio.run(AsyncClient(urls, user=USER, password=PASSWORD).create_topic(topic))
        else:
            Client(urls, user=USER, password=PASSWORD).create_topic(topic)
    except AltairError as error:
        report_error(error)
    else:
        report("created")


def main(urls: str, name: str, concurrency: str, prefetch: str) -> None:
    match os.getenv("DRIVER_MODE"):
        case "produce":
            asyncio.run(run_commands(urls, name, is_async=IS_ASYNC))
        case "create-topic":
            create_topic(urls, name)
        case _:
            work(urls, name.split(","), int(concurrency), int(prefetch))
            report("stopped")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Exception as error:
        report_error(error)
        sys.exit(str(error))
