"""One consumer group of a real client, and the administrator and producer that act around it.

A line consumer takes the bootstrap servers, a group, a reset policy and topics as arguments. It commits and
prints the records that it receives, until its input ends.
"""

import signal
import subprocess
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from harness import wait

TIMEOUT_SECS = 180
RUN_CLIENT = Path(__file__).parent.parent / "run-client"

wait_until = partial(wait.wait_until, timeout_secs=TIMEOUT_SECS, backoff_secs=1, retry_on=(KafkaException,))


class Application:
    """The group and its main topic have the same name."""

    def __init__(self, work_dir: str, bootstrap: str, client: str, name: str) -> None:
        """Connect the administrator."""
        self.client, self.name = client, name
        self.command = [str(RUN_CLIENT), work_dir, f"consumer-{client}", bootstrap, name]
        self.settings = {
            "bootstrap.servers": bootstrap,
            "log_level": "0",
            "allow.auto.create.topics": "false",
        }
        self.admin = AdminClient({**self.settings})
        self.partitions: dict[str, int] = {}
        self.lines: list[str] = []
        self.consumer: subprocess.Popen[str] | None = None

    def create_topic(self, topic: str) -> None:
        """Create a topic with one partition."""
        self.admin.create_topics([NewTopic(topic, 1, 1)])[topic].result()
        self.wait_for_partition(topic, 0)

    def wait_for_partition(self, topic: str, index: int) -> None:
        """Wait until the topic's new last partition is available."""
        self.partitions[topic] = index + 1
        query = {TopicPartition(topic, index): OffsetSpec.latest()}  # type: ignore[no-untyped-call]

        def is_empty() -> bool:
            self.admin.list_topics(topic, TIMEOUT_SECS)
            return all(end.result().offset == 0 for end in self.admin.list_offsets(query).values())

        wait_until(f"{topic} is empty and has a leader", is_empty)

    def write(self, topic: str, values: list[str], partition: int = 0, codec: str = "none") -> None:
        """Write with a new producer, which has no outdated metadata."""
        errors: list[str | None] = []
        settings = {"compression.type": codec, "message.max.bytes": "5000000", "enable.idempotence": "true"}
        producer = Producer(self.settings | settings)
        producer.list_topics(topic, TIMEOUT_SECS)
        for value in values:
            producer.produce(
                topic,
                value,
                partition=partition,
                on_delivery=lambda error, _: errors.append(error.str() if error else None),
            )
        producer.flush(TIMEOUT_SECS)
        assert errors == [None] * len(values), errors

    def catch_up(self) -> None:
        """Write probes to each partition until one arrives. Nothing that was written before can follow it."""
        for topic, count in self.partitions.items():
            for partition in range(count):
                self.probe(topic, partition)

    def probe(self, topic: str, partition: int) -> None:
        """Wait until the consumer has reached the end of a partition."""
        probe = f"probe {uuid.uuid4()}"

        def has_arrived() -> bool:
            if probe in self.lines:
                return True
            self.write(topic, [probe], partition)
            return False

        wait_until(f"the consumer has reached the end of {topic}/{partition}", has_arrived)

    @contextmanager
    def running(self, reset: str) -> Iterator[None]:
        """Run a consumer of all topics. It has caught up when the block begins."""
        command = [*self.command, reset, *self.partitions]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            reader = threading.Thread(target=self.collect, args=[process.stdout])
            reader.start()
            self.consumer = process
            try:
                self.catch_up()
                yield
                assert process.stdin
                process.stdin.close()
                assert process.wait(TIMEOUT_SECS) == 0, "the consumer failed"
            finally:
                process.kill()
                reader.join()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the consumer's process, so that it sees only the final result of the block."""
        assert self.consumer
        self.consumer.send_signal(signal.SIGSTOP)
        yield
        self.consumer.send_signal(signal.SIGCONT)

    def consume(self, reset: str) -> None:
        """Run a consumer until it has caught up."""
        with self.running(reset):
            pass

    def collect(self, output: Iterator[str]) -> None:
        """Store the lines that a consumer prints."""
        for line in output:
            self.lines.append(line.rstrip("\n"))

    def received(self) -> str:
        """Summarize the records of the form `LABEL NUMBER PADDING`, such as `old 0-399, new 0-119`."""
        runs: list[tuple[str, int, int]] = []
        for line in self.lines:
            label, number, *padding = line.split(" ", 2)
            if label == "probe":
                continue
            label += f" of {len(line)} bytes" if padding else ""
            continues = runs and (runs[-1][0], runs[-1][2] + 1) == (label, int(number))
            runs.append((label, runs.pop()[1] if continues else int(number), int(number)))
        return ", ".join(f"{label} {first}-{last}" for label, first, last in runs)
