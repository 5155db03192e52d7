"""The librdkafka consumer that received_records.py and subscription_forms.py drive."""

import os
import sys
import threading
from contextlib import closing, suppress

from confluent_kafka import Consumer, KafkaException

bootstrap, group, reset, *topics = sys.argv[1:]
settings = {
    "bootstrap.servers": bootstrap,
    "group.id": group,
    "group.protocol": os.environ.get("GROUP_PROTOCOL", "classic"),
    "auto.offset.reset": reset,
    "enable.auto.commit": "false",
    "topic.metadata.refresh.interval.ms": "1000",
    "log_level": "0",
}
reader = threading.Thread(target=sys.stdin.read)
reader.start()
with closing(Consumer(settings)) as consumer:
    consumer.subscribe(topics)
    while reader.is_alive():
        records = [record for record in consumer.consume(1000, 0.2) if not record.error()]
        if records:
            with suppress(KafkaException):
                consumer.commit(asynchronous=False)
        for record in records:
            print((record.value() or b"").decode(), flush=True)
