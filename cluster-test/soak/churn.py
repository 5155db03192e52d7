"""Short-lived clients and resources, and the checks that nothing they were acknowledged is lost."""

import logging
from collections import deque
from collections.abc import Callable
from contextlib import closing
from functools import partial

from confluent_kafka import Consumer, KafkaError, Message, Producer

from harness.cluster import Document
from harness.wait import UnavailableError, eventually, require
from limited_cluster import LimitedCluster

KAFKA: Document = {"bootstrap.servers": "127.0.0.1:9091,127.0.0.1:9092", "logger": logging.getLogger("kafka")}
KAFKA_TIMEOUT_SECS = 30
LIVE_KEYS = 2_000


def values(name: str, count: int, size: int = 1_000) -> list[str]:
    """Return unique values, padded with spaces."""
    return [f"{name}-{index}".ljust(size) for index in range(count)]


class Churn:
    """Each activity has its own thread, and gets a new number for each round.

    A round may fail with an unknown outcome. A wrong result raises AssertionError.
    """

    def __init__(self, cluster: LimitedCluster, retention_secs: int) -> None:
        """Create the topics and the queue that last for the whole run."""
        self.cluster = cluster
        self.acknowledged_events: list[str] = []
        self.read_events: set[str] = set()
        self.cursor = "earliest"
        self.pending_jobs: set[str] = set()
        self.live_keys: deque[str] = deque()
        retained = {"retention_ms": f"{retention_secs}s"}
        compacted = {"cleanup_policy": "compact", "key_index": "true", "delete_retention_ms": "30s"}
        cluster.create("topics", {"name": "events", "partitions": 6, "config": retained})
        cluster.create("topics", {"name": "jobs", "partitions": 2, "config": retained})
        cluster.create("topics", {"name": "table", "partitions": 2, "config": compacted})
        cluster.create("queues", {"name": "work", "topics": ["jobs"], "from": "earliest", "lease": "10s"})

    def activities(self) -> dict[Callable[[int], None], float]:
        """Return the activities, with the seconds between their rounds."""
        return {
            self.kafka_producers: 1,
            self.grpc_clients: 3,
            self.kafka_transactions: 2,
            self.atomic_batches: 2,
            self.kafka_groups: 3,
            self.topics: 5,
            self.jobs: 0.5,
            self.delayed_records: 1,
            self.keys: 1,
        }

    def acknowledge(self, events: list[str]) -> None:
        """Record values that the topic `events` must deliver."""
        self.acknowledged_events.extend([value.rstrip() for value in events])

    def write(self, topic: str, name: str, messages: list[Document], atomic: bool = False) -> None:
        """Write a batch over HTTP, with a new idempotency key."""

        def attempt() -> None:
            batch = {"topic": topic, "messages": messages, "atomic": atomic}
            for result in self.cluster.call("messages/batch", batch, {"Idempotency-Key": name})["results"]:
                require(result.get("offset") is not None or result.get("schedule_id"), f"{name}: {result}")

        eventually(attempt)

    def kafka_producers(self, number: int) -> None:
        """Write with a new idempotent producer."""
        delivered: list[str] = []

        def on_delivery(value: str, error: KafkaError | None, _: Message) -> None:
            if error is None:
                delivered.append(value)

        producer = Producer(KAFKA | {"enable.idempotence": True})
        events = values(f"kafka-{number}", 50, 2_000)
        for value in events:
            producer.produce("events", value, partition=number % 6, on_delivery=partial(on_delivery, value))
        producer.flush(KAFKA_TIMEOUT_SECS)
        self.acknowledge(delivered)
        require(len(delivered) == len(events), "some records were not delivered")

    def grpc_clients(self, number: int) -> None:
        """Write with a new producer, and read with a new group that is left to expire."""
        events = values(f"grpc-{number}", 20)
        self.cluster.require_cli("produce", "events", lines="\n".join(events))
        self.acknowledge(events)
        self.cluster.require_cli("consume", "jobs", f"--group=grpc-{number}", "--from=earliest", "--count=5")

    def kafka_transactions(self, number: int) -> None:
        """Abort one transaction and commit another, with a new transactional ID."""
        producer = Producer(KAFKA | {"transactional.id": f"id-{number}", "transaction.timeout.ms": 30_000})
        producer.init_transactions(KAFKA_TIMEOUT_SECS)
        producer.list_topics("events", KAFKA_TIMEOUT_SECS)
        for name, end in {
            "aborted": producer.abort_transaction,
            "committed": producer.commit_transaction,
        }.items():
            producer.begin_transaction()
            events = values(f"{name}-{number}", 2)
            for value in events:
                producer.produce("events", value, key=value.rstrip())
            producer.flush(KAFKA_TIMEOUT_SECS)
            end(KAFKA_TIMEOUT_SECS)
        self.acknowledge(events)

    def atomic_batches(self, number: int) -> None:
        """Commit a transaction over HTTP."""
        events = values(f"atomic-{number}", 3)
        self.write(
            "events", f"atomic-{number}", [{"key": v.rstrip(), "value": v} for v in events], atomic=True
        )
        self.acknowledge(events)

    def kafka_groups(self, number: int) -> None:
        """Join a new group with either protocol, commit an offset, and leave the group to expire."""
        settings = {
            "group.id": f"kafka-{number}",
            "group.protocol": ("classic", "consumer")[number % 2],
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "max.partition.fetch.bytes": 20_000,
            "queued.min.messages": 1,
        }
        with closing(Consumer(KAFKA | settings)) as consumer:
            consumer.subscribe(["jobs"])
            message = consumer.poll(KAFKA_TIMEOUT_SECS)
            require(message is not None and not message.error(), "the group has received nothing")
            assert message is not None
            [sent] = consumer.commit(message=message, asynchronous=False)
            require(not sent.error, f"the commit failed: {sent}")
            [stored] = consumer.committed([sent], KAFKA_TIMEOUT_SECS)
            require(not stored.error, f"the offset is unavailable: {stored}")
            assert stored.offset == sent.offset, f"group kafka-{number} committed {sent}, but has {stored}"

    def topics(self, number: int) -> None:
        """Create, use and delete a topic and its queue. Every other topic has a key index."""
        name = f"temporary-{number}"
        config = {"cleanup_policy": "compact", "key_index": "true"} if number % 2 else {}
        jobs = set(values(name, 20, 0))
        try:
            self.cluster.create("topics", {"name": name, "partitions": 2, "config": config})
            self.cluster.create(
                "queues", {"name": name, "topics": [name], "from": "earliest", "lease": "10s"}
            )
            self.write(name, name, [{"key": job, "value": job} for job in jobs])
            if config:
                eventually(partial(self.check_key, name, min(jobs)))
            self.drain_queue(name, jobs)
        finally:
            self.cluster.delete(f"queues/{name}")
            self.cluster.delete(f"topics/{name}")

    def jobs(self, number: int) -> None:
        """Add jobs to the lasting queue, and process the available ones."""
        jobs = values(f"job-{number}", 10)
        self.write("jobs", f"job-{number}", [{"value": job} for job in jobs])
        self.pending_jobs.update(jobs)
        self.process_jobs("work", self.pending_jobs)

    def process_jobs(self, queue: str, pending: set[str]) -> None:
        """Receive and acknowledge jobs, and remove them from `pending`."""
        if messages := self.cluster.call(f"queues/{queue}/receive", {"max": 100, "wait": "1s"})["messages"]:
            pending.difference_update(message["value"] for message in messages)
            self.cluster.call(f"queues/{queue}/settle", {"done": [message["lease"] for message in messages]})

    def drain_queue(self, queue: str, pending: set[str]) -> None:
        """Check that a queue delivers all of these jobs."""

        def attempt() -> None:
            self.process_jobs(queue, pending)
            require(not pending, f"queue {queue} has lost {len(pending)} jobs")

        assert_eventually(attempt)

    def delayed_records(self, number: int) -> None:
        """Write records that become due out of order."""
        events = values(f"delayed-{number}", 5, 100)
        self.write(
            "events", f"delayed-{number}", [{"value": v, "delay": f"{1 + number % 4}s"} for v in events]
        )
        self.acknowledge(events)

    def keys(self, number: int) -> None:
        """Write new keys, and check and delete the oldest ones."""
        keys = values(f"key-{number}", 10, 0)
        old_keys = [self.live_keys[index] for index in range(len(self.live_keys) - LIVE_KEYS)]
        for key in old_keys:
            eventually(partial(self.check_key, "table", key))
            self.live_keys.popleft()
        messages: list[Document] = [{"key": key, "value": key.ljust(1_000)} for key in keys]
        self.write("table", f"key-{number}", messages + [{"key": key, "value": None} for key in old_keys])
        self.live_keys.extend(keys)

    def check_key(self, topic: str, key: str) -> None:
        """Check that a lookup finds a key, whose value is its name."""
        status, found = self.cluster.send(self.cluster.gateway, f"topics/{topic}/keys/{key}")
        require(status in (200, 404), f"lookup of {key}: {found}")
        assert found.get("value", "").rstrip() == key, f"{topic} has lost the key {key}: {found}"

    def check_events(self, count: int) -> None:
        """Check that the first `count` acknowledged events arrive exactly once, and no aborted one does."""
        missing = set(self.acknowledged_events[:count]) - self.read_events

        def attempt() -> None:
            while missing:
                page = self.cluster.call(f"topics/events/messages?limit=200&from={self.cursor}")
                self.cursor = page["cursor"]
                for name in (message["value"].rstrip() for message in page["messages"]):
                    assert not name.startswith("aborted"), f"{name} is visible"
                    assert name not in self.read_events, f"{name} is stored twice"
                    self.read_events.add(name)
                    missing.discard(name)
                require(
                    page["next"] or not missing, f"{len(missing)} events are lost: {min(missing, default='')}"
                )

        assert_eventually(attempt)

    def check_remaining(self) -> None:
        """Check everything that is still unchecked when the activities have stopped."""
        self.check_events(len(self.acknowledged_events))
        self.drain_queue("work", self.pending_jobs)
        for key in self.live_keys:
            eventually(partial(self.check_key, "table", key))


def assert_eventually(check: Callable[[], None]) -> None:
    """Fail the run, and not only the round, if a check does not pass before the timeout."""
    try:
        eventually(check)
    except UnavailableError as error:
        raise AssertionError(error) from error
