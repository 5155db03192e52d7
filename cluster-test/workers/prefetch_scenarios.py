"""Scenarios in which prefetched records share a worker with a job that is slow or that kills it."""

import signal

from fixture import ScenarioFixture, Worker
from support import Document, wait_until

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


def long_last_attempts(fixture: ScenarioFixture) -> None:
    """Check that a worker runs one last attempt at a time, and that the waiting one blocks no other job."""
    fixture.create_queues(mode="queue", backoff="0s..0s", max_attempts=2, discard=True)
    fixture.produce([fixture.held_job(None)] * 2)
    for language in fixture.drivers:
        queue = f"queues/{fixture.topic}-{language}"
        messages = fixture.api.call("POST", f"{queue}/receive", max=2, wait="20s")["messages"]
        fixture.api.call("POST", f"{queue}/settle", failed=[message["lease"] for message in messages])
    fixture.produce([{}] * 20)
    for worker in fixture.start_workers():
        worker.wait_for("end", count=20)
        worker.expect("running last attempts", len(worker.attempts("start", range(2))), 1)
    fixture.open_gate()
    fixture.finish()


def crashing_job(fixture: ScenarioFixture) -> None:
    """Check that a job that kills its workers is the only dead letter of a plain queue."""
    check_crashing_job(fixture, [{}] * fixture.job_count, "queue")


def crashing_keyed_job(fixture: ScenarioFixture) -> None:
    """Check that a job that kills its workers is the only dead letter of a keyed queue."""
    jobs: list[Document] = [{"key": str(number % 20)} for number in range(fixture.job_count)]
    check_crashing_job(fixture, jobs, "keyed-queue")


def check_crashing_job(fixture: ScenarioFixture, jobs: list[Document], mode: str) -> None:
    """Make one of the jobs crash, and restart killed workers as a supervisor would."""
    api, crashing = fixture.api, len(jobs) * 3 // 4
    jobs[crashing] = {**jobs[crashing], "action": "crash", "ms": 300}
    # The next jobs occupy the other handlers until the crash, so that later jobs are still prefetched.
    for neighbor in range(crashing + 1, crashing + 4):
        jobs[neighbor] = {**jobs[neighbor], "ms": 500}
    api.create_topic(dead_letters := f"{fixture.topic}.dlq")
    # Without a backoff and its jitter, the records of a killed worker become ready together.
    fixture.create_queues(mode=mode, lease="10s", backoff="0s..0s", max_attempts=3, dead_letters=dead_letters)
    fixture.produce(jobs)
    languages = [*fixture.drivers] * WORKERS_PER_QUEUE
    workers = [fixture.start_worker(language) for language in languages]

    def supervise(queue: str) -> bool:
        for index, worker in enumerate(workers):
            if (code := worker.process.poll()) is not None:
                assert -code in (signal.SIGKILL, signal.SIGABRT), f"{worker.queue} exited with {code}"
                workers[index] = fixture.start_worker(languages[index])
        return bool(api.call("GET", f"queues/{queue}")["lag_records"] == 0)

    for worker in workers[: len(fixture.drivers)]:
        wait_until(f"{worker.queue} is empty", supervise, worker.queue)
        letters = fixture.dead_letters(worker)
        origins = [letter["origin"] for letter in letters]
        worker.expect("dead letters", origins, [f"{fixture.topic}/0@{crashing}"])
        finished = {event.job for event in worker.events() if event.kind == "end"}
        worker.expect("unfinished jobs", set(range(len(jobs))) - finished, {crashing})
        assert "lease expired" in (letters[0].get("error") or ""), letters
