"""Limits on the state of one partition."""

from harness.cluster import Document
from harness.kafka.records import build_batch, read_records
from harness.wait import eventually, require
from kafka_client import produce_request
from limit_cluster import MIB, LimitCluster, Steps, assert_equal
from transaction_limits import add_partition, init_producers, transactional_batch

TRACKED_BATCHES = 16


# Limit: Producers per partition
def producers(cluster: LimitCluster) -> Steps:
    topic, kafka = cluster.create_topic("producers"), cluster.kafka
    responses = kafka.call_all("InitProducerId", [{"TransactionalId": None}] * (cluster.scaled(65_536) + 1))
    oldest, *others, newest, extra = (response["ProducerId"] for response in responses)

    def batches(producer: int, count: int = TRACKED_BATCHES) -> bytes:
        return b"".join(
            build_batch([b""], producer_id=producer, epoch=0, sequence=number) for number in range(count)
        )

    def tracked() -> set[int]:
        response = kafka.call("DescribeProducers", topic, Topics=[{"Name": topic, "PartitionIndexes": [0]}])
        return {entry["ProducerId"] for entry in response["Topics"][0]["Partitions"][0]["ActiveProducers"]}

    first_offset = kafka.produce(topic, batches(oldest))
    kafka.call_all("Produce", (produce_request(topic, batches(producer)) for producer in others), topic)
    last_offset = kafka.produce(topic, batches(newest))
    yield
    assert_equal(tracked() ^ {oldest, *others, newest}, set())
    assert_equal(kafka.produce(topic, batches(oldest, 1)), first_offset)
    if cluster.scale == 1:
        kafka.produce(topic, batches(extra))
        remaining = tracked()
        assert_equal((len(remaining), oldest in remaining, extra in remaining), (61_441, False, True))
    assert_equal(kafka.produce(topic, batches(newest, 1)), last_offset)


def aborted_transactions(cluster: LimitCluster) -> Steps:
    """Their limit takes too long to reach with real transactions."""
    topic, kafka = cluster.create_topic("aborted"), cluster.kafka
    writers, rounds = (
        init_producers(cluster, [f"aborting-{number}" for number in range(1000)]),
        cluster.scaled(70),
    )
    expected = set()
    for sequence in range(rounds):
        add_partition(cluster, writers, topic)
        requests = (
            produce_request(topic, transactional_batch(writer, sequence, b""), writer["TransactionalId"])
            for writer in writers
        )
        for writer, response in zip(writers, kafka.call_all("Produce", requests, topic), strict=True):
            expected.add(
                (writer["ProducerId"], response["Responses"][0]["PartitionResponses"][0]["BaseOffset"])
            )
        kafka.call_all("EndTxn", (writer | {"Committed": False} for writer in writers))
    end = kafka.produce(topic, build_batch([b"visible"]))
    yield
    offset, visible = 0, []
    while offset <= end:
        partition = kafka.fetch(topic, offset, MIB)
        aborted = {entry["FirstOffset"] for entry in partition["AbortedTransactions"] or []}
        records = read_records(partition["Records"])
        visible += [
            record["Value"] for record in records if "Value" in record and record["Offset"] not in aborted
        ]
        offset = records[-1]["Offset"] + 1
    assert_equal((len(expected), visible), (rounds * len(writers), [b"visible"]))


# Limit: Leased records of a queue, per partition
def unacknowledged_records(cluster: LimitCluster) -> Steps:
    topic, limit = cluster.create_topic("jobs"), cluster.scaled(100_000)
    cluster.create(
        "queues",
        {
            "name": "workers",
            "topics": [topic],
            "from": "earliest",
            "lease": "1h",
            "max_attempts": 100,
            "discard": True,
        },
    )
    for _ in range(limit // 1000 + 3):
        cluster.kafka.produce(topic, build_batch([b"job"] * 999))

    def receive(count: int) -> list[Document]:
        return list(cluster.rest("POST", "queues/workers/receive", max=count, wait="2s")["messages"])

    def lease(count: int) -> dict[int, str]:
        leases: dict[int, str] = {}

        def attempt() -> None:
            while len(leases) < count:
                messages = receive(min(1000, count - len(leases)))
                require(messages, f"received only {len(leases)} of {count} records")
                leases.update((message["offset"], message["lease"]) for message in messages)

        eventually(attempt)
        return leases

    held = list(lease(limit).values())
    yield
    # The leases survive if every leader stepped down in time. Once they are released, the records are
    # delivered again in either case.
    for start in range(0, limit, 1000):
        cluster.rest("POST", "queues/workers/settle", release=held[start : start + 1000])
    leases = lease(limit)
    assert_equal(sorted(leases), list(range(limit)))
    if cluster.scale == 1:
        assert_equal(receive(1), [])
        assert_equal(cluster.rest("POST", "queues/workers/settle", done=[leases[0]])["settled"], 1)
        assert_equal(list(lease(1)), [limit])


CASES = [producers, aborted_transactions, unacknowledged_records]
