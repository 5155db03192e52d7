"""Runs the produce and consume scenario with confluent-kafka, which wraps librdkafka."""

import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from scenario import PARTITIONS, Scenario, run_main


def raise_on_delivery_error(error: KafkaError | None, _message: Message) -> None:
    """Delivery callback that fails the test on the first produce error."""
    if error:
        raise KafkaException(error)


def run(scenario: Scenario) -> str:
    """Run the scenario and return its summary."""
    base_config: dict[str, str | int | float | bool] = {"bootstrap.servers": scenario.bootstrap}
    admin = AdminClient(base_config)
    admin.create_topics([NewTopic(scenario.topic, PARTITIONS)])[scenario.topic].result()
    producer = Producer({**base_config, "enable.idempotence": True, "compression.type": "zstd"})
    group_config = {
        "group.id": scenario.group,
        "group.protocol": scenario.protocol,
        "auto.offset.reset": "earliest",
    }
    consumer = Consumer({**base_config, **group_config, "enable.auto.commit": False})
    consumer.subscribe([scenario.topic])
    for numbers in scenario.stages():
        for number in numbers:
            producer.produce(
                scenario.topic, str(number), scenario.key(number), on_delivery=raise_on_delivery_error
            )
            producer.poll(0)
            time.sleep(scenario.produce_delay())
        producer.flush()
        while scenario.should_poll():
            message = consumer.poll(0.1)
            if message is None:
                continue
            if error := message.error():
                raise KafkaException(error)
            scenario.on_record(message.partition(), message.offset(), message.key(), message.value())
        consumer.commit(asynchronous=False)
    partitions = [TopicPartition(scenario.topic, partition) for partition in range(PARTITIONS)]
    committed = {tp.partition: tp.offset for tp in consumer.committed(partitions)}
    consumer.close()
    return scenario.verify_offsets(committed)


if __name__ == "__main__":
    run_main(run, "consumer")
