"""Keeps schemas in a compacted topic as a schema registry does, and reads them back as one that starts.

With `--kill-file` the leader is killed between two schemas, and started again, `KILLS` times: 3 unless the
environment says otherwise.
"""

import json
import os
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import written
from scenario import PATIENCE_S, Story, tell

SUBJECTS = 20
VERSIONS = 5
"""Of each subject; writing one again takes the place of the one before."""


def end_of(consumer: Consumer, place: TopicPartition) -> int:
    """Ask for the end of a partition. While its leader changes, the client leaves it to us to ask again."""
    deadline = time.monotonic() + 30
    while True:
        found = ends(consumer, place, may_fail=time.monotonic() < deadline)
        if found is not None:
            return found[1]
        time.sleep(0.1)


def ends(consumer: Consumer, place: TopicPartition, *, may_fail: bool) -> tuple[int, int] | None:
    """Ask once."""
    try:
        return consumer.get_watermark_offsets(place, timeout=30)
    except KafkaException as error:
        if may_fail and error.args[0].code() == KafkaError.NOT_LEADER_FOR_PARTITION:
            return None
        raise


def stored(brokers: dict[str, str | int | float | bool], topic: str) -> tuple[int, dict[bytes, bytes]]:
    """Read the whole topic: the number of records, and the newest value of each key."""
    consumer = Consumer(
        {**brokers, "group.id": topic, "enable.auto.commit": False, "enable.partition.eof": True}
    )
    place = TopicPartition(topic, 0)
    end = end_of(consumer, place)
    consumer.assign([TopicPartition(topic, 0, 0)])
    records, newest = 0, {}
    while consumer.position([place])[0].offset < end:
        message = consumer.poll(30)
        if message is None:
            raise AssertionError(f"nothing comes behind {consumer.position([place])}, but {end} is the end")
        if message.error():
            continue
        records += 1
        newest[message.key() or b""] = message.value()
    consumer.close()
    return records, {key: value for key, value in newest.items() if value is not None}


def play(story: Story) -> str:
    """Write, lose brokers, and compare."""
    brokers: dict[str, str | int | float | bool] = {"bootstrap.servers": story.bootstrap}
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
    admin = AdminClient(brokers)
    admin.create_topics([NewTopic(story.topic, 1, config=config)])[story.topic].result()
    producer = Producer({**brokers, "acks": "all", "enable.idempotence": True})
    schemas: dict[bytes, bytes] = {}
    kills, records = int(os.environ.get("KILLS", "3")), 0
    for kill in range(kills):
        for wish in ("kill", "start"):
            story.ask(wish)
            for number in range(SUBJECTS * VERSIONS):
                subject, version = f"subject-{number % SUBJECTS}", number // SUBJECTS
                key = json.dumps({"keytype": "SCHEMA", "subject": subject, "version": version}).encode()
                is_deleted = (number + kill) % 7 == 0
                schema = (
                    None if is_deleted else json.dumps({"schema": f"{wish} {kill}", "id": number}).encode()
                )
                producer.produce(story.topic, schema, key, on_delivery=written)
                records += 1
                if schema is None:
                    schemas.pop(key, None)
                else:
                    schemas[key] = schema
                if number % SUBJECTS == 0:
                    producer.flush()
            producer.flush()
            story.wait()
    deadline = time.monotonic() + PATIENCE_S
    while (read := stored(brokers, story.topic))[0] == records:
        if time.monotonic() > deadline:
            raise AssertionError("the topic was never compacted")
    left, found = read
    if found != schemas:
        differs = sorted(key for key in found.keys() | schemas if found.get(key) != schemas.get(key))
        raise AssertionError(
            f"{len(differs)} of {len(schemas)} schemas are not what was written: {differs[:5]}"
        )
    return f"{len(found)} schemas after {kills} kills, in {left} of {records} records"


if __name__ == "__main__":
    tell(play)
