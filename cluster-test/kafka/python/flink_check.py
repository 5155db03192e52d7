"""Produces numbers for a Flink job that copies them in transactions, and checks that each is copied once.

A broker is killed and restarted between stages. The `KILLS` environment variable sets how often (default 1).
"""

import os

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import raise_on_delivery_error
from scenario import Scenario, run_main
from transactional_copy import PARTITIONS, assert_exactly_once

RECORDS_PER_STAGE = 1000


def run(scenario: Scenario) -> str:
    """Produce numbers while brokers are killed, then check the copies."""
    base_config: dict[str, str | int | float | bool] = {"bootstrap.servers": scenario.bootstrap}
    admin, target = AdminClient(base_config), f"{scenario.topic}-copies"
    topics = [NewTopic(name, PARTITIONS) for name in (target, scenario.topic)]
    for future in admin.create_topics(topics).values():
        future.result()
    producer = Producer({**base_config, "acks": "all", "enable.idempotence": True})
    kills, produced = int(os.environ.get("KILLS", "1")), 0
    for _ in range(kills):
        for action in ("kill", "start"):
            for number in range(produced, produced + RECORDS_PER_STAGE):
                producer.produce(
                    scenario.topic,
                    str(number).encode(),
                    partition=number % PARTITIONS,
                    on_delivery=raise_on_delivery_error,
                )
                producer.poll(0.002)
            produced += RECORDS_PER_STAGE
            scenario.request(action)
            producer.flush()
            scenario.wait_for_runner()
    assert_exactly_once(base_config, target, produced)
    return f"{produced} numbers copied exactly once, with {kills} broker kills"


if __name__ == "__main__":
    run_main(run)
