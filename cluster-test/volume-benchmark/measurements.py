"""What writing, replaying and deleting records costs on the brokers' volumes."""

import statistics
import time
from collections.abc import Callable
from contextlib import suppress

from brokers import Brokers
from clients import LONG_TIMEOUT, VALUE_BYTES, GoClient, Report, run_go_clients
from harness.wait import UnavailableError, wait_until
from sandbox import cleaning_up
from volume import KIB, MIB
from wal import list_live_files, read_wal_bytes

Figures = dict[str, float]

MAX_USED_PER_BYTE = 1.1
"""The target for the disk usage without the WAL, per byte of the remaining values."""


def create_topics(brokers: Brokers, topics: list[str], partitions: int, flags: str = "") -> None:
    """Create topics with a replica on every broker."""
    for topic in topics:
        run_step(brokers, topic, f"create -partitions {partitions} -replicas {brokers.setup.count} {flags}")
        brokers.stored_bytes[topic] = 0
    brokers.wait_for_health()


def delete_topic(brokers: Brokers, topic: str) -> None:
    """Delete a topic. The brokers remove its files later."""
    run_step(brokers, topic, "delete")
    del brokers.stored_bytes[topic]


def run_step(brokers: Brokers, topic: str, step: str) -> str:
    """Run a step of the load generator that has no report, and return its output."""
    with cleaning_up() as cleanup:
        return GoClient(cleanup, brokers.addresses, topic, f"{LONG_TIMEOUT} -only {step}").wait()


def warm_up_topics(brokers: Brokers, topics: list[str], flags: str) -> None:
    """Write the first records of new topics, which cost more than later ones.

    Altair writes every batch twice until a flush shows that the partition is busy, and Kafka syncs a
    checkpoint file for the first batch of a partition.
    """
    for report in run_go_clients(brokers.addresses, topics, flags):
        brokers.stored_bytes[report.topic] += report.value_bytes


def fill_topic(brokers: Brokers, topic: str, mib: int, flags: str = "-linger 5ms") -> None:
    """Write about this much at full speed, and wait until the volumes are idle."""
    # The client needs a multiple of -batch.
    records = mib * MIB // VALUE_BYTES // 30 * 30
    warm_up_topics(brokers, [topic], f"{flags} -records {records} {LONG_TIMEOUT}")
    brokers.sync()
    brokers.wait_until_idle()


def measure_writes(brokers: Brokers, produce: Callable[[], list[Report]]) -> Figures:
    """Return figures per broker. The rates include a final sync, and the bytes also all deferred work."""
    brokers.wait_until_idle()
    before, zeroed_before = brokers.read_counters(), brokers.read_zeroed_bytes()
    reports = produce()
    brokers.sync()
    secs = time.monotonic() - min(report.started for report in reports)
    until_sync = brokers.read_counters() - before
    brokers.wait_until_idle()
    until_idle = brokers.read_counters() - before
    for report in reports:
        brokers.stored_bytes[report.topic] += report.value_bytes
    count, value_bytes = len(brokers.volumes), sum(report.value_bytes for report in reports)
    return {
        "mib_per_second": value_bytes / MIB / secs,
        "p99_ms": max(report.p99_ms for report in reports),
        "batch_kib": statistics.mean(report.batch_bytes for report in reports) / KIB,
        "written_per_byte": until_idle.written_bytes / count / value_bytes,
        "zeroed_per_byte": (brokers.read_zeroed_bytes() - zeroed_before) / count / value_bytes,
        "read_per_byte": until_idle.read_bytes / count / value_bytes,
        "writes_per_second": until_sync.writes / count / secs,
        "reads_per_second": until_sync.reads / count / secs,
    }


def evict(brokers: Brokers) -> None:
    """Empty the volumes' page cache. The devices must be idle, as they are after `measure_writes`."""
    brokers.sync()
    for volume in brokers.volumes:
        volume.evict()


def measure_replay(brokers: Brokers, topic: str) -> Figures:
    """Read a topic once. The requests per second are per broker, and the bytes are those of all brokers."""
    before = brokers.read_counters()
    [report] = run_go_clients(brokers.addresses, [topic], f"-only read {LONG_TIMEOUT}")
    secs, used = time.monotonic() - report.started, brokers.read_counters() - before
    if report.value_bytes != brokers.stored_bytes[topic]:
        raise RuntimeError(f"{topic} has {report.value_bytes} bytes instead of {brokers.stored_bytes[topic]}")
    return {
        "mib_per_second": report.value_bytes / MIB / secs,
        "read_per_byte": used.read_bytes / report.value_bytes,
        "reads_per_second": used.reads / len(brokers.volumes) / secs,
        # Records from a broker's own caches need no request, so they do not count.
        "kib_per_read": min(report.value_bytes, used.read_bytes) / KIB / max(used.reads, 1),
    }


def measure_deletion(brokers: Brokers, topic: str, timeout_secs: float) -> Figures:
    """Delete a topic, and return the usage of the fullest volume once it meets the target or time is up."""
    displace_wal_files(brokers)
    delete_topic(brokers, topic)
    started, remaining = time.monotonic(), sum(brokers.stored_bytes.values())
    figures: Figures = {}

    def has_met_target() -> bool:
        samples = []
        for volume in brokers.volumes:
            # A WAL file that is created or removed during the sample must not count in the broker's favor.
            wal_before, used = read_wal_bytes(volume.path), volume.read_used_bytes()
            samples.append((used, min(wal_before, read_wal_bytes(volume.path))))
        used, wal = max(samples, key=lambda sample: sample[0] - sample[1])
        figures.update(
            used_mib=used / MIB,
            wal_mib=wal / MIB,
            remaining_mib=remaining / MIB,
            used_per_byte=(used - wal) / remaining,
        )
        return figures["used_per_byte"] <= MAX_USED_PER_BYTE

    with suppress(UnavailableError):
        wait_until("the space is free", has_met_target, timeout_secs=timeout_secs, backoff_secs=0.25)
        figures["freed_after_secs"] = time.monotonic() - started
    return figures


def displace_wal_files(brokers: Brokers) -> None:
    """Write to a temporary topic until the WAL has released its current files.

    An idle WAL keeps several files, to which segments may link. Their records would count both as records and
    as WAL, and that allowance would hide the space of a deleted topic.
    """
    old_files = [path for volume in brokers.volumes for path in list_live_files(volume.path)]
    if not old_files:
        return

    def are_released_after_writing() -> bool:
        run_go_clients(brokers.addresses, ["filler"], f"-linger 1m -records 32768 {LONG_TIMEOUT}")
        return not any(path.exists() for path in old_files)

    create_topics(brokers, ["filler"], 1)
    # The backoff limits the filler's size while the brokers wait for their next flush.
    wait_until("the WAL has released its files", are_released_after_writing, backoff_secs=0.5)
    delete_topic(brokers, "filler")
