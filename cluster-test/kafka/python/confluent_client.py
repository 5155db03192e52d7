"""Writes and reads with confluent-kafka, which is librdkafka."""

import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from scenario import PARTITIONS, Story, tell


def written(error: KafkaError | None, _message: Message) -> None:
    """Stop at the first record that could not be written."""
    if error:
        raise KafkaException(error)


def play(story: Story) -> str:
    """Play the story."""
    brokers: dict[str, str | int | float | bool] = {"bootstrap.servers": story.bootstrap}
    admin = AdminClient(brokers)
    admin.create_topics([NewTopic(story.topic, PARTITIONS)])[story.topic].result()
    producer = Producer({**brokers, "enable.idempotence": True, "compression.type": "zstd"})
    reader = {"group.id": story.group, "group.protocol": story.protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer({**brokers, **reader, "enable.auto.commit": False})
    consumer.subscribe([story.topic])
    for numbers in story.stages():
        for number in numbers:
            producer.produce(story.topic, str(number), story.key(number), on_delivery=written)
            producer.poll(0)
            time.sleep(story.pause())
        producer.flush()
        while story.reading():
            message = consumer.poll(0.1)
            if message is None:
                continue
            if error := message.error():
                raise KafkaException(error)
            story.saw(message.partition(), message.offset(), message.key(), message.value())
        consumer.commit(asynchronous=False)
    partitions = [TopicPartition(story.topic, partition) for partition in range(PARTITIONS)]
    committed = {place.partition: place.offset for place in consumer.committed(partitions)}
    consumer.close()
    return story.finish(committed)


if __name__ == "__main__":
    tell(play, "consumer")
