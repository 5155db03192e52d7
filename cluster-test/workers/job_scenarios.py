"""Scenarios for time limits, handlers that do not return, and ordered lists of queues."""

import itertools
import signal

from fixture import PYTHON_WORKERS, ScenarioFixture, Worker
from harness.wait import TIMEOUT_SECS, wait_until

# The other SDKs cancel a handler at its time limit.
UNCANCELLABLE_WORKERS = ("python", "js", "go")


def time_limit(fixture: ScenarioFixture) -> None:
    """Check that each run beyond the time limit is a failure, and that a stop does not wait for it."""
    fixture.api.create_topic("time_limit.dlq")
    fixture.create_queues(mode="queue", max_attempts=2, dead_letters="time_limit.dlq")
    fixture.produce([{"action": "hang"}])
    for worker in fixture.start_workers(concurrency=1, DRIVER_TIME_LIMIT="1s"):
        worker.wait_for("lost", 0)
        worker.process.terminate()
    for worker in fixture.workers:
        worker.expect_exit(0, "stopped")
        assert worker.lines("time limit"), f"{worker.queue} did not log the job"
    for worker in fixture.start_workers(concurrency=1, DRIVER_TIME_LIMIT="1s"):
        fixture.api.wait_for_queue(worker.queue, lag_records=0)
        causes = [(letter["reason"], letter["error"]) for letter in fixture.dead_letters(worker)]
        worker.expect("dead letters", causes, [("attempts", "time limit of 1s exceeded")])
        worker.expect("runs", len(worker.attempts("start")), 2)


def overdue_handler(fixture: ScenarioFixture) -> None:
    """Check that a handler that runs beyond its time limit keeps its slot and its key."""
    fixture.restrict(*UNCANCELLABLE_WORKERS)
    fixture.create_queues(max_attempts=1, discard=True)
    fixture.produce([fixture.held_job("a"), {"key": "a"}])
    for worker in fixture.start_workers(concurrency=2, DRIVER_TIME_LIMIT="1s"):
        fixture.api.wait_for_queue(worker.queue, lag_records=1)
    fixture.produce([fixture.held_job("b")])
    for worker in fixture.workers:
        worker.wait_for("lost", 2)
    with fixture.outlasting_lease("1s"):
        fixture.produce([{"key": "c"}])
    for worker in fixture.workers:
        worker.expect("started jobs", [job for kind, job, _ in worker.events() if kind == "start"], [0, 2])
    fixture.open_gate()
    fixture.finish()


def overdue_redelivery(fixture: ScenarioFixture, mode: str = "queue") -> None:
    """Check that a single worker uses up the attempts of a job whose handler never returns."""
    fixture.restrict(*UNCANCELLABLE_WORKERS)
    fixture.api.create_topic(f"{fixture.topic}.dlq")
    fixture.create_queues(mode=mode, max_attempts=3, dead_letters=f"{fixture.topic}.dlq")
    fixture.produce([{"key": "a", "action": "hang"}])
    for worker in fixture.start_workers(concurrency=2, DRIVER_TIME_LIMIT="1s"):
        fixture.api.wait_for_queue(worker.queue, lag_records=0)
        causes = [(letter["reason"], letter["error"]) for letter in fixture.dead_letters(worker)]
        worker.expect("dead letters", causes, [("attempts", "the handler still runs after its time limit")])
        worker.expect("runs", worker.attempts("start"), [1])


def overdue_keyed_redelivery(fixture: ScenarioFixture) -> None:
    """Check that a job whose handler never returns also uses up its attempts while it keeps its key."""
    overdue_redelivery(fixture, "keyed-queue")


def hung_handlers(fixture: ScenarioFixture) -> None:
    """Check that a worker fails when overdue handlers keep all its slots, so that it is restarted."""
    fixture.restrict(*UNCANCELLABLE_WORKERS)
    fixture.create_queues(mode="queue")
    fixture.produce([{"action": "hang"}])
    for worker in fixture.start_workers(concurrency=1, DRIVER_TIME_LIMIT="500ms"):
        worker.expect("exit code", worker.process.wait(TIMEOUT_SECS), 1)
        worker.expect("runs", worker.attempts("start"), [1])
        assert worker.lines("^error .*time limit"), f"{worker.queue} did not give the reason"


def blocked_stop(fixture: ScenarioFixture) -> None:
    """Check that a stopping worker logs the job that it waits for, and that a second SIGTERM ends it."""
    offset = 137
    fixture.create_queues(mode="queue")
    fixture.produce([*[{}] * offset, {"action": "hang"}])
    for worker in fixture.start_workers():
        worker.wait_for("start", offset)
        worker.process.terminate()
    for worker in fixture.workers:
        worker.wait_until("logs the job", lambda worker: worker.lines(rf"{fixture.topic}.*\b{offset}\b"))
        # The other SDKs leave signals to the application.
        if worker.language in PYTHON_WORKERS:
            worker.process.terminate()
            assert worker.process.wait(TIMEOUT_SECS) != 0, f"{worker.queue} reported a graceful stop"


def exiting_handler(fixture: ScenarioFixture) -> None:
    """Check that `sys.exit(0)` in a handler is logged, and does not look like a graceful stop."""
    fixture.restrict(*PYTHON_WORKERS)
    fixture.create_queues(mode="queue", backoff="1h..1h")
    fixture.produce([{"action": "exit"}, {}])

    def has_exited_or_continued(worker: Worker) -> bool:
        return worker.process.poll() is not None or bool(worker.attempts("end", 1))

    for worker in fixture.start_workers(concurrency=1):
        wait_until(f"{worker.queue} exits or continues", has_exited_or_continued, worker)
        assert worker.process.poll() != 0, f"{worker.queue} exited with 0"
        for text in (fixture.topic, "Traceback", "SystemExit"):
            wait_until(f"{worker.queue} logs {text}", worker.lines, text)


def queue_priority(fixture: ScenarioFixture) -> None:
    """Check that a paused queue blocks no lower one, and that urgent jobs precede prefetched bulk jobs."""
    for language in fixture.drivers:
        check_queue_priority(fixture, language)


def check_queue_priority(fixture: ScenarioFixture, language: str) -> None:
    """Run one worker on an urgent queue and a bulk queue."""
    api, bulk_count, burst = fixture.api, 2000, 2
    urgent, bulk = fixture.with_topic(f"urgent.{language}"), fixture.with_topic(f"bulk.{language}")
    urgent_queue, bulk_queue = f"{urgent.topic}-{language}", f"{bulk.topic}-{language}"
    urgent.keys = bulk.keys
    for each in (urgent, bulk):
        each.restrict(language)
        each.create_queues(mode="queue")
    api.call("POST", f"queues/{urgent_queue}/pause")
    bulk.produce([{"ms": 15}] * bulk_count)
    urgent.produce([{}])
    worker = fixture.start_worker(language, concurrency=1, queue=f"{urgent_queue},{bulk_queue}")
    worker.wait_for("end", count=20)
    worker.expect("runs of the paused queue's job", worker.attempts("start", bulk_count), [])
    api.call("POST", f"queues/{urgent_queue}/resume")
    worker.wait_for("end", bulk_count)

    def overtakes_prefetched_job() -> bool:
        # A suspended worker keeps its prefetched jobs until the urgent ones exist.
        worker.process.send_signal(signal.SIGSTOP)
        queue = api.call("GET", f"queues/{bulk_queue}")
        received = bulk_count - queue["lag_records"] + queue["leased_records"]
        jobs = range(len(urgent.keys), len(urgent.keys) + burst)
        urgent.produce([{}] * burst)
        worker.process.send_signal(signal.SIGCONT)
        worker.wait_for("end", jobs, count=burst)
        worker.wait_for("end", count=len(worker.attempts("end")) + 10)
        starts = (event for event in worker.events() if event.kind == "start")
        *first, following = [*itertools.dropwhile(lambda event: event.job not in jobs, starts)][: burst + 1]
        is_uninterrupted = all(event.job in jobs for event in first)
        return is_uninterrupted and following.job < received and following.attempt == 1

    # A busy machine can delay urgent jobs that are in flight, so one burst in order is enough. A
    # worker that starts jobs in the order of their arrival, or alternates between queues, never has one.
    wait_until(f"urgent jobs overtake bulk jobs in {language}", overtakes_prefetched_job)
    worker.kill()
