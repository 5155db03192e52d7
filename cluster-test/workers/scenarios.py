"""Scenarios for outcomes, leases, key order and stopping."""

import signal
import time

from fixture import ScenarioFixture
from harness.cluster import Document
from harness.wait import TIMEOUT_SECS, wait_until


def poison_record(fixture: ScenarioFixture) -> None:
    """Check that failures and rejections become dead letters, and that a delayed retry is not a failure."""
    fixture.api.create_topic("poison.dlq")
    fixture.create_queues(max_attempts=3, dead_letters="poison.dlq")
    jobs: list[Document] = [
        {"action": "retry", "times": 4, "ms": 50},
        {"action": "fail"},
        {"action": "reject"},
        {},
    ]
    fixture.produce([{"key": "a", **job} for job in jobs])
    fixture.start_workers()
    fixture.finish()
    letters = [message["headers"] for message in fixture.api.read("poison.dlq")]
    for worker in fixture.workers:
        worker.expect("attempts of the retried job", worker.attempts("start", 0), [1, 2, 3, 4, 5])
        worker.expect("calls", [len(worker.attempts("start", job)) for job in (1, 2, 3)], [3, 1, 1])
        own = [letter for letter in letters if letter["altair-dlq-queue"] == worker.queue]
        causes = [
            (letter["altair-dlq-reason"], letter["altair-dlq-error"].splitlines()[0].split()[-1])
            for letter in own
        ]
        worker.expect("dead letters", causes, [("attempts", "poison"), ("rejected", "unwanted")])
        # The errors of Go and Rust have no stack.
        has_location = "\n  at " in own[0]["altair-dlq-error"]
        worker.expect("has a location", has_location, worker.language not in ("go", "rust"))


def refused_rejection(fixture: ScenarioFixture) -> None:
    """Check that without a dead-letter topic, a rejected record is retried and blocks its key."""
    fixture.create_queues(backoff="20ms..10s")
    fixture.produce([{"key": "a", "action": "reject"}, {"key": "a"}])
    for worker in fixture.start_workers():
        worker.wait_for("end", count=3)
        worker.expect("attempts of the next job", worker.attempts("start", 1), [])


def graceful_stop(fixture: ScenarioFixture) -> None:
    """Check that a stop finishes the running handlers, and releases the other records without a failure."""
    api, count = fixture.api, 2000
    fixture.create_queues(mode="queue", max_attempts=1, discard=True)
    # One handler keeps taking short jobs, so the worker has prefetched records when it is stopped.
    fixture.produce([fixture.held_job(None), *[{"ms": 20}] * (count - 1)])
    for worker in fixture.start_workers(concurrency=2):
        worker.wait_for("start", 0)
        worker.wait_for("end", count=20)
        worker.process.terminate()
    for worker in fixture.workers:
        api.wait_for_queue(worker.queue, leased_records=1)
    fixture.open_gate()
    for worker in fixture.workers:
        worker.expect_exit(0, "stopped")
        finished = len(worker.attempts("end"))
        worker.expect("finished handlers", finished, len(worker.attempts("start")))
        worker.expect("lost leases", worker.attempts("lost"), [])
        api.wait_for_queue(worker.queue, leased_records=0, lag_records=count - finished)


def lost_lease(fixture: ScenarioFixture) -> None:
    """Suspend a worker until its lease expires. The handler must learn that, and the redelivery must wait."""
    fixture.create_queues(lease="2s")
    fixture.produce([fixture.held_job("a"), {"key": "a"}])
    for worker in fixture.start_workers(concurrency=2):
        worker.wait_for("start", 0)
        worker.process.send_signal(signal.SIGSTOP)
    for worker in fixture.workers:
        fixture.api.wait_for_queue(worker.queue, leased_records=0)
        worker.process.send_signal(signal.SIGCONT)
    # A worker receives this job after the redelivery of the held one, which must not occupy a handler.
    fixture.produce([{"key": "b"}])
    for worker in fixture.workers:
        worker.wait_for("lost", 0)
        worker.wait_for("end", 2)
    fixture.open_gate()
    fixture.finish()


def killed_worker(fixture: ScenarioFixture) -> None:
    """Check that another worker gets the records of a killed one, with a higher attempt number."""
    fixture.create_queues(lease="2s")
    fixture.produce([fixture.held_job("a"), {"key": "a"}])
    for worker in fixture.start_workers():
        worker.wait_for("start", 0)
        worker.kill()
    fixture.open_gate()
    fixture.start_workers()
    fixture.finish()
    for worker in fixture.workers:
        assert worker.attempts("end", 0)[0] > 1, f"{worker.queue} did not count the first attempt"


def killed_leader(fixture: ScenarioFixture) -> None:
    """Kill the partition leader, which is also the workers' first broker, while a handler runs."""
    fixture.create_queues(replicas=3, lease="5s")
    fixture.produce([fixture.held_job("a"), *[{"key": "a"}] * 5])
    for worker in fixture.start_workers(first_broker=fixture.leader()):
        worker.wait_for("start", 0)
    fixture.api.cluster.kill(fixture.leader())
    fixture.produce([{"key": "b"}])
    for worker in fixture.workers:
        worker.wait_for("end", 6)
    fixture.open_gate()
    fixture.finish()


def rolling_restart(fixture: ScenarioFixture) -> None:
    """Check that a long job runs once through leader transfers and a graceful restart of every broker."""
    cluster = fixture.api.cluster
    keyed, plain = fixtures = fixture.with_topic("keyed"), fixture.with_topic("plain")
    keyed.create_queues(replicas=3, lease="10s")
    keyed.produce([keyed.held_job("a"), *[{"key": "a"}] * 5])
    plain.create_queues(replicas=3, lease="30s", mode="queue")
    plain.produce([plain.held_job(None)])
    workers = [*keyed.start_workers(), *plain.start_workers()]
    for worker in workers:
        worker.wait_for("start", 0)
    earliest_end = time.monotonic() + fixture.long_job_secs

    def check_new_leaders() -> None:
        # A leader that had lost the lease would deliver the long job before this one.
        for each in fixtures:
            each.produce([{}])
            for worker in each.workers:
                worker.wait_for("end", len(each.keys) - 1)
                worker.expect("starts of the long job", worker.attempts("start", 0), [1])

    def transfer_leader(topic: str, number: int) -> bool:
        return cluster.run("partition", "transfer-leader", f"{topic}/0", "--to", str(number)).returncode == 0

    for broker in cluster.brokers:
        for each in fixtures:
            wait_until(f"broker {broker.number} leads", transfer_leader, each.topic, broker.number)
        check_new_leaders()
        assert broker.process
        broker.process.terminate()
        assert broker.process.wait(TIMEOUT_SECS) == 0, f"broker {broker.number} did not stop gracefully"
        cluster.start(broker.number)
        cluster.wait_for_health()
        check_new_leaders()
    time.sleep(max(0, earliest_end - time.monotonic()))
    for each in fixtures:
        each.open_gate()
        each.finish()
    for worker in workers:
        worker.expect("starts of the long job", worker.attempts("start", 0), [1])
        worker.expect("lost leases", worker.attempts("lost"), [])


def keyed_load(fixture: ScenarioFixture) -> None:
    """Kill a leader and then the workers while they process many keyed jobs."""
    count, key_count, concurrency = fixture.job_count, 20, 8
    jobs: list[Document] = [{"key": str(number % key_count), "ms": 2} for number in range(count)]
    # Gates on all keys align the languages before each fault. The last one keeps them from finishing early.
    for gate, first in (("leader", count // 4), ("worker", count // 2), ("end", count - key_count)):
        jobs[first : first + key_count] = [
            fixture.held_job(job["key"], gate) for job in jobs[first:][:key_count]
        ]
    fixture.create_queues(partitions=3, replicas=3, lease="3s")
    fixture.produce(jobs)
    leader = fixture.leader()
    workers = fixture.start_workers(concurrency, first_broker=leader)

    def pass_gate(gate: str, first: int) -> None:
        for worker in workers:
            worker.wait_for("start", range(first, first + key_count))
        fixture.open_gate(gate)
        for worker in workers:
            worker.wait_for("end", range(first, first + key_count))

    pass_gate("leader", count // 4)
    fixture.api.cluster.kill(leader)
    pass_gate("worker", count // 2)
    for worker in workers:
        worker.kill()
    fixture.open_gate("end")
    fixture.start_workers(concurrency, first_broker=leader)
    fixture.finish()


def revoked_credentials(fixture: ScenarioFixture) -> None:
    """Check that a worker needs only `read` on its queue, and fails when its user is deleted."""
    api, password = fixture.api, "the-worker-password"
    fixture.create_queues()
    api.call("POST", "users", name="worker", password=password)
    api.call("POST", "acls", principal="worker", permission="read", resource="group", name="*")
    fixture.produce([{}])
    for worker in fixture.start_workers(ALTAIR_USER="worker", ALTAIR_PASSWORD=password):
        worker.wait_for("end", 0)
        api.wait_for_queue(worker.queue, lag_records=0)
    api.call("DELETE", "users/worker")
    for worker in fixture.workers:
        worker.expect_exit(1, "error ALT-1102")


def consumer_on_queue(fixture: ScenarioFixture) -> None:
    """Check that a client that uses a queue as a consumer group is pointed to queue workers."""
    fixture.api.create_topic(fixture.topic)
    fixture.api.call("POST", "queues", name="mistaken", topics=[fixture.topic])
    offsets = [{"topic": fixture.topic, "partition": 0, "offset": 0}]
    try:
        result = str(fixture.api.call("POST", "groups/mistaken/offsets", offsets=offsets))
    except RuntimeError as error:
        result = str(error)
    assert "queue worker" in result and "delete" not in result, result


def blocking_key(fixture: ScenarioFixture) -> None:
    """Check that `explain` names the key whose failing record fills a partition's pending records."""
    api, queue, key = fixture.api, fixture.topic, "customer-42"
    api.create_topic(fixture.topic)
    api.call("POST", "queues", name=queue, topics=[fixture.topic], mode="keyed-queue", backoff="1h..1h")

    def receive() -> list[str]:
        messages = api.call("POST", f"queues/{queue}/receive", wait="1s")["messages"]
        return [message["lease"] for message in messages]

    fixture.produce([{"key": key}])
    wait_until(
        "the first record fails",
        lambda: (leases := receive()) and api.call("POST", f"queues/{queue}/settle", failed=leases),
    )
    fixture.produce([*[{"key": key}] * 150_000, {"key": "other"}])
    texts: list[str] = []

    def names_key() -> bool:
        assert not (leases := receive()), f"the partition is not blocked: {leases}"
        texts[:] = [cause["text"] for cause in api.cluster.explain("group", queue)["causes"]]
        return bool(texts) and key in texts[0]

    wait_until("the top cause names the key", names_key)
    assert f"{fixture.topic}/0" in texts[0] or "partition 0" in texts[0], texts
    assert not any("no worker" in text.lower() for text in texts), texts
