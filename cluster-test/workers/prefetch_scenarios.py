"""Scenarios in which prefetched records share a worker with a job that is slow or that kills it."""

import signal

from fixture import ScenarioFixture, Worker
from harness.cluster import Document
from harness.wait import wait_until

# A worker that takes released records straight back adds about one attempt per second.
MAX_ATTEMPT = 5
WORKERS_PER_QUEUE = 3


def expect_single_runs(worker: Worker, job_count: int) -> None:
    """Fail unless each job has started once, and none was delivered over and over."""
    starts = [event for event in worker.events() if event.kind == "start"]
    worker.expect("started jobs", sorted(event.job for event in starts), list(range(job_count)))
    worker.expect("often released jobs", [event for event in starts if event.attempt > MAX_ATTEMPT], [])
    worker.expect("lost leases", worker.attempts("lost"), [])


def slow_handler(fixture: ScenarioFixture) -> None:
    """Check that a running job outlives its lease, that its key's jobs wait, and that other keys continue.

    The lease is long, so that a busy machine cannot make it expire. Any failure would discard a job.
    """
    fixture.create_queues(lease="30s", max_attempts=1, discard=True)
    fixture.produce([*[{"key": "a"}] * 40, fixture.held_job("a"), *[{"key": "a"}] * 60])
    for worker in fixture.start_workers():
        worker.wait_for("start", 40)
    with fixture.outlasting_lease("31s"):
        fixture.produce([{"key": "b"}])
    fixture.produce([{"key": "b"}])
    for worker in fixture.workers:
        worker.wait_for("end", 102)
    fixture.open_gate()
    fixture.finish()
    for worker in fixture.workers:
        expect_single_runs(worker, 103)


def stale_prefetch(fixture: ScenarioFixture) -> None:
    """Check that a busy worker releases its prefetched records for good, and that this is not a failure."""
    fixture.create_queues(mode="queue", max_attempts=1, discard=True)
    fixture.produce([*[{}] * 200, fixture.held_job(None), *[{}] * 200])
    for worker in fixture.start_workers(concurrency=1):
        worker.wait_for("start", 200)
    with fixture.outlasting_lease("10s"):
        for worker in fixture.workers:
            fixture.api.wait_for_queue(worker.queue, leased_records=1)
    for worker in fixture.start_workers():
        worker.wait_for("end", count=400)
    fixture.open_gate()
    fixture.finish()
    for worker in fixture.workers:
        expect_single_runs(worker, 401)


def prefetch_limit(fixture: ScenarioFixture) -> None:
    """Check that a fast worker receives no more records than its handlers and its prefetch limit allow."""
    api = fixture.api
    fixture.create_queues(mode="queue")
    fixture.produce([{}] * 50)
    for worker in fixture.start_workers(concurrency=2, prefetch=10):
        api.wait_for_queue(worker.queue, lag_records=0)
    fixture.produce([fixture.held_job(None)] * 50)
    for worker in fixture.workers:
        worker.wait_for("start", count=52)
    for worker in fixture.workers:
        api.wait_for_queue(worker.queue, leased_records=2)
        messages = api.call("POST", f"queues/{worker.queue}/receive", max=50, wait="20s")["messages"]
        prefetched = sum(message["attempt"] > 1 for message in messages)
        assert prefetched <= 10, f"{worker.queue} prefetched {prefetched} records"


def crashing_job(fixture: ScenarioFixture) -> None:
    """Check that a job that kills its workers is the only dead letter of a plain queue."""
    check_crashing_job(fixture, [{}] * fixture.job_count, "queue")


def crashing_keyed_job(fixture: ScenarioFixture) -> None:
    """Check that a job that kills its workers is the only dead letter of a keyed queue."""
    jobs: list[Document] = [{"key": str(number % 20)} for number in range(fixture.job_count)]
    check_crashing_job(fixture, jobs, "keyed-queue")


def check_crashing_job(fixture: ScenarioFixture, jobs: list[Document], mode: str) -> None:
    """Make one of the jobs crash."""
    crashing = len(jobs) * 3 // 4
    jobs[crashing] = {**jobs[crashing], "action": "crash", "ms": 300}
    # The next jobs occupy the other handlers until the crash, so that later jobs are still prefetched.
    for neighbor in range(crashing + 1, crashing + 4):
        jobs[neighbor] = {**jobs[neighbor], "ms": 500}
    check_crashes(fixture, jobs, mode, max_attempts=3)


def check_crashes(fixture: ScenarioFixture, jobs: list[Document], mode: str, max_attempts: int) -> None:
    """Restart killed workers as a supervisor would, and check that only crashing jobs are dead letters."""
    api, crashing = fixture.api, {number for number, job in enumerate(jobs) if job.get("action") == "crash"}
    api.create_topic(dead_letters := f"{fixture.topic}.dlq")
    # Without a backoff and its jitter, the records of a killed worker become ready together.
    fixture.create_queues(
        mode=mode, lease="10s", backoff="0s..0s", max_attempts=max_attempts, dead_letters=dead_letters
    )
    fixture.produce(jobs)
    languages = [*fixture.drivers] * WORKERS_PER_QUEUE
    workers = [fixture.start_worker(language) for language in languages]
    backlogs = {worker.queue: len(jobs) for worker in workers}

    def supervise(queue: str) -> bool:
        for index, worker in enumerate(workers):
            if (code := worker.process.poll()) is not None:
                assert -code in (signal.SIGKILL, signal.SIGABRT), f"{worker.queue} exited with {code}"
                workers[index] = fixture.start_worker(languages[index])
        previous, backlogs[queue] = backlogs[queue], api.call("GET", f"queues/{queue}")["lag_records"]
        return backlogs[queue] < previous

    for worker in workers[: len(fixture.drivers)]:
        # Suspects run one at a time, so the total time depends on how many records were prefetched.
        while backlogs[worker.queue]:
            wait_until(f"{worker.queue} makes progress", supervise, worker.queue, backoff_secs=0.5)
        letters = fixture.dead_letters(worker)
        origins = sorted(letter["origin"] for letter in letters)
        worker.expect("dead letters", origins, sorted(f"{fixture.topic}/0@{job}" for job in crashing))
        finished = {event.job for event in worker.events() if event.kind == "end"}
        worker.expect("unfinished jobs", set(range(len(jobs))) - finished, crashing)
        assert all("lease expired" in (letter.get("error") or "") for letter in letters), letters
