"""Produce the lines of standard input, consume them in a consumer group, and print two example errors.

seq 100 | python tour.py 127.0.0.1:7400 numbers
"""

import sys

from altair.v1.admin_pb2 import CreateTopicRequest, DeleteTopicRequest
from altair.v1.admin_pb2_grpc import AdminStub
from altair.v1.broker_pb2 import GetMetadataRequest, InitProducerRequest, PartitionProduce, ProduceRequest
from altair.v1.broker_pb2_grpc import BrokerStub
from altair.v1.common_pb2 import ErrorDetail

from cluster import RPC_TIMEOUT_S, AltairError, Cluster
from member import Member
from producer import Producer
from record_batch import Message, encode_batch, partition_of

PARTITIONS = 3


def main(addresses: str, topic: str) -> None:
    """Run the tour. `addresses` is a comma-separated list of bootstrap brokers."""
    cluster = Cluster(addresses.split(","))
    partitions = ensure_topic(cluster, topic)
    written = produce_lines(cluster, topic, partitions)
    consume_written(cluster, topic, written)
    show_errors(cluster, topic)


def ensure_topic(cluster: Cluster, topic: str) -> int:
    """Create the topic if it does not exist, and return its partition count."""
    create = CreateTopicRequest(name=topic, partitions=PARTITIONS, wait_ms=10_000)
    try:
        cluster.call(lambda channel: AdminStub(channel).CreateTopic(create, timeout=15))
    except AltairError as error:
        # The topic can exist from an earlier run, or from an attempt whose response was lost.
        if error.detail.name != "topic_exists":
            raise
    request = GetMetadataRequest(topics=[topic])
    metadata = cluster.call(lambda channel: BrokerStub(channel).GetMetadata(request, timeout=RPC_TIMEOUT_S))
    cluster.add_brokers([broker.grpc_address for broker in metadata.brokers])
    return len(metadata.topics[0].partitions)


def produce_lines(cluster: Cluster, topic: str, partitions: int) -> set[tuple[int, int]]:
    """Produce each line as the key and value of a record. Return the (partition, offset) pairs."""
    producer, written = Producer(cluster), set()
    for line in sys.stdin.buffer:
        value = line.rstrip(b"\r\n")
        partition = partition_of(value, partitions)
        result = producer.write(topic, partition, [Message(key=value, value=value)])
        written.add((partition, result.base_offset))
        print(f"wrote {topic}/{partition}@{result.base_offset}", flush=True)
    return written


def consume_written(cluster: Cluster, topic: str, written: set[tuple[int, int]]) -> None:
    """Consume until every record in `written` has been received."""
    member = Member(cluster, group=f"{topic}-tour", topic=topic)
    while written:
        for partition, stored in member.poll():
            print(f"read {topic}/{partition}@{stored.offset} {stored.record.value.decode(errors='replace')}")
            written.discard((partition, stored.offset))
    member.close()


def show_errors(cluster: Cluster, topic: str) -> None:
    """Send two invalid requests. One fails with a gRPC status, the other with a per-partition error."""
    delete = DeleteTopicRequest(name="no-such-topic")
    try:
        cluster.call(lambda channel: AdminStub(channel).DeleteTopic(delete, timeout=RPC_TIMEOUT_S))
    except AltairError as error:
        print_error(error.detail)

    init = InitProducerRequest()
    identity = cluster.call(lambda channel: BrokerStub(channel).InitProducer(init, timeout=RPC_TIMEOUT_S))
    # This is invalid, because a producer's first batch must have sequence 0.
    batch = encode_batch(
        [Message(None, b"out of sequence")], identity.producer_id, identity.epoch, sequence=5
    )
    produce = ProduceRequest(partitions=[PartitionProduce(topic=topic, partition=0, batches=batch)])
    try:
        cluster.call_leader(
            topic, 0, lambda channel: BrokerStub(channel).Produce(produce, timeout=RPC_TIMEOUT_S).results[0]
        )
    except AltairError as error:
        print_error(error.detail)


def print_error(detail: ErrorDetail) -> None:
    """Print an error. Not every error has a reason and a hint."""
    print(f"error {detail.code} {detail.name}: {detail.message}")
    if detail.reason:
        print(f"reason: {detail.reason}")
    if detail.hint:
        print(f"hint: {detail.hint}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2])
