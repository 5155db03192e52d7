"""Accepts, releases and rejects records with librdkafka's share consumer.

Usage: share_consumer.py BOOTSTRAP TOPIC
"""

import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

RECORDS = 300
DELIVERY_LIMIT = 3
# The acknowledgement of a record's nth delivery, by record number modulo 4.
PLANS = [
    [AcknowledgeType.ACCEPT],
    [AcknowledgeType.REJECT],
    [AcknowledgeType.RELEASE, AcknowledgeType.ACCEPT],
    [AcknowledgeType.RELEASE] * DELIVERY_LIMIT,
]


def prepare(bootstrap: str, topic: str, group: str) -> None:
    """Create the topic, configure the group and produce the records."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, 3)])[topic].result()
    configs = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": str(DELIVERY_LIMIT)}
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in configs.items()
    ]
    resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result()
    producer = Producer(
        {"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": "zstd"}
    )
    for number in range(RECORDS):
        producer.produce(topic, str(number), str(number))
    producer.flush()


def main() -> None:
    """Check that each record is delivered exactly as often as its plan says."""
    bootstrap, topic = sys.argv[1:3]
    group = f"{topic}-readers"
    prepare(bootstrap, topic, group)
    consumer = ShareConsumer(
        {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"}
    )
    consumer.subscribe([topic])
    expected = {number: list(range(1, len(PLANS[number % 4]) + 1)) for number in range(RECORDS)}
    counts: dict[int, list[int | None]] = {number: [] for number in range(RECORDS)}
    deadline = time.monotonic() + 120
    while (
        any(len(counts[number]) < len(expected[number]) for number in counts) and time.monotonic() < deadline
    ):
        for message in consumer.poll(0.1):
            if error := message.error():
                raise KafkaException(error)
            number = int(message.value() or b"")
            consumer.acknowledge(message, PLANS[number % 4][len(counts[number])])
            counts[number].append(message.delivery_count())
        for failure in consumer.commit_sync().values():
            if failure:
                raise failure
    consumer.close()
    if wrong := {number: seen for number, seen in counts.items() if seen != expected[number]}:
        sys.exit(f"unexpected delivery counts: {wrong}")
    print(f"{RECORDS} records had the expected delivery counts")


if __name__ == "__main__":
    main()
