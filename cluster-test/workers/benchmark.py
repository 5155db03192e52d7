"""Compares one Python worker process with one Celery worker on Redis. README.md explains the settings."""

import argparse
import os
import re
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import celery
import redis

from cluster import Cluster, free_ports
from support import TIMEOUT_SECS, RestApi, running, wait_until

TARGET_RATIO = 3
HERE = Path(__file__).resolve().parent
CELERY_OPTIONS = [
    "--pool prefork --prefetch-multiplier 4",
    "--pool prefork --prefetch-multiplier 500",
    "--pool solo --prefetch-multiplier 4",
    "--pool solo --prefetch-multiplier 1000",
]


def time_worker(arguments: list[str], is_drained: Callable[[], bool], **variables: str) -> float:
    """Return the seconds from a worker's first job until the server has all acknowledgements."""
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "worker"
        with running([sys.executable, "-m", *arguments], output, PYTHONPATH=str(HERE), **variables) as worker:
            try:
                wait_until("the queue is empty", is_drained)
                end = time.monotonic()
            finally:
                # SIGKILL would leave Celery's child processes running.
                worker.terminate()
                worker.wait(TIMEOUT_SECS)
            return end - min(map(float, re.findall(r"first job at (\S+)", output.read_text())))


def measure_altair(jobs: int) -> float:
    """Return the jobs per second of the blocking client with its default settings."""
    with Cluster() as cluster:
        api = RestApi(cluster)
        api.create_topic("jobs", replicas=3)
        api.call("POST", "queues", name="jobs", topics=["jobs"])
        api.produce("jobs", [{"id": number} for number in range(jobs)])
        urls = ",".join(f"http://{address}" for address in cluster.addresses("http").split(","))
        return jobs / time_worker(
            ["benchmark_worker"], lambda: api.call("GET", "queues/jobs")["lag_records"] == 0, ALTAIR_URL=urls
        )


def measure_celery(jobs: int, directory: Path) -> dict[str, float]:
    """Return Celery's jobs per second with each set of options."""
    (port,), log, rates = free_ports(1), directory / "redis", {}
    url = f"redis://127.0.0.1:{port}"
    with running(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], log):
        wait_until("Redis is ready", lambda: "Ready to accept" in log.read_text())
        server, app = redis.Redis.from_url(url), celery.Celery(broker=url)
        print(f"Celery {celery.__version__}, Redis {server.info()['redis_version']} without persistence")
        for number in range(jobs):
            app.send_task("handle", [{"id": number}], ignore_result=True)
        server.rename("celery", "backlog")
        for options in CELERY_OPTIONS:
            server.copy("backlog", "celery")
            command = f"celery -A benchmark_worker -b {url} worker {options}"
            command += " --without-gossip --without-mingle --without-heartbeat"
            rates[options] = jobs / time_worker(
                command.split(), lambda: not server.exists("celery", "unacked")
            )
    return rates


def main() -> int:
    """Print the rates and the ratio, and return 1 if the ratio misses the target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000)
    jobs = parser.parse_args().jobs
    if jobs < 1:
        parser.error("--jobs must be at least 1")
    print(f"{jobs} jobs, {os.cpu_count()} cores, Python {sys.version.split()[0]}")
    with tempfile.TemporaryDirectory() as directory:
        rates = measure_celery(jobs, Path(directory))
    for options, rate in rates.items():
        print(f"{rate:8.0f} jobs/s  Celery {options}")
    altair = measure_altair(jobs)
    print(f"{altair:8.0f} jobs/s  Altair, one process, three replicas with fsync")
    ratio = altair / max(rates.values())
    print(f"ratio to the fastest Celery: {ratio:.1f} (target: {TARGET_RATIO})")
    return int(ratio < TARGET_RATIO)


if __name__ == "__main__":
    sys.exit(main())
