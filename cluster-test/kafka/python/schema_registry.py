"""Stores schemas in a compacted topic like a schema registry, and reloads them like one that restarts.

With `--kill-file`, the leader is killed and restarted while schemas are written. The `KILLS` environment
variable sets how often (default 3).
"""

import json
import os
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import raise_on_delivery_error
from harness.wait import eventually, require
from scenario import TIMEOUT_S, Scenario, run_main

SUBJECTS = 20
VERSIONS = 5
"""Versions per subject. Rewriting a version replaces its previous value."""


def end_offset(consumer: Consumer, partition: TopicPartition) -> int:
    """Return the end offset of a partition. Retries on leader changes, which the client does not do."""

    def attempt() -> int:
        try:
            watermarks = consumer.get_watermark_offsets(partition, timeout=30)
        except KafkaException as error:
            require(error.args[0].code() != KafkaError.NOT_LEADER_FOR_PARTITION, str(error))
            raise
        require(watermarks, "the query timed out")
        return watermarks[1]

    return eventually(attempt, timeout_secs=30, backoff_secs=0.1)


def read_topic(
    base_config: dict[str, str | int | float | bool], topic: str
) -> tuple[int, dict[bytes, bytes]]:
    """Read the whole topic, and return its record count and the latest value of each key."""
    consumer = Consumer(
        {**base_config, "group.id": topic, "enable.auto.commit": False, "enable.partition.eof": True}
    )
    partition = TopicPartition(topic, 0)
    end = end_offset(consumer, partition)
    consumer.assign([TopicPartition(topic, 0, 0)])
    records, latest = 0, {}
    while consumer.position([partition])[0].offset < end:
        message = consumer.poll(30)
        if message is None:
            raise AssertionError(f"no records after {consumer.position([partition])}, but the end is {end}")
        if message.error():
            continue
        records += 1
        latest[message.key() or b""] = message.value()
    consumer.close()
    return records, {key: value for key, value in latest.items() if value is not None}


def run(scenario: Scenario) -> str:
    """Write schemas while brokers are killed, wait for compaction, then compare the result."""
    base_config: dict[str, str | int | float | bool] = {"bootstrap.servers": scenario.bootstrap}
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
    admin = AdminClient(base_config)
    admin.create_topics([NewTopic(scenario.topic, 1, config=config)])[scenario.topic].result()
    producer = Producer({**base_config, "acks": "all", "enable.idempotence": True})
    schemas: dict[bytes, bytes] = {}
    kills, records = int(os.environ.get("KILLS", "3")), 0
    for kill in range(kills):
        for action in ("kill", "start"):
            scenario.request(action)
            for number in range(SUBJECTS * VERSIONS):
                subject, version = f"subject-{number % SUBJECTS}", number // SUBJECTS
                key = json.dumps({"keytype": "SCHEMA", "subject": subject, "version": version}).encode()
                is_deleted = (number + kill) % 7 == 0
                schema = (
                    None if is_deleted else json.dumps({"schema": f"{action} {kill}", "id": number}).encode()
                )
                producer.produce(scenario.topic, schema, key, on_delivery=raise_on_delivery_error)
                records += 1
                if schema is None:
                    schemas.pop(key, None)
                else:
                    schemas[key] = schema
                if number % SUBJECTS == 0:
                    producer.flush()
            producer.flush()
            scenario.wait_for_runner()
    deadline = time.monotonic() + TIMEOUT_S
    while (read := read_topic(base_config, scenario.topic))[0] == records:
        if time.monotonic() > deadline:
            raise AssertionError("the topic was never compacted")
    remaining, found = read
    if found != schemas:
        mismatched = sorted(key for key in found.keys() | schemas if found.get(key) != schemas.get(key))
        raise AssertionError(
            f"{len(mismatched)} of {len(schemas)} schemas differ from what was written: {mismatched[:5]}"
        )
    return f"{len(found)} schemas after {kills} broker kills; {remaining} of {records} records remain"


if __name__ == "__main__":
    run_main(run)
