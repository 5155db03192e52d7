"""Writes numbers for a job of Flink that copies them in transactions: each copy must be there once.

A broker is killed between two lots of numbers, and started again, `KILLS` times: once unless the
environment says otherwise.
"""

import os

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import written
from scenario import Story, tell
from transactional_copy import PARTITIONS, check

LOT = 1000


def play(story: Story) -> str:
    """Write numbers while brokers die, and count their copies."""
    brokers: dict[str, str | int | float | bool] = {"bootstrap.servers": story.bootstrap}
    admin, target = AdminClient(brokers), f"{story.topic}-copies"
    topics = [NewTopic(name, PARTITIONS) for name in (target, story.topic)]
    for made in admin.create_topics(topics).values():
        made.result()
    producer = Producer({**brokers, "acks": "all", "enable.idempotence": True})
    kills, numbers = int(os.environ.get("KILLS", "1")), 0
    for _ in range(kills):
        for wish in ("kill", "start"):
            for number in range(numbers, numbers + LOT):
                producer.produce(
                    story.topic, str(number).encode(), partition=number % PARTITIONS, on_delivery=written
                )
                producer.poll(0.002)
            numbers += LOT
            story.ask(wish)
            producer.flush()
            story.wait()
    check(brokers, target, numbers)
    return f"{numbers} numbers copied once each, in {kills} kills"


if __name__ == "__main__":
    tell(play)
