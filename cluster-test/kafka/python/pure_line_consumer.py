"""The aiokafka and kafka-python consumers that subscription_forms.py drives. They subscribe to a pattern."""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer
from kafka import KafkaConsumer

client, bootstrap, group, reset, pattern = sys.argv[1:]
settings = {
    "bootstrap_servers": bootstrap.split(","),
    "group_id": group,
    "auto_offset_reset": reset,
    "metadata_max_age_ms": 1000,
}


async def run_aiokafka() -> None:
    """Print each record with aiokafka."""
    async with AIOKafkaConsumer(**settings) as consumer:
        consumer.subscribe(pattern=pattern)
        async for record in consumer:
            print(record.value.decode(), flush=True)


def run_kafka_python() -> None:
    """Print each record with kafka-python."""
    consumer = KafkaConsumer(**settings)
    consumer.subscribe(pattern=pattern)
    for record in consumer:
        print(record.value.decode(), flush=True)


if client == "aiokafka":
    asyncio.run(run_aiokafka())
else:
    run_kafka_python()
