"""Writes and reads with kafka-python."""

import time

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic

from scenario import PARTITIONS, Story, tell


def play(story: Story) -> str:
    """Play the story."""
    brokers = story.bootstrap.split(",")
    KafkaAdminClient(bootstrap_servers=brokers).create_topics([NewTopic(story.topic, PARTITIONS, -1)])
    plain = KafkaProducer(bootstrap_servers=brokers)
    plain.send(f"{story.topic}-plain", b"as the client comes").get(timeout=60)
    plain.close()
    producer = KafkaProducer(bootstrap_servers=brokers, enable_idempotence=True, compression_type="gzip")
    consumer = KafkaConsumer(
        story.topic,
        bootstrap_servers=brokers,
        group_id=story.group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    for numbers in story.stages():
        receipts = []
        for number in numbers:
            receipts.append(producer.send(story.topic, str(number).encode(), story.key(number)))
            time.sleep(story.pause())
        for receipt in receipts:
            receipt.get(timeout=60)
        while story.reading():
            for messages in consumer.poll(timeout_ms=100).values():
                for message in messages:
                    story.saw(message.partition, message.offset, message.key, message.value)
        consumer.commit()
    places = [TopicPartition(story.topic, partition) for partition in range(PARTITIONS)]
    committed = {place.partition: consumer.committed(place) or 0 for place in places}
    consumer.close()
    producer.close()
    return story.finish(committed)


if __name__ == "__main__":
    tell(play)
