"""An idempotent producer: retries do not create duplicate records."""

from collections.abc import Sequence

from altair.v1.broker_pb2 import (
    InitProducerRequest,
    InitProducerResponse,
    PartitionProduce,
    ProduceRequest,
    ProduceResult,
)
from altair.v1.broker_pb2_grpc import BrokerStub

from cluster import RPC_TIMEOUT_S, AltairError, Cluster
from record_batch import Message, encode_batch


class Producer:
    """Sends one batch at a time. A faster producer could have up to 16 batches per partition in flight."""

    def __init__(self, cluster: Cluster) -> None:
        """Create a producer. It requests its producer ID on the first write."""
        self._cluster = cluster
        self._identity: InitProducerResponse | None = None
        self._sequences: dict[tuple[str, int], int] = {}

    def write(
        self, topic: str, partition: int, messages: Sequence[Message], timeout_s: float = 60
    ) -> ProduceResult:
        """Write one batch, and return once it is on disk on a majority of replicas.

        If this raises an `AltairError` that is not `definite`, the records may have been written.
        """
        identity = self._identity or self._init_producer()
        sequence = self._sequences.get((topic, partition), 0)
        # Every retry sends the same bytes, so that the broker can detect a duplicate batch.
        batch = encode_batch(messages, identity.producer_id, identity.epoch, sequence)
        partition_data = PartitionProduce(topic=topic, partition=partition, batches=batch)
        request = ProduceRequest(partitions=[partition_data])
        try:
            result = self._cluster.call_leader(
                topic,
                partition,
                lambda channel: BrokerStub(channel).Produce(request, timeout=RPC_TIMEOUT_S).results[0],
                timeout_s,
            )
        except AltairError:
            # The broker may or may not have used this sequence number, so continue with a new producer ID.
            self._identity = None
            raise
        self._sequences[topic, partition] = (sequence + len(messages)) % 2**31
        return result

    def _init_producer(self) -> InitProducerResponse:
        request = InitProducerRequest()
        identity = self._cluster.call(
            lambda channel: BrokerStub(channel).InitProducer(request, timeout=RPC_TIMEOUT_S)
        )
        self._identity = identity
        self._sequences.clear()
        return identity
