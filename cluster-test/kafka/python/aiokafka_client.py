"""Writes and reads with aiokafka."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

from scenario import PARTITIONS, Story, tell


async def play(story: Story) -> str:
    """Play the story."""
    admin = AIOKafkaAdminClient(bootstrap_servers=story.bootstrap)
    await admin.start()
    await admin.create_topics([NewTopic(story.topic, PARTITIONS, -1, {})])
    await admin.close()
    async with AIOKafkaProducer(bootstrap_servers=story.bootstrap) as plain:
        await plain.send_and_wait(f"{story.topic}-plain", b"as the client comes")
    producer = AIOKafkaProducer(
        bootstrap_servers=story.bootstrap, enable_idempotence=True, compression_type="gzip"
    )
    consumer = AIOKafkaConsumer(
        story.topic,
        bootstrap_servers=story.bootstrap,
        group_id=story.group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    async with producer, consumer:
        for numbers in story.stages():
            receipts = []
            for number in numbers:
                receipts.append(await producer.send(story.topic, str(number).encode(), story.key(number)))
                await asyncio.sleep(story.pause())
            await asyncio.gather(*receipts)
            while story.reading():
                for messages in (await consumer.getmany(timeout_ms=100)).values():
                    for message in messages:
                        story.saw(message.partition, message.offset, message.key, message.value)
            await consumer.commit()
        committed = {}
        for partition in range(PARTITIONS):
            committed[partition] = await consumer.committed(TopicPartition(story.topic, partition)) or 0
    return story.finish(committed)


if __name__ == "__main__":
    tell(lambda story: asyncio.run(play(story)))
