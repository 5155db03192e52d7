"""Runs every form of subscription with a regular expression, while the group coordinator fails and restarts.

After each event, there is a new matching topic. Every consumer must then receive a new record from each of
its topics, and none from other topics. The clients' `.coordinator` tests cover subscriptions by name alone.
"""

import os
import subprocess
import threading
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from harness.wait import eventually, require
from scenario import TIMEOUT_S, Scenario, run_main

RUN_CLIENT = Path(__file__).parent.parent / "run-client"


@dataclass
class SubscribedConsumer:
    """A client with one form of subscription."""

    client: str
    protocol: str
    has_name: bool = False
    """It also subscribes to a topic that does not match."""
    is_evaluated_by_client: bool = False
    """It evaluates the expression itself, although it has `group.protocol=consumer`."""
    follows_new_topics: bool = True
    received: set[str] = field(default_factory=set, repr=False)

    def start(self, scenario: Scenario, group: str, cleanup: ExitStack) -> None:
        """Start the process, and collect its records."""
        topics = [f"^{scenario.topic}-logs-.*", *([f"{scenario.topic}-orders"] if self.has_name else [])]
        program = [str(RUN_CLIENT), os.environ["WORK_DIR"], f"consumer-{self.client}"]
        process = subprocess.Popen(
            [*program, scenario.bootstrap, group, "earliest", *topics],
            env=os.environ
            | {"GROUP_PROTOCOL": self.protocol, "CLIENT_REGEX": "1" if self.is_evaluated_by_client else ""},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        cleanup.callback(process.kill)

        def collect() -> None:
            for line in process.stdout or ():
                self.received.add(line.strip())

        threading.Thread(target=collect, daemon=True).start()


CONSUMERS = [
    SubscribedConsumer("confluent", "consumer", has_name=True),
    SubscribedConsumer("confluent", "consumer"),
    SubscribedConsumer("confluent", "classic", has_name=True),
    SubscribedConsumer("java-4", "consumer"),
    SubscribedConsumer("java-4", "consumer", is_evaluated_by_client=True),
    SubscribedConsumer("java-4", "classic"),
    SubscribedConsumer("java-3", "classic"),
    SubscribedConsumer("franz-go", "consumer"),
    SubscribedConsumer("franz-go", "consumer", is_evaluated_by_client=True),
    SubscribedConsumer("franz-go", "classic"),
    SubscribedConsumer("aiokafka", "classic"),
    SubscribedConsumer("kafka-python", "classic"),
    SubscribedConsumer("kafkajs", "classic", has_name=True, follows_new_topics=False),
]


def run(scenario: Scenario) -> str:
    """Run the consumers through all events, and return a summary."""
    admin = AdminClient({"bootstrap.servers": scenario.bootstrap, "log_level": 0})
    producer = Producer({"bootstrap.servers": scenario.bootstrap, "log_level": 0})
    topics: list[str] = []

    def create(suffix: str) -> None:
        name = f"{scenario.topic}-{suffix}"
        admin.create_topics([NewTopic(name, 1)])[name].result()
        topics.append(suffix)

    def require_records(stage: int) -> None:
        for consumer in CONSUMERS:
            matches = [f"logs-{number}" for number in range(stage + 1 if consumer.follows_new_topics else 1)]
            expected = {f"{stage} {topic}" for topic in matches + ["orders"] * consumer.has_name}
            received = {line for line in consumer.received.copy() if line.startswith(f"{stage} ")}
            assert received <= expected, f"{consumer} has received {sorted(received - expected)}"
            require(received == expected, f"{consumer} lacks {sorted(expected - received)}")

    def check_stage(stage: int) -> None:
        for suffix in topics:
            producer.produce(f"{scenario.topic}-{suffix}", f"{stage} {suffix}")
        producer.flush()
        eventually(lambda: require_records(stage), timeout_secs=TIMEOUT_S)

    for suffix in ("orders", "other", "logs-0"):
        create(suffix)
    with ExitStack() as cleanup:
        for number, consumer in enumerate(CONSUMERS):
            consumer.start(scenario, f"{scenario.group}-{number}" if number else scenario.group, cleanup)
        check_stage(0)
        for stage in (1, 2):
            for action in ("kill", "start"):
                scenario.request(action)
                scenario.wait_for_runner()
            eventually(lambda: require(len(admin.list_topics(timeout=30).brokers) == 3, "a broker is down"))
            create(f"logs-{stage}")
            check_stage(stage)
    return f"{len(CONSUMERS)} consumers have received the records of their topics"


if __name__ == "__main__":
    run_main(run)
