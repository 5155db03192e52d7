"""Runs the produce and consume scenario with kafka-python."""

import time

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic

from scenario import PARTITIONS, Scenario, run_main


def run(scenario: Scenario) -> str:
    """Run the scenario and return its summary."""
    brokers = scenario.bootstrap.split(",")
    KafkaAdminClient(bootstrap_servers=brokers).create_topics([NewTopic(scenario.topic, PARTITIONS, -1)])
    default_producer = KafkaProducer(bootstrap_servers=brokers)
    default_producer.send(f"{scenario.topic}-plain", b"default settings").get(timeout=60)
    default_producer.close()
    producer = KafkaProducer(bootstrap_servers=brokers, enable_idempotence=True, compression_type="gzip")
    consumer = KafkaConsumer(
        scenario.topic,
        bootstrap_servers=brokers,
        group_id=scenario.group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    for numbers in scenario.stages():
        deliveries = []
        for number in numbers:
            deliveries.append(producer.send(scenario.topic, str(number).encode(), scenario.key(number)))
            time.sleep(scenario.produce_delay())
        for delivery in deliveries:
            delivery.get(timeout=60)
        while scenario.should_poll():
            for messages in consumer.poll(timeout_ms=100).values():
                for message in messages:
                    scenario.on_record(message.partition, message.offset, message.key, message.value)
        consumer.commit()
    topic_partitions = [TopicPartition(scenario.topic, partition) for partition in range(PARTITIONS)]
    committed = {tp.partition: consumer.committed(tp) or 0 for tp in topic_partitions}
    consumer.close()
    producer.close()
    return scenario.verify_offsets(committed)


if __name__ == "__main__":
    run_main(run)
