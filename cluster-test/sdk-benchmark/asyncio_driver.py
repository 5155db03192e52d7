"""Adds jobs with the asyncio client of the Python SDK. measurement.py describes the protocol."""

import asyncio
import sys
import time

from altair_client import AsyncClient

import python_driver
from python_driver import DELAY_SECS, JOB, QUEUE


async def add_jobs(addresses: str, operation: str, callers: int, secs: float) -> None:
    """Let each caller add jobs, first to warm up and then measured."""
    client, delay = AsyncClient(addresses), DELAY_SECS if operation == "add-delayed" else None

    async def run_caller(until: float, latencies: list[float]) -> None:
        while (started := time.monotonic()) < until or not latencies:
            await client.produce(QUEUE, JOB, delay=delay)
            latencies.append((time.monotonic() - started) * 1000)

    async def run_callers(until: float) -> list[float]:
        latencies: list[float] = []
        await asyncio.gather(*(run_caller(until, latencies) for _ in range(callers)))
        return latencies

    await run_callers(time.monotonic() + secs / 3)
    print("start")
    latencies = await run_callers(time.monotonic() + secs)
    print(f"end {len(latencies)}")
    print("latencies " + " ".join(map(str, latencies)))
    await asyncio.Event().wait()


if __name__ == "__main__":
    if sys.argv[1] == "altair":
        asyncio.run(add_jobs(sys.argv[2], sys.argv[3], int(sys.argv[4]), float(sys.argv[5])))
    else:
        python_driver.main()  # Celery has no asyncio client.
