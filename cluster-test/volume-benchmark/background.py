"""The loads that measure the brokers' background work, and the light producer beside it."""

import json
import time
from collections.abc import Callable

from brokers import Brokers
from clients import UNTIL_FINISHED, GoClient
from harness.wait import wait_until
from loads import Sizes, running_light_producer
from measurements import Figures, create_topics, delete_topic, evict, fill_topic, run_step
from sandbox import cleaning_up, run

STORED_TOPIC = "stored"
REBUILT_BROKER = 3
TIMEOUT_SECS = 900
POLL_INTERVAL_SECS = 0.25


def store_topic(brokers: Brokers, mib: int) -> None:
    """Create and fill the topic on which the background work runs, unless it exists."""
    if STORED_TOPIC not in brokers.stored_bytes:
        create_topics(brokers, [STORED_TOPIC], 12)
        fill_topic(brokers, STORED_TOPIC, mib)


def measure_work(brokers: Brokers, duration_key: str, work: Callable[[], object]) -> Figures:
    """Time work on a cold page cache, beside the light producer."""
    figures: Figures = {}
    evict(brokers)
    with running_light_producer(brokers, figures):
        started = time.monotonic()
        work()
        figures[duration_key] = time.monotonic() - started
    return figures


def scrub(brokers: Brokers, sizes: Sizes) -> Figures:
    """Verify all of Altair's data on demand."""
    cluster = brokers.altair
    assert cluster
    store_topic(brokers, sizes.topic_mib)
    return measure_work(brokers, "secs", lambda: cluster.cli("cluster", "scrub"))


def compact(brokers: Brokers, sizes: Sizes) -> Figures:
    """Turn on compaction for a topic in which every second record is obsolete."""
    topic = "compacted"
    # Kafka does not compact the active segment, so that must be a small part of the partition.
    create_topics(brokers, [topic], 4, "-settings segment.bytes=16777216")
    fill_topic(brokers, topic, sizes.topic_mib, "-linger 5ms -batch 2")
    target_bytes = 0.57 * int(run_step(brokers, topic, "size"))

    def work() -> None:
        run_step(brokers, topic, "configure -settings cleanup.policy=compact")
        poll("the topic is compacted", lambda: int(run_step(brokers, topic, "size")) <= target_bytes)

    figures = measure_work(brokers, "secs", work)
    delete_topic(brokers, topic)
    return figures


def rebuild(brokers: Brokers, sizes: Sizes) -> Figures:
    """Restart a broker with an empty volume."""
    store_topic(brokers, sizes.topic_mib)
    brokers.erase(REBUILT_BROKER)
    return measure_work(brokers, "in_sync_after_secs", lambda: catch_up(brokers)) | measure_copy(brokers)


def replace_local_disk(brokers: Brokers, sizes: Sizes) -> Figures:
    """Restart a broker with an empty data directory, while a producer writes 25 MB per second."""
    store_topic(brokers, sizes.new_disk_mib)
    brokers.erase(REBUILT_BROKER)
    with cleaning_up() as cleanup:
        client = GoClient(
            cleanup, brokers.addresses, STORED_TOPIC, f"-rate 24414 -linger 5ms {UNTIL_FINISHED}"
        )
        client.wait_until_measuring()
        catch_up(brokers)
        secs = time.monotonic() - client.started
        return {"in_sync_after_secs": secs, "p99_ms": client.finish().p99_ms} | measure_copy(brokers)


def catch_up(brokers: Brokers) -> None:
    """Start the erased broker, and wait until all of its replicas are in sync."""

    def is_in_sync() -> bool:
        if (code := brokers.processes()[REBUILT_BROKER].poll()) is not None:
            raise RuntimeError(f"the new broker exited with code {code}")
        partitions = json.loads(run_step(brokers, STORED_TOPIC, "describe"))
        return bool(partitions) and all(REBUILT_BROKER in (found["ISR"] or []) for found in partitions)

    brokers.start(REBUILT_BROKER)
    poll("the new broker is in sync", is_in_sync)
    brokers.wait_for_health()


def measure_copy(brokers: Brokers) -> Figures:
    """Return the size of the rebuilt broker's data directory."""
    return {"copied_mib": int(run("du", "-sm", brokers.data_directories[REBUILT_BROKER - 1]).split()[0])}


def poll(description: str, condition: Callable[[], bool]) -> None:
    """Wait for the end of background work."""
    wait_until(description, condition, timeout_secs=TIMEOUT_SECS, backoff_secs=POLL_INTERVAL_SECS)
