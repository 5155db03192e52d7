"""The librdkafka producer that deduplication.py drives."""

import sys
import threading

from confluent_kafka import Producer

producer = Producer(
    {"bootstrap.servers": sys.argv[1], "compression.type": sys.argv[2], "enable.idempotence": True}
)


def serve_callbacks() -> None:
    """Run delivery callbacks until the process ends."""
    while True:
        producer.poll(0.1)


threading.Thread(target=serve_callbacks, daemon=True).start()
for line in sys.stdin:
    topic, value, *key = line.split()
    producer.produce(
        topic,
        value,
        key[0] if key else None,
        on_delivery=lambda error, record: print(error or record.offset(), flush=True),
    )
