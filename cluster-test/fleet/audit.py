"""Reads back what the cluster has stored."""

import time
from collections import Counter
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from clients import PARTITIONS, TOPICS
from fleet_cluster import FleetCluster
from harness.wait import TIMEOUT_SECS, eventually, require


def count_stored_values(cluster: FleetCluster) -> Counter[str]:
    """Read all topics with `read_committed`, from their start to at least their current high watermarks."""
    ends = eventually(lambda: find_high_watermarks(cluster))
    settings = {
        "bootstrap.servers": cluster.addresses("kafka"),
        "group.id": "audit",
        "isolation.level": "read_committed",
        "enable.auto.commit": "false",
        "enable.partition.eof": "true",
        "fetch.wait.max.ms": "50",
        "log_level": "0",
    }
    stored: Counter[str] = Counter()
    deadline = time.monotonic() + TIMEOUT_SECS
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in ends])
        while ends:
            require(time.monotonic() < deadline, f"cannot read up to the offsets {ends}")
            for record in consumer.consume(10_000, 0.1):
                if (error := record.error()) is None:
                    stored[(record.value() or b"").decode()] += 1
                elif error.code() == KafkaError._PARTITION_EOF:
                    partition = (record.topic() or "", record.partition() or 0)
                    if (record.offset() or 0) >= ends.get(partition, 0):
                        ends.pop(partition, None)
    return stored


def find_high_watermarks(cluster: FleetCluster) -> dict[tuple[str, int], int]:
    """Return the high watermarks by topic and partition."""
    latest = [{"PartitionIndex": partition, "Timestamp": -1} for partition in PARTITIONS]
    topics = [{"Name": topic, "Partitions": latest} for topic in TOPICS]
    ends: dict[tuple[str, int], int] = {}
    for broker in cluster.running():
        for topic in cluster.request(broker, "ListOffsets", 2, ReplicaId=-1, Topics=topics)["Topics"]:
            for found in topic["Partitions"]:
                if found["ErrorCode"] == "NONE":
                    partition = (topic["Name"], found["PartitionIndex"])
                    ends[partition] = max(ends.get(partition, 0), found["Offset"])
    require(len(ends) == len(TOPICS) * len(PARTITIONS), f"only {list(ends)} have a leader")
    return ends
