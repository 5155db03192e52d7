"""The applications of the migration test: producers of four kinds of topics, and consumer groups."""

import itertools
import time
from collections.abc import Iterable
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

from confluent_client import raise_on_delivery_error
from migration_clusters import TIMEOUT_S, wait_until

PARTITIONS = 3
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "200", "min.cleanable.dirty.ratio": "0.01"}
TOPIC_CONFIGS = {
    "orders": {},
    "shop.payments": {},
    "shop.stock": COMPACTED,
    "shop.audit": {"message.timestamp.type": "LogAppendTime", "unclean.leader.election.enable": "true"},
}


class Record(NamedTuple):
    """Everything that a consumer sees of a record."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: str
    timestamp: tuple[int, int]


def to_record(message: Message) -> Record:
    """Convert a consumed message."""
    topic, partition, offset = message.topic() or "", message.partition() or 0, message.offset() or 0
    key, value, headers = message.key(), message.value(), repr(message.headers())
    return Record(topic, partition, offset, key, value, headers, message.timestamp())


class Producers:
    """Writes to all topics with every compression codec, and with interleaved transactions."""

    def __init__(self, bootstrap: str) -> None:
        """Create the clients."""
        config: dict[str, str | bool] = {"bootstrap.servers": bootstrap, "enable.idempotence": True}
        self.plain = [Producer({**config, "compression.type": codec}) for codec in CODECS]
        self.transactional = [Producer({**config, "transactional.id": f"shop-{index}"}) for index in range(2)]
        for producer in self.transactional:
            producer.init_transactions(TIMEOUT_S)
        self.numbers = itertools.count()
        self.rounds = 0

    def write_round(self) -> None:
        """Write a few batches to each partition. One of the two transactions is aborted."""
        self.rounds += 1
        plain = self.plain[self.rounds % len(CODECS)]
        self.write(plain, ("orders", "shop.audit", "shop.stock"), "plain")
        committing, aborting = self.transactional[:: 1 if self.rounds % 3 else -1]
        for producer, label in ((aborting, "aborted"), (committing, "committed")):
            producer.begin_transaction()
            self.write(producer, ("shop.payments", "shop.stock"), label)
        committing.commit_transaction(TIMEOUT_S)
        aborting.abort_transaction(TIMEOUT_S)

    def write(self, producer: Producer, topics: Iterable[str], label: str) -> None:
        """Write 30 records to each topic. In the compacted topic, some keys repeat and some are deleted."""
        for topic, number in itertools.product(topics, list(itertools.islice(self.numbers, 30))):
            key = number if number % 7 == 0 else number % 40
            is_tombstone = topic == "shop.stock" and number % 11 == 0
            producer.produce(
                topic,
                None if is_tombstone else f"{label} {number} {'x' * 200}",
                f"key-{key}",
                partition=key % PARTITIONS,
                headers=[("number", str(number)), ("empty", None)],
                on_delivery=raise_on_delivery_error,
            )
        if producer.flush(TIMEOUT_S):
            raise AssertionError("timed out producing")


def read_all(bootstrap: str, topic: str, partitions: int = PARTITIONS) -> list[Record]:
    """Return the committed records of a topic, in order of partition and offset."""
    config: dict[str, str | bool] = {"bootstrap.servers": bootstrap, "group.id": "unused"}
    consumer = Consumer(
        {**config, "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    )
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
    records, deadline = [], time.monotonic() + TIMEOUT_S
    at_end: set[int | None] = set()
    while len(at_end) < partitions:
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out reading {topic} from {bootstrap}")
        for message in consumer.consume(1000, 0.1):
            error = message.error()
            if error is None:
                records.append(to_record(message))
            elif error.code() == KafkaError._PARTITION_EOF:
                at_end.add(message.partition())
            else:
                raise AssertionError(f"failed to read {topic} from {bootstrap}: {error}")
    consumer.close()
    return sorted(records, key=lambda record: (record.partition, record.offset))


class Group:
    """An application that consumes in a group, and remembers every record that it has processed."""

    def __init__(self, name: str, protocol: str, topics: list[str]) -> None:
        """Describe the group without connecting."""
        self.name, self.protocol, self.topics = name, protocol, topics
        self.processed: list[Record] = []

    def connect(self, bootstrap: str) -> None:
        """Join the group. Without a committed offset, the consumer starts at the beginning."""
        config: dict[str, str | bool] = {"bootstrap.servers": bootstrap, "group.id": self.name}
        config |= {"group.protocol": self.protocol, "auto.offset.reset": "earliest"}
        self.consumer = Consumer({**config, "enable.auto.commit": False})
        self.consumer.subscribe(self.topics)

    def process(self, count: int) -> None:
        """Process up to `count` records and commit them."""
        records = [
            to_record(message) for message in self.consumer.consume(count, 0.05) if not message.error()
        ]
        self.processed += records
        if records:
            self.consumer.commit(asynchronous=False)

    def process_until(self, total: int) -> None:
        """Process records until there are `total` since the group was created."""

        def has_reached_total() -> bool:
            self.process(max(1, total - len(self.processed)))
            return len(self.processed) >= total

        wait_until(f"group {self.name} has processed {total} records", has_reached_total)
