"""Runs the produce and consume scenario with aiokafka."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

from scenario import PARTITIONS, Scenario, run_main


async def run(scenario: Scenario) -> str:
    """Run the scenario and return its summary."""
    admin = AIOKafkaAdminClient(bootstrap_servers=scenario.bootstrap)
    await admin.start()
    await admin.create_topics([NewTopic(scenario.topic, PARTITIONS, -1, {})])
    await admin.close()
    async with AIOKafkaProducer(bootstrap_servers=scenario.bootstrap) as default_producer:
        await default_producer.send_and_wait(f"{scenario.topic}-plain", b"default settings")
    producer = AIOKafkaProducer(
        bootstrap_servers=scenario.bootstrap, enable_idempotence=True, compression_type="gzip"
    )
    consumer = AIOKafkaConsumer(
        scenario.topic,
        bootstrap_servers=scenario.bootstrap,
        group_id=scenario.group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    async with producer, consumer:
        for numbers in scenario.stages():
            deliveries = []
            for number in numbers:
                deliveries.append(
                    await producer.send(scenario.topic, str(number).encode(), scenario.key(number))
                )
                await asyncio.sleep(scenario.produce_delay())
            await asyncio.gather(*deliveries)
            while scenario.should_poll():
                for messages in (await consumer.getmany(timeout_ms=100)).values():
                    for message in messages:
                        scenario.on_record(message.partition, message.offset, message.key, message.value)
            await consumer.commit()
        committed = {}
        for partition in range(PARTITIONS):
            committed[partition] = await consumer.committed(TopicPartition(scenario.topic, partition)) or 0
    return scenario.verify_offsets(committed)


if __name__ == "__main__":
    run_main(lambda scenario: asyncio.run(run(scenario)))
