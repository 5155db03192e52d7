"""The aiokafka and kafka-python producers that deduplication.py drives."""

import asyncio
import sys

from aiokafka import AIOKafkaProducer
from kafka import KafkaProducer


def report(result: object) -> None:
    """Print the offset of a stored record, or an error."""
    sys.stdout.write(f"{getattr(result, 'offset', repr(result))}\n")
    sys.stdout.flush()


async def run_aiokafka(bootstrap: str) -> None:
    """Send each line with aiokafka."""
    async with AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True) as producer:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            topic, *value_and_key = line.split()
            sent = await producer.send(topic.decode(), *value_and_key)
            sent.add_done_callback(lambda future: report(future.exception() or future.result()))


def run_kafka_python(bootstrap: str) -> None:
    """Send each line with kafka-python."""
    producer = KafkaProducer(bootstrap_servers=bootstrap.split(","), enable_idempotence=True)
    for line in sys.stdin.buffer:
        topic, *value_and_key = line.split()
        producer.send(topic.decode(), *value_and_key).add_both(report)


if sys.argv[1] == "aiokafka":
    asyncio.run(run_aiokafka(sys.argv[2]))
else:
    run_kafka_python(sys.argv[2])
