"""A topic with one partition, its acknowledged records, and their location on the disks and in the bucket."""

import json
import os
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Literal

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

import bucket
from harness.cluster import Document
from harness.wait import TIMEOUT_SECS, wait_until
from tiered_cluster import TieredCluster

# Every value starts with this text.
MARKER = "plaintext-marker"

# An offset and a value.
Record = tuple[int, str]


class TieredTopic:
    """Starts without tiering, and has a replica on every broker."""

    def __init__(self, cluster: TieredCluster, name: str = "events") -> None:
        """Create the topic."""
        self.cluster, self.name = cluster, name
        self.committed: list[Record] = []
        self.aborted: list[Record] = []
        self.end = 0
        cluster.rest.create_topic(name, replicas=len(cluster.brokers))
        topic, status = cluster.cli_json(f"topic describe {name}"), cluster.cli_json("cluster status")
        self.raft_group = topic["partitions"][0]["raft_group"]
        self.prefix = f"{cluster.prefix}/{status['cluster_id']}/{topic['topic_id']}/"

    def configure(self, **settings: str) -> None:
        """Change topic settings."""
        self.cluster.rest.call("PATCH", f"topics/{self.name}", config=settings)

    def status(self) -> Document:
        """Return the partition's leader and offsets."""
        return dict(self.cluster.rest.call("GET", f"topics/{self.name}")["partitions"][0])

    def replicas(self) -> dict[int, Document]:
        """Return the status of each replica, by broker."""
        partition = self.cluster.cli_json(f"partition list {self.name}")["partitions"][0]
        return {replica["broker_id"]: replica for replica in partition["replica_status"]}

    def transfer_leader(self, number: int) -> None:
        """Make a broker the leader."""
        self.cluster.cli("partition", "transfer-leader", f"{self.name}/0", "--to", str(number))

    def restore_preferred_leader(self) -> None:
        """Return leadership to the preferred leader now, so that it does not move during a later step."""
        preferred = self.status()["preferred_leader"]
        self.transfer_leader(preferred)
        self.wait_for_description(f'"leader":{preferred},')

    def wait_for_description(self, text: str) -> None:
        """Wait until every broker's JSON description of the topic contains this text."""
        path = f"/api/v1/topics/{self.name}"
        wait_until(
            f"every broker reports {text}",
            lambda: all(text in self.cluster.get(broker.number, path)[1] for broker in self.cluster.brokers),
        )

    def replace_broker(self, number: int) -> None:
        """Start a broker whose disk was erased, and wait until its new replica has caught up."""
        self.cluster.start(number)
        wait_until(
            "the new replica has caught up",
            lambda: self.replicas().get(number, {}).get("high_watermark") == self.end,
        )
        self.cluster.wait_for_health()

    def objects(self) -> dict[str, int]:
        """Return the sizes of the objects of the topic's segments, by key."""
        return bucket.list_objects(f"{self.prefix}0/")

    def chunks(self) -> dict[str, int]:
        """Return the sizes of the objects that hold records, by key."""
        return {key: size for key, size in self.objects().items() if not key.endswith("/index")}

    def first_offsets_on_disk(self) -> list[int]:
        """Return the offset of each running replica's oldest segment file, or the log end if it has none."""
        pattern = f"groups/*/{self.raft_group:016x}-{'?' * 16}"
        directories = [
            path
            for broker in self.cluster.brokers
            if broker.process
            for path in broker.directory.glob(pattern)
        ]
        return [
            min((int(file.stem) for file in path.glob("*.log")), default=self.end) for path in directories
        ]

    def start_tiering(self) -> None:
        """Have every record uploaded and deleted locally after a second."""
        self.configure(remote_storage_enable="true", local_retention_ms="1s")

    def move_to_remote_storage(self) -> None:
        """Wait until no running broker has a segment file with a record. Later records stay local."""
        self.start_tiering()
        wait_until("the segment files are deleted", lambda: set(self.first_offsets_on_disk()) == {self.end})
        self.configure(local_retention_ms="1d")

    def write(self, sizes: Sequence[int], transaction: Literal["commit", "abort"] | None = None) -> None:
        """Write random values of about these sizes with librdkafka, and record their offsets."""
        settings: Document = {"transactional.id": self.name} if transaction else {"enable.idempotence": True}
        producer = Producer(self.client_settings() | settings | {"batch.num.messages": 10})
        if transaction:
            producer.init_transactions(TIMEOUT_SECS)
            producer.begin_transaction()
        reports: list[Message] = []
        for size in sizes:
            value = MARKER + os.urandom(size // 2).hex()
            producer.produce(self.name, value, on_delivery=lambda _, message: reports.append(message))
        assert producer.flush(TIMEOUT_SECS) == 0, "the records were not acknowledged"
        records = list(map(from_kafka, reports))
        (self.aborted if transaction == "abort" else self.committed).extend(records)
        if transaction:
            (producer.abort_transaction if transaction == "abort" else producer.commit_transaction)(
                TIMEOUT_SECS
            )
        # A transaction marker takes one offset. The next write must follow it.
        self.end = records[-1][0] + (2 if transaction else 1)
        wait_until("the write is visible", lambda: self.status().get("high_watermark") == self.end)

    def client_settings(self) -> Document:
        """Return the settings that all Kafka clients share."""
        return {"bootstrap.servers": self.cluster.addresses("kafka"), "log_level": 2}

    def consumer(self, start: int = 0, isolation: str = "read_committed") -> Consumer:
        """Return a Kafka consumer that fetches in the background, and reports an offset reset as an error."""
        settings = {
            "group.id": self.name,
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "enable.partition.eof": True,
            "check.crcs": True,
            "isolation.level": isolation,
        }
        consumer = Consumer(self.client_settings() | settings)
        consumer.assign([TopicPartition(self.name, 0, start)])
        return consumer

    def check_kafka(self, start: int = 0) -> None:
        """Read the committed records from an offset with librdkafka."""
        compare(drain(self.consumer(start)), [record for record in self.committed if record[0] >= start])

    def check_kafka_uncommitted(self) -> None:
        """Read all records, including aborted ones, with librdkafka."""
        compare(drain(self.consumer(isolation="read_uncommitted")), sorted(self.committed + self.aborted))

    def check_grpc(self) -> None:
        """Read the committed records with altair-cli, which uses the Rust SDK."""
        lines = self.cluster.cli("consume", self.name, "--from", "earliest", "-o", "json").splitlines()
        compare(from_json(map(json.loads, lines)), self.committed)

    def check_rest(self) -> None:
        """Read the committed records page by page."""
        records: list[Record] = []
        query = "from=earliest"

        def read_page() -> bool:
            nonlocal query
            page = self.cluster.rest.call("GET", f"topics/{self.name}/messages?{query}")
            records.extend(from_json(page["messages"]))
            query = f"from={page.get('next')}"
            return not page.get("next")

        wait_until("the last page is read", read_page)
        compare(records, self.committed)

    def check_queue(self) -> None:
        """Receive and acknowledge the committed records through a new queue."""
        rest, records = self.cluster.rest, []
        rest.call("POST", "queues", name="jobs", topics=[self.name])

        def receive() -> bool:
            if messages := rest.call("POST", "queues/jobs/receive", max=100, wait="1s", lease="10m")[
                "messages"
            ]:
                rest.call("POST", "queues/jobs/settle", done=[message["lease"] for message in messages])
            records.extend(from_json(messages))
            return len(records) >= len(self.committed)

        wait_until("the queue has delivered every record", receive)
        compare(sorted(records), self.committed)


def drain(consumer: Consumer, minimum_end: int = 0) -> list[Record]:
    """Read to the end of the partition, which must be at least `minimum_end`, and close the consumer."""
    records: list[Record] = []
    with closing(consumer):
        while (message := consumer.poll(TIMEOUT_SECS)) is not None:
            if (error := message.error()) and error.code() == KafkaError._PARTITION_EOF:
                if (message.offset() or 0) >= minimum_end:
                    return records
            else:
                records.append(from_kafka(message))
    raise AssertionError(f"the consumer is stuck after {len(records)} records")


def from_kafka(message: Message) -> Record:
    """Convert a fetched record or a delivery report, which must not be an error."""
    offset, value = message.offset(), message.value()
    assert not message.error() and offset is not None and value is not None, message.error()
    return offset, value.decode()


def from_json(messages: Iterable[Document]) -> list[Record]:
    """Convert the records of a REST response or of altair-cli."""
    return [(message["offset"], message["value"]) for message in messages]


def compare(actual: list[Record], expected: list[Record]) -> None:
    """Require the same records in the same order, without printing their values."""
    differing = sorted({offset for offset, _ in set(actual) ^ set(expected)})
    assert actual == expected, (
        f"read {len(actual)} of {len(expected)} records; offsets {differing[:20]} differ"
    )
