"""The producer that the conformance suite runs. The suite's README describes its commands."""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from typing import Any

from altair_client import AltairError, AsyncClient, Client, Receipt

MAX_THREADS = 1000


async def report(call_id: int, call: Awaitable[Receipt | None]) -> None:
    try:
        result = asdict(receipt) if (receipt := await call) else {}
    except AltairError as error:
        result = {"error": error.code or str(error), "definite": error.definite}
    except asyncio.CancelledError:
        result = {"error": "cancelled"}
    os.write(1, f"result {json.dumps({'id': call_id, **result})}\n".encode())


async def add_jobs(client: Client | AsyncClient, topic: str, jobs: int, callers: int) -> None:
    numbers = iter(range(jobs))

    def add_blocking(client: Client, caller: int) -> None:
        for job in numbers:
            client.produce(topic, job, key=str(caller) if job % 10 else None)

    async def add(caller: int) -> None:
        if isinstance(client, Client):
            await asyncio.to_thread(add_blocking, client, caller)
            return
        for job in numbers:
            await client.produce(topic, job, key=str(job % 100) if job % 10 else None)

    await asyncio.gather(*map(add, range(callers)))


async def produce(client: Client | AsyncClient, call_id: int, options: dict[str, Any]) -> Receipt:
    options["value"] = str(call_id).ljust(options.pop("size", 0))
    options["delay"] = options.pop("delay_ms", 0) / 1000 or None
    if isinstance(client, Client):
        return await asyncio.to_thread(client.produce, **options)
    return await client.produce(**options)


async def run_commands(urls: str, topic: str, *, is_async: bool) -> None:
    timeout = int(os.getenv("DRIVER_TIMEOUT_MS", "30000")) / 1000
    client = AsyncClient(urls, timeout=timeout) if is_async else Client(urls, timeout=timeout)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_THREADS))
    tasks: dict[int, asyncio.Task[None]] = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        for command in json.loads(line):
            call_id = command.pop("id")
            if "cancel" in command:
                tasks[call_id].cancel()
            elif "jobs" in command:
                tasks[call_id] = asyncio.create_task(report(call_id, add_jobs(client, topic, **command)))
            else:
                call = produce(client, call_id, {"topic": topic, **command})
                tasks[call_id] = asyncio.create_task(report(call_id, call))
