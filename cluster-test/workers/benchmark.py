"""Compares Python workers with Celery workers on Redis. README.md explains the workloads and settings."""

import argparse
import heapq
import os
import random
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import celery
import redis

from child_process import running
from harness.cluster import Cluster, Document
from harness.ports import free_ports
from harness.rest_api import RestApi
from harness.wait import TIMEOUT_SECS, wait_until

MIN_RATE_RATIO = 10
MAX_TIME_RATIO = 1.2
MIXED_WORKERS = 4
HERE = Path(__file__).resolve().parent
# Each configuration is the number of worker processes and their options.
EMPTY_CONFIGURATIONS = [
    (1, "--pool prefork --prefetch-multiplier 4"),
    (1, "--pool prefork --prefetch-multiplier 500"),
    (1, "--pool solo --prefetch-multiplier 4"),
    (1, "--pool solo --prefetch-multiplier 1000"),
]
MIXED_CONFIGURATIONS = [
    (MIXED_WORKERS, "--concurrency 1 --prefetch-multiplier 4"),
    (MIXED_WORKERS, "--concurrency 1 --prefetch-multiplier 1"),
    (1, f"--concurrency {MIXED_WORKERS} --prefetch-multiplier 4"),
]


def time_workers(
    count: int, command: str, release: Callable[[], object], is_drained: Callable[[], bool], **variables: str
) -> float:
    """Start workers, release the backlog, and return the seconds from the first job to the last ack."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
        output, arguments = Path(directory) / "workers", [sys.executable, "-m", *command.split()]
        shutil.copy(HERE / "benchmark_worker.py", directory)
        for _ in range(count):
            worker = processes.enter_context(running(arguments, output, **variables))
            # SIGKILL would leave Celery's child processes running.
            processes.callback(worker.wait, TIMEOUT_SECS)
            processes.callback(worker.terminate)
        wait_until("the workers are ready", lambda: output.read_text().count("worker is ready") == count)
        release()
        wait_until("the queue is empty", is_drained)
        return time.monotonic() - min(map(float, re.findall(r"first job at (\S+)", output.read_text())))


def measure_altair(jobs: list[Document], workers: int) -> float:
    """Return the seconds that workers with the blocking client and its default settings need."""
    with Cluster() as cluster:
        api = RestApi(cluster)
        api.create_topic("jobs", replicas=3)
        api.call("POST", "queues", name="jobs", topics=["jobs"])
        api.call("POST", "queues/jobs/pause")
        api.produce("jobs", jobs)
        return time_workers(
            workers,
            "benchmark_worker",
            lambda: api.call("POST", "queues/jobs/resume"),
            lambda: api.call("GET", "queues/jobs")["lag_records"] == 0,
            ALTAIR_URL=",".join(f"http://{address}" for address in cluster.addresses("http").split(",")),
        )


def measure_celery(jobs: list[Document], configurations: list[tuple[int, str]]) -> dict[str, float]:
    """Return the seconds that Celery needs in each configuration."""
    (port,), seconds = free_ports(1), {}
    url = f"redis://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "redis"
        with running(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], log):
            wait_until("Redis is ready", lambda: "Ready to accept" in log.read_text())
            server, app = redis.Redis.from_url(url), celery.Celery(broker=url)
            print(f"Celery {celery.__version__}, Redis {server.info()['redis_version']} without persistence")
            for job in jobs:
                app.send_task("handle", [job], ignore_result=True)
            server.rename("celery", "backlog")
            for count, options in configurations:
                command = f"celery -A benchmark_worker -b {url} worker {options}"
                seconds[f"Celery, {count} x {options}"] = time_workers(
                    count,
                    command + " --without-gossip --without-mingle --without-heartbeat",
                    lambda: server.copy("backlog", "celery"),
                    lambda: not server.exists("celery", "unacked"),
                )
    return seconds


def compare_empty(count: int) -> bool:
    """Print the rates with an empty handler, and return whether their ratio meets the target."""
    jobs: list[Document] = [{"id": number} for number in range(count)]
    print(f"\n{count} empty jobs, one worker")
    others = measure_celery(jobs, EMPTY_CONFIGURATIONS)
    altair = measure_altair(jobs, 1)
    for name, seconds in {**others, "Altair, three replicas with fsync": altair}.items():
        print(f"{count / seconds:8.0f} jobs/s  {name}")
    ratio = min(others.values()) / altair
    print(f"ratio to the fastest Celery: {ratio:.1f} (target: at least {MIN_RATE_RATIO})")
    return ratio >= MIN_RATE_RATIO


def ideal_seconds(jobs: list[Document]) -> float:
    """Return the time needed if the first free handler starts each job in order, without any overhead."""
    free_at_ms = [0] * MIXED_WORKERS
    for job in jobs:
        heapq.heapreplace(free_at_ms, free_at_ms[0] + job["ms"])
    return max(free_at_ms) / 1000


def compare_mixed(count: int) -> bool:
    """Print the times for a backlog of short and long jobs, and return whether Altair meets the target."""
    long_jobs = set(random.Random(1).sample(range(count), count // 100))
    jobs: list[Document] = [{"id": job, "ms": 5000 if job in long_jobs else 5} for job in range(count)]
    ideal, even_share = ideal_seconds(jobs), sum(job["ms"] for job in jobs) / 1000 / MIXED_WORKERS
    print(f"\n{count - len(long_jobs)} jobs of 5 ms and {len(long_jobs)} of 5 s, {MIXED_WORKERS} handlers")
    print(f"ideal time: {ideal:.1f} s (the work per handler is {even_share:.1f} s)")
    others = measure_celery(jobs, MIXED_CONFIGURATIONS)
    altair = measure_altair(jobs, MIXED_WORKERS)
    for name, seconds in {**others, f"Altair, {MIXED_WORKERS} workers": altair}.items():
        print(f"{seconds:6.1f} s  {seconds / ideal:.2f} x ideal  {name}")
    print(f"target: at most {MAX_TIME_RATIO} x ideal")
    return altair / ideal <= MAX_TIME_RATIO


def main() -> int:
    """Run the workloads, and return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000, help="the number of empty jobs; 0 skips them")
    parser.add_argument("--mixed-jobs", type=int, default=2400, help="the number of mixed jobs; 0 skips them")
    arguments = parser.parse_args()
    counts = {compare_empty: arguments.jobs, compare_mixed: arguments.mixed_jobs}
    if min(counts.values()) < 0 or not any(counts.values()):
        parser.error("the numbers of jobs must not be negative, and one must be positive")
    print(f"{os.cpu_count()} cores, Python {sys.version.split()[0]}")
    results = [compare(count) for compare, count in counts.items() if count]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
