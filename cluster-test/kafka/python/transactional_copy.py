"""Copies numbers between two topics in transactions, exactly once, while brokers and copiers fail.

A broker is killed and restarted between stages. The `KILLS` environment variable sets how often (default 3).
After each kill, the current copier leaves a transaction open and a new one takes over.
"""

import os
import time
from collections import Counter
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import raise_on_delivery_error
from harness.wait import eventually, require
from scenario import TIMEOUT_S, Scenario, run_main

RECORDS_PER_STAGE = 100
"""Records produced around each broker kill, and again around each restart."""
PARTITIONS = 2
RECORDS_PER_TRANSACTION = 10
CALL_TIMEOUT_S = 30


class Copier:
    """A consume-transform-produce loop that commits its output and its offsets atomically."""

    def __init__(self, base_config: dict[str, str | int | float | bool], source: str, target: str) -> None:
        """Create the clients and fence the previous copier."""
        self.target = target
        self.consumer = Consumer(
            {
                **base_config,
                "group.id": source,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
                "session.timeout.ms": 6000,
            }
        )
        self.producer = Producer({**base_config, "transactional.id": source, "transaction.timeout.ms": 20000})
        retry(lambda: self.producer.init_transactions(CALL_TIMEOUT_S))
        self.consumer.subscribe([source])
        self.transactions = 0

    def copy_batch(self) -> int:
        """Copy one batch and return the number of committed records. Every fifth transaction is aborted."""
        messages = [
            message for message in self.consumer.consume(RECORDS_PER_TRANSACTION, 0.5) if not message.error()
        ]
        if not messages:
            return 0
        self.transactions += 1
        self.producer.begin_transaction()
        try:
            for message in messages:
                self.producer.produce(self.target, message.value(), partition=message.partition() or 0)
            if self.transactions % 5 == 0:
                self.producer.flush()
                self.abort(messages)
                return 0
            offsets = self.consumer.position(self.consumer.assignment())
            offsets = [tp for tp in offsets if tp.offset >= 0]
            group = self.consumer.consumer_group_metadata()
            retry(lambda: self.producer.send_offsets_to_transaction(offsets, group, CALL_TIMEOUT_S))
            retry(lambda: self.producer.commit_transaction(CALL_TIMEOUT_S))
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.abort(messages)
            return 0
        return len(messages)

    def abort(self, messages: list[Message]) -> None:
        """Abort the transaction and seek back to its first records."""
        retry(lambda: self.producer.abort_transaction(CALL_TIMEOUT_S))
        first_offsets: dict[int, int] = {}
        for message in messages:
            first_offsets.setdefault(message.partition() or 0, message.offset() or 0)
        for partition, offset in first_offsets.items():
            self.consumer.seek(TopicPartition(messages[0].topic() or "", partition, offset))

    def abandon_transaction(self) -> None:
        """Stop copying and leave a transaction open."""
        self.producer.begin_transaction()
        self.producer.produce(self.target, b"left open", partition=0)
        self.producer.flush(CALL_TIMEOUT_S)
        self.consumer.close()


def retry(call: Callable[[], object]) -> None:
    """Retry a call on retriable errors until it succeeds or the timeout expires."""

    def attempt() -> None:
        try:
            call()
        except KafkaException as error:
            require(not error.args[0].retriable(), str(error))
            raise

    eventually(attempt, timeout_secs=TIMEOUT_S, backoff_secs=0)


def read_committed(
    base_config: dict[str, str | int | float | bool], topic: str, expected: int
) -> Counter[int]:
    """Consume a topic with `read_committed` isolation and count the occurrences of each number."""
    consumer = Consumer(
        {
            **base_config,
            "group.id": f"{topic}-check",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            "enable.partition.eof": True,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    counts: Counter[int] = Counter()
    deadline = time.monotonic() + TIMEOUT_S
    at_eof: set[int | None] = set()
    while (counts.total() < expected or len(at_eof) < PARTITIONS) and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        if message.error():
            at_eof.add(message.partition())
        else:
            at_eof.discard(message.partition())
            counts[int(message.value() or b"-1")] += 1
    consumer.close()
    return counts


def assert_exactly_once(base_config: dict[str, str | int | float | bool], topic: str, total: int) -> None:
    """Fail unless each number was committed exactly once."""
    counts = read_committed(base_config, topic, total)
    lost = [number for number in range(total) if number not in counts]
    duplicated = [number for number, count in counts.items() if count > 1]
    if lost or duplicated:
        raise AssertionError(
            f"{len(lost)} of {total} numbers lost {lost[:5]}, {len(duplicated)} duplicated {duplicated[:5]}"
        )


def run(scenario: Scenario) -> str:
    """Produce numbers, copy them while brokers are killed, then check the copies."""
    base_config: dict[str, str | int | float | bool] = {"bootstrap.servers": scenario.bootstrap}
    admin, target = AdminClient(base_config), f"{scenario.topic}-copies"
    for future in admin.create_topics(
        [NewTopic(name, PARTITIONS) for name in (scenario.topic, target)]
    ).values():
        future.result()
    producer = Producer({**base_config, "acks": "all", "enable.idempotence": True})
    kills, total, copied, transactions = int(os.environ.get("KILLS", "3")), 0, 0, 0
    for kill in range(kills):
        copier = Copier(base_config, scenario.topic, target)
        for action in ("kill", "start"):
            for number in range(total, total + RECORDS_PER_STAGE):
                producer.produce(
                    scenario.topic,
                    str(number).encode(),
                    partition=number % PARTITIONS,
                    on_delivery=raise_on_delivery_error,
                )
            total += RECORDS_PER_STAGE
            copied += copier.copy_batch()
            scenario.request(action)
            producer.flush()
            scenario.wait_for_runner()
            deadline = time.monotonic() + TIMEOUT_S
            while copied < total and time.monotonic() < deadline:
                copied += copier.copy_batch()
        transactions += copier.transactions
        if kill + 1 < kills:
            copier.abandon_transaction()
        else:
            copier.consumer.close()
    assert_exactly_once(base_config, target, total)
    return f"{total} numbers copied exactly once in {transactions} transactions, with {kills} broker kills"


if __name__ == "__main__":
    run_main(run)
