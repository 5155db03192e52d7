"""Limits on the replicas, memory and metrics of a broker."""

import struct
from contextlib import ExitStack

from harness.kafka.records import build_batch
from harness.wait import eventually, require
from limit_cluster import MIB, LimitCluster, Steps, assert_equal, rejected


def write_partitions(cluster: LimitCluster, topic: str, count: int) -> None:
    """Writes at least one record to each partition."""
    cluster.wait_until_recovered()
    remaining = list(range(count))

    def attempt() -> None:
        while chunk := remaining[:500]:
            response = cluster.rest(
                "POST",
                "messages/batch",
                topic=topic,
                messages=[{"partition": index, "value": "x"} for index in chunk],
            )
            require(response["written"] == len(chunk), f"{response!s:.500}")
            del remaining[:500]

    eventually(attempt)


def assert_replicated(cluster: LimitCluster, topic: str, count: int, replicas: int = 3) -> None:
    def attempt() -> None:
        partitions = cluster.rest("GET", f"topics/{topic}")["partitions"]
        assert_equal(len(partitions), count)
        for partition in partitions:
            require(len(partition["isr"]) == replicas and partition["high_watermark"], str(partition))

    eventually(attempt)


# Limit: Partitions per topic
def partitions_per_topic(cluster: LimitCluster) -> Steps:
    """Each partition has one replica, so the broker that is replaced joins later and has none."""
    for _ in check_wide_topic(cluster, replicas=1):
        cluster.measure_start(4)
        yield


def replicated_partitions(cluster: LimitCluster) -> Steps:
    yield from check_wide_topic(cluster, replicas=3)


def check_wide_topic(cluster: LimitCluster, replicas: int) -> Steps:
    count = cluster.scaled(10_000)
    cluster.create_topic("wide", count, replicas)
    cluster.wait_until_recovered()
    partitions = [
        {"topic": "wide", "partition": index, "records": [{"value": b"x"}]} for index in range(count)
    ]
    cluster.grpc.call(
        "Transactions.ProduceAtomically", partitions=partitions, idempotency_key="wide", timeout_ms=120_000
    )
    yield
    assert_replicated(cluster, "wide", count, replicas)
    with rejected("10,?000"):
        cluster.rest("PATCH", "topics/wide", partitions=10_001)
    with rejected("10,?000"):
        cluster.rest("POST", "topics", name="wider", partitions=10_001)


# Limit: Replicas per partition
def replicas_per_partition(cluster: LimitCluster) -> Steps:
    cluster.measure_start(4, 5, 6, 7)
    write_partitions(cluster, cluster.create_topic("replicated", replicas=7), 1)
    yield
    assert_replicated(cluster, "replicated", 1, replicas=7)
    cluster.measure_start(8)
    with rejected(r"\b7\b"):
        cluster.rest("POST", "topics", name="eight", partitions=1, replication_factor=8)
    with rejected(r"\b7\b"):
        cluster.rest("POST", "jobs", order="move", topic="replicated", partition=0, brokers=list(range(1, 9)))


# Limit: Replicas per broker
def replicas_per_broker(cluster: LimitCluster) -> Steps:
    """The brokers have 768 MiB, which allows 512 replicas by default."""
    write_partitions(cluster, cluster.create_topic("full", 512), 512)
    yield
    assert_replicated(cluster, "full", 512)
    with rejected("ALT-2103"):
        cluster.rest("POST", "topics", name="another", partitions=1, replication_factor=1)
    cluster.settings["limits.replicas"] = "513"
    cluster.restart()
    cluster.create_topic("another")
    with rejected("ALT-2103"):
        cluster.rest("PATCH", "topics/another", partitions=2)


def check_in_flight_limit(cluster: LimitCluster, limit: int) -> None:
    def send(size: int) -> str:
        body = {"name": "probe", "dry_run": True, "labels": {"padding": "x" * size}}
        return cluster.exchange("POST", "topics", body)[1]

    error, free = "too many bytes in flight across all connections", 32_768
    with ExitStack() as stack:
        # Each Kafka request lacks its last byte, so it stays in flight.
        for size in [16 * MIB] * (limit // (16 * MIB) - 1) + [16 * MIB - free]:
            stack.enter_context(cluster.kafka.connect(3)).socket.sendall(
                struct.pack(">i", size) + bytes(size - 1)
            )
        eventually(lambda: require(error in (text := send(free)), text))
        assert error not in send(free - 100)
    eventually(lambda: require(error not in send(free), "the closed connections still count"))


# Limit: Memory for in-flight requests of all clients
def in_flight_share(cluster: LimitCluster) -> Steps:
    yield
    check_in_flight_limit(cluster, 768 * MIB // 8)


# Limit: Memory for in-flight requests of all clients
def in_flight_maximum(cluster: LimitCluster) -> Steps:
    yield
    check_in_flight_limit(cluster, 512 * MIB)


# Limit: Topics with per-topic metrics on one broker
def topic_metrics(cluster: LimitCluster) -> Steps:
    def series() -> int:
        return len(cluster.metric("altair_topic_stored_records_total"))

    topics = [
        {"Name": f"topic-{number}", "NumPartitions": 1, "ReplicationFactor": 3} for number in range(1000)
    ]
    cluster.kafka.call("CreateTopics", Topics=topics)
    yield
    eventually(lambda: require(series() == 1000, f"{series()} topics have metrics"))
    topic = cluster.create_topic("another")
    cluster.kafka.produce(topic, build_batch([b"x"]))
    eventually(lambda: cluster.require_leader(3, [topic]))
    [total] = cluster.metric("altair_messages_stored_total")
    cluster.kafka.produce(topic, build_batch([b"x"]))
    assert_equal((series(), cluster.metric("altair_messages_stored_total")), (1000, [total + 1]))
