"""The Go load generator and Kafka's Java producer. Every value has 1 KiB."""

import json
import os
import re
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness.oracle import ORACLE
from sandbox import cleaning_up, create_directory, spawn
from volume import KIB

KAFKA_DIR = Path(os.environ["KAFKA_DIR"])
KAFKA_LIBRARIES = KAFKA_DIR / "oracle/libraries"
VALUE_BYTES = KIB
LONG_TIMEOUT = "-for 20m"
"""For clients that end by themselves."""
UNTIL_FINISHED = "-operation -quick-refresh -for 24h"
"""For clients that write until `GoClient.finish`."""
BATCHES_OF_16_KIB = "-batch 15 -batch-bytes 16384"
"""Fifteen records fill a batch of the Java producer's default size."""


@dataclass(frozen=True)
class Report:
    """The result of a client."""

    topic: str
    value_bytes: int
    started: float
    """The start of the measurement, on the clock of `time.monotonic`."""
    p99_ms: float
    batch_bytes: float


class GoClient:
    """A running load generator."""

    def __init__(self, cleanup: ExitStack, addresses: str, topic: str, flags: str) -> None:
        """Start the client, without a warm-up: the devices' counters include every record."""
        self.topic, self.flags = topic, flags
        common = f"-brokers {addresses} -topic {topic} -size {VALUE_BYTES} -warmup 0s"
        self.process = spawn(cleanup, [KAFKA_DIR / "go/load", *common.split(), *flags.split()])
        self.started = 0.0

    def wait_until_measuring(self) -> None:
        """Wait until the client has connected and begins its load."""
        assert self.process.stdout
        if not self.started:
            self.process.stdout.readline()
            self.started = time.monotonic()

    def stop(self) -> None:
        """End a load with `-operation`."""
        assert self.process.stdin
        self.process.stdin.close()

    def wait(self) -> str:
        """Stop the client, wait until it has succeeded, and return its output."""
        assert self.process.stdout
        self.stop()
        output: str = self.process.stdout.read()
        if self.process.wait() != 0:
            raise RuntimeError(f"the client of the topic {self.topic} failed: {self.flags}")
        return output

    def finish(self) -> Report:
        """Wait for the report of a load."""
        self.wait_until_measuring()
        report = json.loads(self.wait())
        value_bytes = report["records"] * VALUE_BYTES
        return Report(self.topic, value_bytes, self.started, report["p99_ms"], report["batch_bytes"])


def run_go_clients(addresses: str, topics: list[str], flags: str) -> list[Report]:
    """Run one load per topic, all at once."""
    with cleaning_up() as cleanup:
        clients = [GoClient(cleanup, addresses, topic, flags) for topic in topics]
        for client in clients:
            client.wait_until_measuring()
        return [client.finish() for client in clients]


def run_java_producer(addresses: str, topic: str, records: int) -> Report:
    """Run Kafka's ProducerPerformance at full speed, with the producer's default settings."""
    arguments = f"--bootstrap-server {addresses} --topic {topic} --num-records {records}"
    arguments += f" --record-size {VALUE_BYTES} --throughput -1 --print-metrics"
    # The heap size is that of kafka-producer-perf-test.sh.
    environment = {"KAFKA_LIBRARIES": str(KAFKA_LIBRARIES), "JAVA_OPTIONS": "-Xmx512M -Duser.language=en"}
    with cleaning_up() as cleanup:
        tool = [ORACLE, create_directory(cleanup), "run", "org.apache.kafka.tools.ProducerPerformance"]
        process = spawn(cleanup, [str(word) for word in tool] + arguments.split(), environment)
        assert process.stdout
        summary, ended, batch_bytes = None, 0.0, 0.0
        for line in process.stdout:
            if found := re.match(r"(\d+) records sent, ([\d.]+) records/sec.* (\d+) ms 99th", line):
                summary, ended = found, time.monotonic()
            elif line.startswith("producer-metrics:batch-size-avg:"):
                batch_bytes = float(line.split()[-1])
        if process.wait() != 0 or not summary or int(summary[1]) != records:
            raise RuntimeError(f"the Java producer did not write all {records} records")
    return Report(
        topic, records * VALUE_BYTES, ended - records / float(summary[2]), int(summary[3]), batch_bytes
    )
