"""The loads of the benchmark. docs/benchmarks.md describes them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from brokers import Brokers
from clients import BATCHES_OF_16_KIB, LONG_TIMEOUT, GoClient, Report, run_go_clients, run_java_producer
from measurements import (
    Figures,
    create_topics,
    delete_topic,
    evict,
    measure_deletion,
    measure_replay,
    measure_writes,
    warm_up_topics,
)
from sandbox import cleaning_up

MIXED_TOPICS = [f"mixed-{number}" for number in range(1, 5)]
LIGHT_TOPIC = "light"
TOPIC_WARM_UP = "-for 2s"
PREREQUISITES = {"mixed-replay": "mixed", "delete": "mixed", "bulk-replay": "bulk"}


@dataclass(frozen=True)
class Sizes:
    """The durations and sizes of the loads."""

    secs: float
    partitions: int
    java_records: int
    delete_timeout_secs: float


def warm_up(brokers: Brokers, secs: float) -> None:
    """Write and read until Altair reuses its WAL files and Kafka's code is compiled."""
    create_topics(brokers, [LIGHT_TOPIC], 3)
    if secs:
        create_topics(brokers, ["warm-up"], 12)
        run_go_clients(brokers.addresses, ["warm-up"], f"-rate 20000 -linger 1ms -consumers 1 -for {secs}s")
        delete_topic(brokers, "warm-up")


def write(brokers: Brokers, topics: list[str], partitions: int, flags: str, secs: float) -> Figures:
    """Measure one Go producer for each of these new topics."""
    create_topics(brokers, topics, partitions)
    warm_up_topics(brokers, topics, f"{flags} {TOPIC_WARM_UP}")
    return measure_writes(brokers, lambda: run_go_clients(brokers.addresses, topics, f"{flags} -for {secs}s"))


@contextmanager
def running_light_producer(brokers: Brokers, figures: Figures) -> Iterator[None]:
    """Write 200 records per second during the block, and add their latency to the figures."""
    with cleaning_up() as cleanup:
        client = GoClient(cleanup, brokers.addresses, LIGHT_TOPIC, f"-rate 200 -operation {LONG_TIMEOUT}")
        client.wait_until_measuring()
        yield
        report = client.finish()
    brokers.stored_bytes[LIGHT_TOPIC] += report.value_bytes
    figures["light_p99_ms"] = report.p99_ms


def write_bulk(brokers: Brokers, sizes: Sizes) -> Figures:
    """Write at full speed. The light producer's few bytes count as overhead."""
    light: Figures = {}

    def produce() -> list[Report]:
        with running_light_producer(brokers, light):
            return run_go_clients(brokers.addresses, ["bulk"], f"-linger 5ms -for {sizes.secs}s")

    create_topics(brokers, ["bulk"], 12)
    warm_up_topics(brokers, ["bulk"], f"-linger 5ms {TOPIC_WARM_UP}")
    return measure_writes(brokers, produce) | light


def write_with_java(brokers: Brokers, sizes: Sizes) -> Figures:
    """Measure Kafka's Java producer."""
    create_topics(brokers, ["java"], 12)
    warm_up_topics(brokers, ["java"], f"{BATCHES_OF_16_KIB} -linger 5ms {TOPIC_WARM_UP}")
    return measure_writes(brokers, lambda: [run_java_producer(brokers.addresses, "java", sizes.java_records)])


def replay(brokers: Brokers, topic: str) -> Figures:
    """Measure a cold replay beside the light producer."""
    figures: Figures = {}
    evict(brokers)
    with running_light_producer(brokers, figures):
        figures |= measure_replay(brokers, topic)
    return figures


# The loads run in this order. `delete` is early, so that other topics do not dilute its ratio. `partitions`
# is last, because its idle replicas would cost the other loads CPU time.
LOADS: dict[str, Callable[[Brokers, Sizes], Figures]] = {
    "mixed": lambda brokers, sizes: write(
        brokers, MIXED_TOPICS, 12, "-rate 6000 -linger 20ms", 2 * sizes.secs
    ),
    "mixed-replay": lambda brokers, _: replay(brokers, MIXED_TOPICS[0]),
    "delete": lambda brokers, sizes: measure_deletion(brokers, MIXED_TOPICS[-1], sizes.delete_timeout_secs),
    "small": lambda brokers, sizes: write(
        brokers, ["small"], 100, "-rate 5000 -linger 5ms -consumers 1", sizes.secs
    ),
    "bulk": write_bulk,
    "bulk-replay": lambda brokers, _: replay(brokers, "bulk"),
    "java": write_with_java,
    "partitions": lambda brokers, sizes: write(
        brokers, ["partitions"], sizes.partitions, f"{BATCHES_OF_16_KIB} -linger 5ms", sizes.secs
    ),
}
