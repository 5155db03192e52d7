"""Runs one load in a driver process.

A driver's arguments are LIBRARY ADDRESSES OPERATION CONCURRENCY SECONDS BACKLOG. It warms up or adds the
backlog, prints three lines, and keeps running until it is killed:

    start [WEBHOOK_URL]
    end COUNT
    latencies [MILLISECONDS...]
"""

import statistics
import subprocess
import threading
import time
from dataclasses import dataclass

from harness.cpu_time import read_cpu_secs
from harness.wait import wait_until
from loads import Load
from servers import Server

DRIVER_TIMEOUT_SECS = 600


@dataclass(frozen=True)
class Measurement:
    """The result of one run. The CPU times are per operation, and a backlog has no latencies."""

    rate: float
    p50_ms: float | None
    p99_ms: float | None
    client_cpu_us: float
    server_cpu_us: float


def measure(command: list[str], server: Server, load: Load, secs: float, backlog: int) -> Measurement:
    """Run a driver, whose command ends with the library."""
    arguments = [server.addresses, load.operation, str(load.concurrency), str(secs), str(backlog)]
    with subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, text=True) as driver:
        watchdog = threading.Timer(DRIVER_TIMEOUT_SECS + 2 * secs, driver.kill)
        watchdog.start()
        try:
            return _observe(driver, server, load)
        finally:
            watchdog.cancel()
            driver.kill()


def _observe(driver: subprocess.Popen[str], server: Server, load: Load) -> Measurement:
    def expect(word: str) -> list[str]:
        assert driver.stdout
        words = driver.stdout.readline().split()
        if words[:1] != [word]:
            raise RuntimeError(f"the driver has failed or timed out before its line {word!r}: {words}")
        return words[1:]

    def read_clocks() -> tuple[float, float, float]:
        return time.monotonic(), read_cpu_secs(driver.pid), sum(map(read_cpu_secs, server.pids))

    urls = expect("start")
    before = read_clocks()
    if urls and server.create_webhook:
        server.create_webhook(urls[0])
    count = int(expect("end")[0])
    if load.operation.startswith("finish"):
        wait_until("every job is acknowledged", server.is_drained, backoff_secs=0.005)
    elapsed, client_cpu, server_cpu = (end - start for start, end in zip(before, read_clocks(), strict=True))
    latencies = sorted(map(float, expect("latencies")))
    return Measurement(
        rate=count / elapsed,
        p50_ms=statistics.median(latencies) if latencies else None,
        p99_ms=latencies[len(latencies) * 99 // 100] if latencies else None,
        client_cpu_us=client_cpu / count * 1e6,
        server_cpu_us=server_cpu / count * 1e6,
    )
