"""Limits on a single transaction."""

import json
import subprocess
from functools import partial

from harness.cluster import Document
from harness.kafka.definitions import Message
from harness.kafka.records import TRANSACTIONAL, build_batch, read_records
from kafka_client import RejectedError
from limit_cluster import MIB, LimitCluster, Steps, assert_equal, rejected

HOUR_MS = 3_600_000
# The sizes that the broker counts for an offset and for a transaction's group, besides their strings.
OFFSET_BYTES, PENDING_GROUP_BYTES = 48, 64


def init_producers(cluster: LimitCluster, names: list[str], timeout_ms: int = HOUR_MS) -> list[Message]:
    """Returns the request fields that identify each producer."""
    responses = cluster.kafka.call_all(
        "InitProducerId", ({"TransactionalId": name, "TransactionTimeoutMs": timeout_ms} for name in names)
    )
    return [
        {
            "TransactionalId": name,
            "ProducerId": response["ProducerId"],
            "ProducerEpoch": response["ProducerEpoch"],
        }
        for name, response in zip(names, responses, strict=True)
    ]


def add_partition(cluster: LimitCluster, producers: list[Message], topic: str) -> None:
    requests = (producer | {"Topics": [{"Name": topic, "Partitions": [0]}]} for producer in producers)
    cluster.kafka.call_all(
        "AddPartitionsToTxn",
        ({f"V3AndBelow{name}": value for name, value in request.items()} for request in requests),
    )


def add_offsets(
    cluster: LimitCluster, producer: Message, topic: str, groups: list[str], metadata: str = ""
) -> None:
    topics = [{"Name": topic, "Partitions": [{"CommittedMetadata": metadata}]}]
    cluster.kafka.call_all(
        "TxnOffsetCommit", (producer | {"GroupId": group, "Topics": topics} for group in groups)
    )


def transactional_batch(producer: Message, sequence: int, value: bytes) -> bytes:
    return build_batch(
        [value],
        key=b"transactional",
        producer_id=producer["ProducerId"],
        epoch=producer["ProducerEpoch"],
        sequence=sequence,
        attributes=TRANSACTIONAL,
    )


def begin_transaction(cluster: LimitCluster, topic: str, values: list[bytes]) -> Message:
    [producer] = init_producers(cluster, [topic])
    add_partition(cluster, [producer], topic)
    for sequence, value in enumerate(values):
        cluster.kafka.produce(topic, transactional_batch(producer, sequence, value), topic)
    return producer


def assert_committed(cluster: LimitCluster, topic: str, values: list[bytes]) -> None:
    """Checks the values of the topic's first committed transaction."""
    offset, stored = 0, list[bytes]()
    while True:
        for record in read_records(cluster.kafka.fetch(topic, offset)["Records"]):
            if record.get("Marker") == "commit":
                assert stored == values, f"{topic} has values of {list(map(len, stored))} bytes"
                return
            offset, stored = record["Offset"] + 1, [*stored, record["Value"]] if "Value" in record else []


def split_values(size: int) -> list[bytes]:
    return [b"x" * ((size + index) // 32) for index in range(32)]


# Limit: Transaction size
def transaction_size(cluster: LimitCluster) -> Steps:
    def with_sdk(size: int) -> list[bytes]:
        values = split_values(size - 32 * 32)
        command = [str(cluster.binary), "cli", "--timeout=3m", "produce", "sdk", "--atomic"]
        result = subprocess.run(
            command, input=b"\n".join(values), env={"ALTAIR_ADDR": "127.0.0.1:7403"}, capture_output=True
        )
        if result.returncode != 0:
            raise RejectedError(result.stderr.decode())
        return values

    def with_http(size: int) -> list[bytes]:
        def build(values: list[bytes]) -> Document:
            return {
                "topic": "rest",
                "atomic": True,
                "messages": [{"value": value.decode()} for value in values],
            }

        values = split_values(size - len(json.dumps(build(split_values(0)))))
        cluster.rest("POST", "messages/batch", **build(values))
        return values

    def with_grpc(size: int) -> list[bytes]:
        def build(values: list[bytes]) -> Document:
            return {"partitions": [{"topic": "grpc", "records": [{"value": value} for value in values]}]}

        method = "Transactions.ProduceAtomically"
        values = split_values(2 * size - len(cluster.grpc.encode(method, build(split_values(size)))))
        cluster.grpc.call(method, **build(values))
        return values

    clients = {"sdk": (with_sdk, 12), "rest": (with_http, 16), "grpc": (with_grpc, 16)}
    written = {cluster.create_topic(topic): write(mib * MIB) for topic, (write, mib) in clients.items()}
    written["kafka"] = split_values(24 * MIB)
    producer = begin_transaction(cluster, cluster.create_topic("kafka"), written["kafka"])
    yield
    cluster.kafka.call("EndTxn", **producer, Committed=True)
    for topic, values in written.items():
        assert_committed(cluster, topic, values)
    for write, mib in clients.values():
        with rejected(f"{mib} ?MiB|{mib * MIB}"):
            write(mib * MIB + 1)


# Limit: Transaction size
def transaction_offsets(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("pending-offsets")
    producer = begin_transaction(cluster, topic, [])
    groups = [f"pending-{number:04}" for number in range(4 * MIB // 4096)]
    metadata = "m" * (4096 - OFFSET_BYTES - PENDING_GROUP_BYTES - len(groups[0]))

    commit = partial(add_offsets, cluster, producer, topic)
    commit(groups[1:], metadata)
    with rejected("INVALID_COMMIT_OFFSET_SIZE"):
        commit(groups[:1], metadata + "m")
    commit(groups[:1], metadata)
    yield
    with rejected("INVALID_COMMIT_OFFSET_SIZE"):
        commit(["another"], "")
    commit(groups[:1], metadata)  # A retry adds nothing.
    cluster.kafka.call("EndTxn", **producer, Committed=True)
    requests = (
        {"GroupId": group, "Topics": [{"Name": topic, "PartitionIndexes": [0]}], "RequireStable": True}
        for group in groups
    )
    for response in cluster.kafka.call_all("OffsetFetch", requests):
        assert_equal(response["Topics"][0]["Partitions"][0]["Metadata"], metadata)


# Limit: Transaction duration
def transaction_duration(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("one-hour")
    producer = begin_transaction(cluster, topic, [b"value"])
    yield
    [state] = cluster.kafka.call("DescribeTransactions", TransactionalIds=[topic])["TransactionStates"]
    assert_equal((state["TransactionState"], state["TransactionTimeoutMs"]), ("Ongoing", HOUR_MS))
    cluster.kafka.call("EndTxn", **producer, Committed=True)
    assert_committed(cluster, topic, [b"value"])
    with rejected("INVALID_TRANSACTION_TIMEOUT"):
        init_producers(cluster, ["longer"], HOUR_MS + 1)


# Limit: Data that a key lookup can read past the start of an open transaction
def key_lookup(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("keys", cleanup_policy="compact", key_index="true")
    producer = begin_transaction(cluster, topic, [b"open"])
    batch, path = build_batch([b"x" * (MIB - 1024)], key=b"later"), f"topics/{topic}/keys/later"
    offsets = [cluster.kafka.produce(topic, batch) for _ in range(16)]
    yield
    assert_equal(cluster.rest("GET", path)["offset"], offsets[-1])
    offset = cluster.kafka.produce(topic, build_batch([b"x" * 32_768], key=b"later"))
    status, text = cluster.exchange("GET", path)
    assert status == 503 and "transaction" in text, text[:500]
    cluster.kafka.call("EndTxn", **producer, Committed=True)
    assert_equal(cluster.rest("GET", path)["offset"], offset)


CASES = [transaction_size, transaction_offsets, transaction_duration, key_lookup]
