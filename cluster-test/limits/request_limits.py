"""Limits on a single request, record or name."""

import gzip
import random
import struct

from harness.kafka.records import build_batch, crc32c, read_records
from harness.wait import eventually, require
from limit_cluster import MIB, LimitCluster, Steps, assert_equal, rejected

BATCH_HEADER_BYTES = 61
CRC_START = 17


def batch_of_size(size: int, prefix: bytes = b"") -> bytes:
    """Returns a batch with one record, whose value is `prefix` and zeros. `size` is at least 16 KiB."""
    overhead = BATCH_HEADER_BYTES + (11 if size < MIB + 64 else 13)
    batch = build_batch([prefix.ljust(size - overhead, b"\0")])
    assert_equal(len(batch), size)
    return batch


def gzip_batch(decompressed: int, compressed: int) -> bytes:
    """Returns a batch whose records have exactly these sizes."""
    batch = batch_of_size(BATCH_HEADER_BYTES + decompressed, random.Random(1).randbytes(compressed * 3 // 4))
    data = gzip.compress(batch[BATCH_HEADER_BYTES:])
    # The optional file name in the gzip header pads the data.
    data = data[:3] + b"\x08" + data[4:10] + b"x" * (compressed - len(data) - 1) + b"\0" + data[10:]
    assert_equal(len(data), compressed)
    body = b"\0\1" + batch[23:BATCH_HEADER_BYTES] + data
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body


# Limit: Record, or record batch as sent (the maximum message size)
def batch_size(cluster: LimitCluster) -> Steps:
    batches = {
        cluster.create_topic("default-batches"): batch_of_size(MIB),
        cluster.create_topic("large-batches", max_batch_bytes="11MiB"): batch_of_size(11 * MIB),
    }
    offsets = {topic: cluster.kafka.produce(topic, batch) for topic, batch in batches.items()}
    yield
    for topic, batch in batches.items():
        assert cluster.kafka.fetch(topic, offsets[topic])["Records"][CRC_START:] == batch[CRC_START:]
        with rejected(f"MESSAGE_TOO_LARGE.*{len(batch)}"):
            cluster.kafka.produce(topic, batch_of_size(len(batch) + 1))
    with rejected("11 ?MiB"):
        cluster.rest("PATCH", "topics/large-batches", config={"max_batch_bytes": str(11 * MIB + 1)})


# Limit: Batch after decompression
def decompressed_size(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("compressed")
    sizes = [(16 * MIB, 100_000), (16 * MIB, 200_000)]
    offsets = [cluster.kafka.produce(topic, gzip_batch(*size)) for size in sizes]
    yield
    for offset, (decompressed, compressed) in zip(offsets, sizes, strict=True):
        stored = cluster.kafka.fetch(topic, offset)["Records"]
        assert_equal(len(gzip.decompress(stored[BATCH_HEADER_BYTES:])), decompressed)
        with rejected(f"INVALID_RECORD.*{decompressed}"):
            cluster.kafka.produce(topic, gzip_batch(decompressed + 1, compressed))


# Limit: Topic or group name
def name_length(cluster: LimitCluster) -> Steps:
    topic, group = cluster.create_topic("t" * 249), "g" * 249
    cluster.kafka.produce(topic, build_batch([b"stored"]))
    offsets = [{"topic": topic, "partition": 0, "offset": 1}]
    cluster.rest("POST", f"groups/{group}/offsets", offsets=offsets)
    yield
    assert b"stored" in cluster.kafka.fetch(topic, 0)["Records"]
    assert offsets[0].items() <= cluster.rest("GET", f"groups/{group}/offsets")["offsets"][0].items()
    with rejected("249"):
        cluster.rest("POST", "topics", name=topic + "t")
    with rejected("249"):
        cluster.rest("POST", f"groups/{group}g/offsets", offsets=offsets)


# Limit: Labels per topic
def labels(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("labeled")
    stored = {f"k{number:062}": "v" * 255 for number in range(32)}
    cluster.rest("PATCH", f"topics/{topic}", labels=stored)
    resource = {"ResourceType": 2, "ResourceName": topic}
    cluster.kafka.call(
        "IncrementalAlterConfigs", Resources=[resource | {"Configs": [{"Name": "flush.ms", "Value": "77"}]}]
    )
    yield
    assert stored.items() <= cluster.rest("GET", f"topics/{topic}")["labels"].items()
    described = cluster.kafka.call(
        "DescribeConfigs", Resources=[resource | {"ConfigurationKeys": ["flush.ms"]}]
    )
    assert_equal(described["Results"][0]["Configs"][0]["Value"], "77")
    with rejected(r"\b32\b"):
        cluster.rest("PATCH", f"topics/{topic}", labels={"another": "v"})
    for label, limit in [({"k" * 64: "v"}, 63), ({"k": "v" * 256}, 255)]:
        with rejected(rf"\b{limit}\b"):
            cluster.rest("POST", "topics", name="long-label", labels=label)


# Limit: Resources in one Kafka request
def kafka_resources(cluster: LimitCluster) -> Steps:
    yield
    topics = [
        {"Name": f"new-{number}", "NumPartitions": 1, "ReplicationFactor": 1} for number in range(10_001)
    ]
    assert_equal(
        len(cluster.kafka.call("CreateTopics", Topics=topics[1:], validateOnly=True)["Topics"]), 10_000
    )
    with rejected("at most 10000 topics"):
        cluster.kafka.call("CreateTopics", Topics=topics, validateOnly=True)
    groups, setting = [f"group-{number}" for number in range(20_001)], "share.session.timeout.ms"
    assert_equal(cluster.kafka.describe_groups(groups[1:], setting), ["45000"] * 20_000)
    with rejected("at most 20000 groups"):
        cluster.kafka.describe_groups(groups, setting)


# Limit: Records per HTTP batch
def http_batch(cluster: LimitCluster) -> Steps:
    topic, messages = cluster.create_topic("http"), [{"value": str(number)} for number in range(20_001)]

    def produce() -> int:
        response = cluster.rest("POST", "messages/batch", topic=topic, messages=messages[1:])
        require(response["written"] == 20_000, str(response["results"][-1]))
        return int(response["results"][0]["offset"])

    offset = eventually(produce)
    yield
    records = read_records(cluster.kafka.fetch(topic, offset, MIB)["Records"])
    assert_equal([{"value": record["Value"].decode()} for record in records], messages[1:])
    with rejected("20,?000"):
        cluster.rest("POST", "messages/batch", topic=topic, messages=messages)


# Limit: Delay of a delayed record
def delay(cluster: LimitCluster) -> Steps:
    # The broker counts every year as a leap year.
    topic, hours = cluster.create_topic("delayed"), 10 * 366 * 24
    receipt = cluster.rest("POST", "messages", topic=topic, value="later", delay=f"{hours}h")
    yield

    def require_waiting() -> None:
        waiting = cluster.rest("GET", f"schedules?topic={topic}")["messages"]
        require(receipt["schedule_id"] in [record["id"] for record in waiting], f"waiting: {waiting}")

    eventually(require_waiting)
    with rejected("at most ten years"):
        cluster.rest("POST", "messages", topic=topic, value="too late", delay=f"{hours + 1}h")


CASES = [batch_size, decompressed_size, name_length, labels, kafka_resources, http_batch, delay]
