"""Runs one load with the blocking Python SDK or with Celery. measurement.py describes the protocol."""

import itertools
import queue
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from altair_client import Client
from celery import Celery

QUEUE = "jobs"
JOB = {"text": "x" * 200}
DELAY_SECS = 3600
BACKLOG_CALLERS = 64
IDLE_SECS = 0.015
MAX_MIXED_JOBS = 2400
SHORT_JOB_SECS, LONG_JOB_SECS = 0.005, 5

Action = Callable[[], object]


class AltairJobs:
    """Jobs through the SDK."""

    def __init__(self, addresses: str) -> None:
        """Use default settings."""
        self.client = Client(addresses.split(","))

    def add(self, is_delayed: bool = False) -> None:
        """Add a job, and wait for the response."""
        if is_delayed:
            self.client.produce(QUEUE, JOB, delay=DELAY_SECS)
        else:
            self.client.produce(QUEUE, JOB)

    def work(self, concurrency: int, handle: Action) -> None:
        """Run a worker for ever."""
        self.client.work(QUEUE, lambda message: (message.json(), handle()), concurrency=concurrency)


class CeleryJobs:
    """Jobs through Celery, which are acknowledged after they have run, and store no result."""

    def __init__(self, address: str) -> None:
        """Give each caller a connection."""
        self.app = Celery(broker=f"redis://{address}")
        self.app.conf.update(task_ignore_result=True, task_acks_late=True, broker_pool_limit=BACKLOG_CALLERS)

    def add(self, is_delayed: bool = False) -> None:
        """Add a job, and wait for the response."""
        self.app.send_task("job", [JOB], countdown=DELAY_SECS if is_delayed else None, ignore_result=True)

    def work(self, concurrency: int, handle: Action) -> None:
        """Run a worker for ever, with the pool that has the least overhead for an empty handler."""

        def run(_: object) -> None:
            handle()

        self.app.task(run, name="job")
        extras = {"without_gossip": True, "without_mingle": True, "without_heartbeat": True}
        self.app.WorkController(pool_cls="solo", concurrency=concurrency, **extras).start()


def repeat(call: Callable[[int], object], callers: int, secs: float, idle_secs: float = 0) -> None:
    """Let each caller repeat a call, which gets the caller's number, first to warm up and then measured."""

    def run_caller(until: float, caller: int) -> list[float]:
        latencies: list[float] = []
        while (started := time.monotonic()) < until or not latencies:
            call(caller)
            latencies.append((time.monotonic() - started) * 1000)
            if idle_secs:
                time.sleep(idle_secs)
        return latencies

    with ThreadPoolExecutor(callers) as pool:
        list(pool.map(partial(run_caller, time.monotonic() + secs / 3), range(callers)))
        print("start")
        latencies = list(
            itertools.chain(*pool.map(partial(run_caller, time.monotonic() + secs), range(callers)))
        )
    print(f"end {len(latencies)}")
    print("latencies " + " ".join(map(str, latencies)))


def add_backlog(add: Action, count: int) -> Action:
    """Add jobs, and return a handler that reports the first and the last of them."""
    with ThreadPoolExecutor(BACKLOG_CALLERS) as pool:
        list(pool.map(lambda _: add(), range(count)))
    numbers, lock = itertools.count(1), threading.Lock()

    def handle() -> None:
        with lock:
            number = next(numbers)
            if number == 1:
                print("start")
            if number == count:
                print(f"end {count}\nlatencies")

    return handle


def finish_mixed_jobs(addresses: str, workers: int, count: int) -> None:
    """Let workers with one handler each finish a backlog in which one job of a hundred is long."""
    long_jobs, client = set(random.Random(1).sample(range(count), count // 100)), Client(addresses.split(","))
    for number in range(count):
        client.produce(QUEUE, LONG_JOB_SECS if number in long_jobs else SHORT_JOB_SECS)
    # The measurement ends when the broker has the last acknowledgement.
    print(f"start\nend {count}\nlatencies")
    for _ in range(workers):
        work = partial(Client(addresses.split(",")).work, QUEUE, lambda message: time.sleep(message.json()))
        threading.Thread(target=work, daemon=True).start()


def main() -> None:
    """Run the load of the command line."""
    library, addresses, operation = sys.argv[1:4]
    concurrency, secs, backlog = int(sys.argv[4]), float(sys.argv[5]), int(sys.argv[6])
    jobs = AltairJobs(addresses) if library == "altair" else CeleryJobs(addresses)
    match operation, jobs:
        case "add" | "add-delayed", _:
            repeat(lambda _: jobs.add(operation == "add-delayed"), concurrency, secs)
        case "finish", _:
            jobs.work(concurrency, add_backlog(jobs.add, backlog))
        case "finish-mixed", AltairJobs():
            finish_mixed_jobs(addresses, concurrency, min(backlog, MAX_MIXED_JOBS))
        case "start", _:
            starts: queue.SimpleQueue[None] = queue.SimpleQueue()
            threading.Thread(target=jobs.work, args=(8, lambda: starts.put(None)), daemon=True).start()

            def add_and_wait(_: int) -> None:
                jobs.add()
                starts.get()

            repeat(add_and_wait, concurrency, secs, IDLE_SECS)
        case "subscribe", AltairJobs(client=client):
            handle = add_backlog(jobs.add, backlog)
            for message in client.subscribe(QUEUE, group="readers"):
                message.json()
                handle()
        case "lookup", AltairJobs(client=client):
            for caller in range(concurrency):
                client.put(QUEUE, str(caller), JOB)
            repeat(
                lambda caller: client.get(QUEUE, str(caller)) or sys.exit("a key is missing"),
                concurrency,
                secs,
            )
        case _:
            sys.exit(f"{library} has no operation {operation}")
    threading.Event().wait()


if __name__ == "__main__":
    main()
