"""Moves running confluent-kafka consumers to `group.protocol=consumer` and back, in two rolling restarts.

One group has eager members and the other cooperative ones. In each, one of three members is static. No
partition may ever have two owners, and every owner must be able to commit after each restart.
"""

import threading
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from harness.wait import eventually, require
from scenario import TIMEOUT_S, Scenario, run_main

PARTITIONS = 6
MEMBERS = 3


class Group:
    """Runs each member in a thread, and tracks what the members own, read and commit."""

    def __init__(self, scenario: Scenario, name: str, assignor: str) -> None:
        """Start all members with the classic protocol."""
        self.scenario, self.name, self.assignor = scenario, name, assignor
        self.owners: dict[int, int] = {}
        self.committed: dict[int, int] = {}
        self.read: list[tuple[int, int]] = []
        self.errors: list[str] = []
        self._members: dict[int, tuple[threading.Thread, threading.Event]] = {}
        for number in range(MEMBERS):
            self.start(number, "classic")

    def start(self, number: int, protocol: str) -> None:
        """Start a member."""
        config = {
            "bootstrap.servers": self.scenario.bootstrap,
            "group.id": self.name,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": "false",
        }
        if protocol == "classic":
            config |= {"partition.assignment.strategy": self.assignor, "heartbeat.interval.ms": "300"}
        if number == 1:
            config["group.instance.id"] = "static"
        stopping = threading.Event()
        thread = threading.Thread(target=self._consume, args=(number, Consumer(dict(config)), stopping))
        thread.start()
        self._members[number] = thread, stopping

    def stop(self, *numbers: int) -> None:
        """Close members, all at the same time."""
        members = [self._members.pop(number) for number in numbers]
        for _, stopping in members:
            stopping.set()
        for thread, _ in members:
            thread.join()

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition, and fail on any error of a member."""

        def check() -> None:
            state = f"owners {self.owners}, offsets {self.committed}"
            assert not self.errors, f"{self.assignor}: {self.errors}, {state}"
            require(condition(), f"{self.assignor}: {state}")

        eventually(check, timeout_secs=TIMEOUT_S, backoff_secs=0.05)

    def wait_for_balance(self) -> None:
        """Wait until all members own equally many partitions."""
        expected = sorted(index % MEMBERS for index in range(PARTITIONS))
        self.wait_until(lambda: sorted(self.owners.values()) == expected)

    def wait_for_commits(self, end: int) -> None:
        """Wait until the group has read and committed all partitions up to an offset."""
        self.wait_until(lambda: self.committed == dict.fromkeys(range(PARTITIONS), end))
        if len(set(self.read)) != PARTITIONS * end:
            raise AssertionError(f"{self.assignor}: records were skipped: {sorted(self.read)}")

    def _consume(self, number: int, consumer: Consumer, stopping: threading.Event) -> None:
        uncommitted: dict[int, int] = {}

        def on_assign(_: Consumer, partitions: list[TopicPartition]) -> None:
            for assigned in partitions:
                if (owner := self.owners.setdefault(assigned.partition, number)) != number:
                    self.errors.append(f"members {owner} and {number} own partition {assigned.partition}")

        def on_revoke(_: Consumer, partitions: list[TopicPartition]) -> None:
            for revoked in partitions:
                self.owners.pop(revoked.partition, None)
                uncommitted.pop(revoked.partition, None)

        consumer.subscribe([self.scenario.topic], on_assign=on_assign, on_revoke=on_revoke)
        while not stopping.is_set():
            message = consumer.poll(0.1)
            if message is not None and (error := message.error()):
                # Apache Kafka fails a JoinGroup request that the conversion interrupts.
                if error.name() != "REBALANCE_IN_PROGRESS":
                    self.errors.append(str(error))
            elif message is not None:
                partition, offset = message.partition() or 0, message.offset() or 0
                self.read.append((partition, offset))
                uncommitted[partition] = offset + 1
            elif uncommitted:
                offsets = [TopicPartition(self.scenario.topic, *entry) for entry in uncommitted.items()]
                try:
                    results = consumer.commit(offsets=offsets, asynchronous=False)
                except KafkaException:
                    continue  # Commits fail during a rebalance or a failover.
                for result in results:
                    if not result.error:
                        self.committed[result.partition] = uncommitted.pop(result.partition)
        consumer.close()


def run(scenario: Scenario) -> str:
    """Run both rolling restarts and return a summary."""
    admin = AdminClient({"bootstrap.servers": scenario.bootstrap})
    admin.create_topics([NewTopic(scenario.topic, PARTITIONS)])[scenario.topic].result()
    producer = Producer({"bootstrap.servers": scenario.bootstrap, "enable.idempotence": True})
    groups = [
        Group(scenario, scenario.group, "range"),
        Group(scenario, f"{scenario.group}-2", "cooperative-sticky"),
    ]
    for group in groups:
        group.wait_for_balance()
    restarts = [(number, protocol) for protocol in ("consumer", "classic") for number in range(MEMBERS)]
    for count, (number, protocol) in enumerate(restarts, 1):
        for group in groups:
            group.stop(number)
            group.start(number, protocol)
        if number == 0:
            scenario.request("kill" if protocol == "consumer" else "start")
            scenario.wait_for_runner()
        for group in groups:
            group.wait_for_balance()
        for partition in range(PARTITIONS):
            producer.produce(scenario.topic, "record", partition=partition)
        producer.flush()
        for group in groups:
            group.wait_for_commits(count)
    for group in groups:
        group_type = admin.describe_consumer_groups([group.name])[group.name].result().type
        if group_type.name != "CLASSIC":
            raise AssertionError(f"{group.assignor}: the group has the type {group_type}")
        group.stop(*range(MEMBERS))
    reread = sum(len(group.read) - len(set(group.read)) for group in groups)
    return f"{len(restarts)} restarts in each group, {reread} records reread"


if __name__ == "__main__":
    run_main(run)
