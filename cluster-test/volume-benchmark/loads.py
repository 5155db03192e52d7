"""The loads that write and replay records. docs/benchmarks.md describes them."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from brokers import Brokers
from clients import (
    BATCHES_OF_16_KIB,
    UNTIL_FINISHED,
    VALUE_BYTES,
    GoClient,
    Report,
    run_go_clients,
    run_java_producer,
)
from harness.cpu_time import read_cpu_secs
from measurements import (
    Figures,
    create_topics,
    delete_topic,
    evict,
    fill_topic,
    measure_replay,
    measure_writes,
    warm_up_topics,
)
from sandbox import cleaning_up
from volume import GIB, MIB

MIXED_TOPICS = [f"mixed-{number}" for number in range(1, 5)]
MIXED_FLAGS = "-rate 6000 -linger 20ms"
LIGHT_TOPIC = "light"
TOPIC_WARM_UP = "-for 2s"


@dataclass(frozen=True)
class Sizes:
    """The durations and sizes of the loads."""

    secs: float
    partitions: int
    java_records: int
    delete_timeout_secs: float
    topic_mib: int
    new_disk_mib: int
    soak_secs: float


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
        client = GoClient(cleanup, brokers.addresses, LIGHT_TOPIC, f"-rate 200 {UNTIL_FINISHED}")
        client.wait_until_measuring()
        yield
        report = client.finish()
    brokers.stored_bytes[LIGHT_TOPIC] += report.value_bytes
    figures["light_p99_ms"] = report.p99_ms


def write_lightly(brokers: Brokers, sizes: Sizes) -> Figures:
    """Measure the light producer alone."""
    figures: Figures = {}
    warm_up_topics(brokers, [LIGHT_TOPIC], f"-rate 200 {TOPIC_WARM_UP}")
    brokers.wait_until_idle()
    with running_light_producer(brokers, figures):
        time.sleep(sizes.secs)
    return figures


def write_bulk(brokers: Brokers, sizes: Sizes) -> Figures:
    """Write at full speed. The light producer's few bytes count as overhead."""
    light: Figures = {}

    def produce() -> list[Report]:
        with running_light_producer(brokers, light):
            return run_go_clients(brokers.addresses, ["bulk"], f"-linger 5ms -for {sizes.secs}s")

    create_topics(brokers, ["bulk"], 12)
    warm_up_topics(brokers, ["bulk"], f"-linger 5ms {TOPIC_WARM_UP}")
    return measure_writes(brokers, produce) | light


def write_bulk_after_mixed(brokers: Brokers, sizes: Sizes) -> Figures:
    """Write at full speed while the brokers still have the deferred work of the mixed load."""
    figures: Figures = {}
    create_topics(brokers, ["bulk", *MIXED_TOPICS], 12)
    warm_up_topics(brokers, ["bulk"], f"-linger 5ms {TOPIC_WARM_UP}")
    run_go_clients(brokers.addresses, MIXED_TOPICS, f"{MIXED_FLAGS} -for {2 * sizes.secs}s")
    with running_light_producer(brokers, figures):
        [report] = run_go_clients(brokers.addresses, ["bulk"], f"-linger 5ms -for {sizes.secs}s")
    brokers.sync()
    rate = report.value_bytes / MIB / (time.monotonic() - report.started)
    return figures | {"mib_per_second": rate, "p99_ms": report.p99_ms}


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


def replay_from_cache(brokers: Brokers, sizes: Sizes) -> Figures:
    """Read a topic of small batches repeatedly, after a pass that fills the page cache."""

    def read_brokers_cpu_secs() -> float:
        return sum(read_cpu_secs(process.pid) for process in brokers.processes().values())

    create_topics(brokers, ["cached"], 12)
    fill_topic(brokers, "cached", sizes.topic_mib, f"{BATCHES_OF_16_KIB} -linger 5ms")
    flags = f"-replay {brokers.stored_bytes['cached'] // VALUE_BYTES} -for {sizes.secs}s"
    with cleaning_up() as cleanup:
        client = GoClient(cleanup, brokers.addresses, "cached", flags)
        client.wait_until_measuring()
        before = read_brokers_cpu_secs()
        report = client.finish()
    return {
        "mib_per_second": report.value_bytes / MIB / (time.monotonic() - report.started),
        "cpu_secs_per_gib": (read_brokers_cpu_secs() - before) / (report.value_bytes / GIB),
    }
