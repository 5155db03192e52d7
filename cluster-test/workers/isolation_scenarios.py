"""Scenarios for the rules in docs/adr/0025-the-broker-isolates-crash-suspects.md."""

import signal
from dataclasses import replace

from fixture import ScenarioFixture
from harness.cluster import Document
from harness.wait import TIMEOUT_SECS, wait_until
from job_scenarios import UNCANCELLABLE_WORKERS
from prefetch_scenarios import check_crashes

OTHER_JOBS = 20
MAX_SUSPECT_WAIT_SECS = 45


def lease_all_jobs(fixture: ScenarioFixture, language: str, lease: str) -> list[str]:
    """Receive the jobs as a worker that never renews its leases, and return the lease tokens."""
    path, count = f"queues/{fixture.topic}-{language}/receive", len(fixture.keys)
    headers = {"altair-worker": "id=zz-crashed, state=working, oldest_job_ms=0"}
    messages = fixture.api.call("POST", path, headers, max=count, wait="20s", lease=lease)["messages"]
    assert len(messages) == count, messages
    return [message["lease"] for message in messages]


def abandon_jobs(fixture: ScenarioFixture, times: int) -> None:
    """Let the leases of all jobs expire. The second expiry makes them suspects."""
    for language in [*fixture.drivers] * times:
        lease_all_jobs(fixture, language, "1s")


def check_held_jobs_block_nothing(fixture: ScenarioFixture, running: int) -> None:
    """Check that new jobs finish while exactly this many of the jobs so far are running."""
    held = range(len(fixture.keys))
    for worker in fixture.workers:
        worker.wait_for("start", held, running)
    fixture.produce([{}] * OTHER_JOBS)
    for worker in fixture.workers:
        worker.wait_for("end", count=OTHER_JOBS)
        worker.expect("running held jobs", len(worker.attempts("start", held)), running)
    fixture.open_gate()
    fixture.finish()


def start_on_last_attempts(fixture: ScenarioFixture, count: int) -> None:
    """Start the workers on held jobs that have one attempt left."""
    fixture.create_queues(mode="queue", max_attempts=2, discard=True)
    fixture.produce([fixture.held_job(None)] * count)
    for language in fixture.drivers:
        leases = lease_all_jobs(fixture, language, "1h")
        fixture.api.call("POST", f"queues/{fixture.topic}-{language}/settle", failed=leases)
    fixture.start_workers(concurrency=20)


def concurrent_last_attempts(fixture: ScenarioFixture) -> None:
    """Check that jobs that failed by themselves run their last attempts together, and beside other jobs."""
    start_on_last_attempts(fixture, 15)
    check_held_jobs_block_nothing(fixture, running=15)


def old_broker(fixture: ScenarioFixture) -> None:
    """Check that a worker holds only one last attempt from a broker that ignores its status."""
    start_on_last_attempts(fixture, 2)
    check_held_jobs_block_nothing(fixture, running=1)


def unfinalized_upgrade(fixture: ScenarioFixture) -> None:
    """Check that an upgraded broker isolates suspects at the previous feature level."""
    assert "from 14" in fixture.api.cluster.run("cluster", "upgrade", "finalize", "--dry-run").stdout
    check_crashes(fixture, [{"ms": 1000}, {"action": "crash"}], mode="queue", max_attempts=1)


def suspect_beside_overdue_job(fixture: ScenarioFixture) -> None:
    """Check that a suspect is not blamed for a crash while a handler runs beyond its time limit."""
    fixture.restrict(*UNCANCELLABLE_WORKERS)
    fixture.create_queues(mode="queue", lease="10s", max_attempts=1, discard=True)
    fixture.produce([{"action": "crash"}])
    abandon_jobs(fixture, times=1)
    leases = {language: lease_all_jobs(fixture, language, "1h") for language in fixture.drivers}
    fixture.produce([{"action": "hang"}])
    for worker in fixture.start_workers(DRIVER_TIME_LIMIT="2s"):
        worker.wait_for("lost", 1)
        fixture.api.call("POST", f"queues/{worker.queue}/settle", extend=leases[worker.language], by="1s")
    for worker in fixture.workers:
        worker.process.wait(TIMEOUT_SECS)
    for worker in fixture.start_workers():
        worker.process.wait(TIMEOUT_SECS)
        worker.expect("runs of the suspect", len(worker.attempts("start", 0)), 2)


def slow_restart(fixture: ScenarioFixture) -> None:
    """Check that a worker that starts after a suspect's lease has expired runs the other jobs first."""
    fixture.create_queues(mode="queue")
    fixture.produce([{"action": "crash"}])
    abandon_jobs(fixture, times=2)
    fixture.produce([{}] * OTHER_JOBS)
    for language in fixture.drivers:
        fixture.api.wait_for_queue(f"{fixture.topic}-{language}", leased_records=0)
    for worker in fixture.start_workers(concurrency=OTHER_JOBS):
        worker.process.wait(TIMEOUT_SECS)
        worker.expect("jobs that ended before the crash", len(worker.attempts("end")), OTHER_JOBS)


def killed_deployments(fixture: ScenarioFixture) -> None:
    """Check that interrupted long jobs run together again: after one kill, or two in the full size."""
    fixture.create_queues(mode="queue", max_attempts=2, discard=True)
    fixture.produce([fixture.held_job(None)] * 30)
    abandon_jobs(fixture, times=2 if fixture.long_job_secs > MAX_SUSPECT_WAIT_SECS else 1)
    fixture.start_workers(concurrency=40)
    check_held_jobs_block_nothing(fixture, running=30)


def held_suspects(fixture: ScenarioFixture) -> None:
    """Check that one of two workers runs one suspect alone, while the other runs the other jobs.

    With the default lease, an isolation lasts 30 s, so it does not end before the check.
    """
    fixture.create_queues(mode="queue", max_attempts=2, discard=True)
    suspects = range(4)
    fixture.produce([fixture.held_job(None) for _ in suspects])
    abandon_jobs(fixture, times=2)
    (directory := fixture.directory / "second").mkdir()
    second_workers = replace(fixture, directory=directory).start_workers()
    pairs = {pair[0].queue: pair for pair in zip(fixture.start_workers(), second_workers, strict=True)}

    def has_reported(queue: str, kind: str, count: int) -> bool:
        return sum(len(worker.attempts(kind)) for worker in pairs[queue]) >= count

    # This lease ends later than the others, so the second worker has several chances to receive a suspect.
    with fixture.outlasting_lease("5s"):
        for queue in pairs:
            wait_until(f"{queue} starts a suspect", has_reported, queue, "start", 1)
    fixture.produce([{}] * OTHER_JOBS)
    for queue, pair in pairs.items():
        wait_until(f"{queue} finishes the other jobs", has_reported, queue, "end", OTHER_JOBS)
        counts = [(len(worker.attempts("start", suspects)), len(worker.attempts("end"))) for worker in pair]
        pair[0].expect("suspects and other jobs per worker", sorted(counts), [(0, OTHER_JOBS), (1, 0)])
    fixture.open_gate()
    for queue in pairs:
        wait_until(f"{queue} finishes the suspects", has_reported, queue, "end", len(fixture.keys))


def hanging_suspect(fixture: ScenarioFixture) -> None:
    """Check that the only worker returns to other jobs while a suspect keeps running."""
    fixture.create_queues(mode="queue", lease="10s", max_attempts=1, discard=True)
    fixture.produce([fixture.held_job(None)])
    abandon_jobs(fixture, times=2)
    fixture.start_workers()
    check_held_jobs_block_nothing(fixture, running=1)


def crashes_among_failures(fixture: ScenarioFixture) -> None:
    """Check that five jobs that kill their workers are the only dead letters, although 5% fail once."""
    count = fixture.job_count
    failing: Document = {"action": "fail", "times": 1}
    jobs = [{} if number % 20 else failing for number in range(count)]
    crashing = [count * sixth // 6 // 20 * 20 + 1 for sixth in range(1, 6)]
    for number in crashing:
        # The preceding job is on its last attempt during the crash.
        jobs[number - 1 : number + 1] = [{**failing, "ms": 500}, {"action": "crash", "ms": 300}]
    check_crashes(fixture, jobs, mode="queue", max_attempts=2)


def restarted_single_broker(fixture: ScenarioFixture) -> None:
    """Check that a running job starts once through a kill and a graceful restart of the only broker."""
    cluster = fixture.api.cluster
    (broker,) = cluster.brokers
    fixture.create_queues()
    fixture.start_workers(concurrency=8)
    # A kill loses the leases, and only a job without a key adopts the new one. A graceful stop stores them.
    for key, stop_signal in ((None, signal.SIGKILL), ("a", signal.SIGTERM)):
        held = len(fixture.keys)
        fixture.produce([fixture.held_job(key)])
        for worker in fixture.workers:
            worker.wait_for("start", held)
        assert broker.process
        broker.process.send_signal(stop_signal)
        broker.process.wait(TIMEOUT_SECS)
        cluster.start(broker.number)
        cluster.cli("cluster", "health", "--wait", "--brokers", "1")
        # A worker receives this job after any redelivery of the held ones.
        fixture.produce([{}])
        for worker in fixture.workers:
            worker.wait_for("end", held + 1)
    fixture.open_gate()
    fixture.finish()
    for worker in fixture.workers:
        worker.expect(
            "starts of the held jobs", [worker.attempts("start", job) for job in (0, 2)], [[1], [1]]
        )
        worker.expect("lost leases", worker.attempts("lost"), [])


def redelivered_keyed_job(fixture: ScenarioFixture) -> None:
    """Check that a keyed job whose lease a killed broker has lost runs again only after its first run."""
    fixture.create_queues()
    fixture.produce([fixture.held_job("a")])
    for worker in fixture.start_workers():
        worker.wait_for("start", 0)
    fixture.api.cluster.kill(1)
    fixture.api.cluster.start(1)
    fixture.api.cluster.cli("cluster", "health", "--wait", "--brokers", "1")
    for worker in fixture.workers:
        worker.wait_for("lost", 0)
    check_held_jobs_block_nothing(fixture, running=1)
