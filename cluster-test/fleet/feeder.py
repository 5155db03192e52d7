"""Writes the records that the fleet's consumers read."""

import itertools
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from clients import FEED_TOPIC, PARTITIONS
from fleet_cluster import FleetCluster
from harness.kafka.connection import Connection
from harness.kafka.records import build_batch
from history import History, Record

ATTEMPT_TIMEOUT_SECS = 2
RETRY_BACKOFF_SECS = 0.1
NUMBERS = itertools.count()
"""Shared, because two fleets can use one cluster."""


class Feeder:
    """A producer that ignores Metadata and tries the brokers in turn.

    Its wait shows for how long no broker accepted writes to a partition.
    """

    def __init__(self, cluster: FleetCluster, rate: float, on_ack: Callable[[Record], None]) -> None:
        """Prepare to write `rate` records per second to each partition."""
        self.cluster, self.rate, self.on_ack = cluster, rate, on_ack
        self.history = History(PARTITIONS)

    def run(self, partition: int, stopped: threading.Event) -> None:
        """Write to a partition until the event is set."""
        while not stopped.wait(RETRY_BACKOFF_SECS):
            for broker in self.cluster.brokers:
                with (
                    suppress(OSError),
                    self.cluster.connect(broker.number, ATTEMPT_TIMEOUT_SECS) as connection,
                ):
                    while not stopped.is_set() and self._write(connection, partition):
                        stopped.wait(1 / self.rate)

    def _write(self, connection: Connection, partition: int) -> bool:
        # Each attempt has a new value, so that any duplicate at a consumer is a redelivery.
        value, sent_at, is_acknowledged = f"f{next(NUMBERS)}", time.monotonic(), False
        self.history.expect(Record(value, partition, sent_at, sent_at))
        batch = build_batch([value.encode()], timestamp=int(time.time() * 1000))
        data = [{"Name": FEED_TOPIC, "PartitionData": [{"Index": partition, "Records": batch}]}]
        with suppress(OSError):
            response = connection.call("Produce", {"Acks": -1, "TimeoutMs": 30_000, "TopicData": data}, 7)
            is_acknowledged = response["Responses"][0]["PartitionResponses"][0]["ErrorCode"] == "NONE"
        if is_acknowledged:
            self.on_ack(Record(value, partition, sent_at, time.monotonic()))
        self.history.observe("done" if is_acknowledged else "failed", value, time.monotonic())
        return is_acknowledged
