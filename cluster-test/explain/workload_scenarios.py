"""Scenarios with misbehaving producers, consumer groups, queues and webhooks.

They all run concurrently on one cluster. Each function is named after the cause that `explain` must report.
"""

import itertools
import json
import random
import time

from confluent_kafka import Message

from background_threads import BackgroundThreads
from clients import Settings, consume, produce, sleeping_handler
from harness.cluster import Cluster


def slow_handler(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Produce 60 records per second for a consumer that takes 50 ms per record."""
    produce(cluster, threads, "slow-handler", lambda: 60)
    consume(cluster, threads, "slow-handler", "slow-handler", sleeping_handler(0.05))


def never_commits(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Consume every record, but never commit."""
    produce(cluster, threads, "never-commits", lambda: 40)
    consume(cluster, threads, "never-commits", "never-commits", commits=False)


def hot_key(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Use the same key for 80% of the records."""
    rare_keys = (str(number) for number in itertools.count())
    keys = (("acme" if random.random() < 0.8 else next(rare_keys)) for _ in itertools.count())
    produce(cluster, threads, "hot-key", lambda: 80, keys)
    for number in range(3):
        consume(cluster, threads, "hot-key", "hot-key", sleeping_handler(0.03), f"worker-{number}")


def slow_partition(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Process the records of one partition slowly."""

    def handle(message: Message) -> None:
        time.sleep(0.3 if message.partition() == 2 else 0.001)

    produce(cluster, threads, "slow-partition", lambda: 60)
    for number in range(3):
        consume(cluster, threads, "slow-partition", "slow-partition", handle, f"worker-{number}")


def poison_record(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Crash the consumer on the same record after every restart."""

    def handle(message: Message) -> None:
        if message.offset() == 5:
            raise ValueError("simulated poison record")

    produce(cluster, threads, "poison-record", lambda: 20, partition=0)
    consume(cluster, threads, "poison-record", "poison-record", handle)


def flapping_member(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Make one of two group members leave and rejoin repeatedly."""
    produce(cluster, threads, "flapping-member", lambda: 60)
    consume(cluster, threads, "flapping-member", "flapping-member", sleeping_handler(0.04), "steady")
    consume(
        cluster,
        threads,
        "flapping-member",
        "flapping-member",
        sleeping_handler(0.04),
        "flapping",
        lifetime_s=6,
    )


def nobody_reads(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Keep producing for a group that has no members."""
    create_idle_group(cluster, "nobody-reads")
    produce(cluster, threads, "nobody-reads", lambda: 20)


def burst(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Raise the produce rate more than tenfold after 90 seconds."""
    started_at = time.monotonic()
    produce(cluster, threads, "burst", lambda: 20 if time.monotonic() < started_at + 90 else 250)
    consume(cluster, threads, "burst", "burst", sleeping_handler(0.01))


def paused(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Keep producing for a paused group."""
    create_idle_group(cluster, "paused")
    cluster.cli("group", "pause", "paused")
    produce(cluster, threads, "paused", lambda: 20)


def create_idle_group(cluster: Cluster, name: str) -> None:
    """Create a group that has consumed one record and has no members."""
    cluster.cli("produce", name, "first")
    cluster.cli("consume", name, "--group", name, "--from", "earliest", "-n", "1")


def records_removed(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Use a retention of one second, so that records are deleted before the group consumes them."""
    settings = ["-c", "retention_ms=1000", "-c", "segment_bytes=1MiB"]
    cluster.cli("topic", "update", "records-removed", *settings)
    create_idle_group(cluster, "records-removed")
    produce(cluster, threads, "records-removed", lambda: 400, size=5000)


def quota(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Limit the consumer to a fetch quota of 10 KiB per second."""
    cluster.cli("quota", "set", "--client", "limited", "--fetch", "10KiB")
    produce(cluster, threads, "quota", lambda: 200, size=1000)
    consume(cluster, threads, "quota", "quota", client_id="limited")


def dead_endpoint(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Deliver webhooks to a port on which no server listens."""
    cluster.cli(
        "sub", "create", "dead-endpoint", "--topic", "dead-endpoint", "--url", "http://127.0.0.1:9/hook"
    )
    produce(cluster, threads, "dead-endpoint", lambda: 10)


def lease_too_short(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Take three seconds to process records that have a one-second lease."""
    name = "lease-too-short"
    cluster.cli("group", "create", name, "--topic", name, "--mode", "queue", "--lease", "1s")
    produce(cluster, threads, name, lambda: 10)

    def run_worker() -> None:
        while not threads.stopped.is_set():
            result = cluster.run("queue", "receive", name, "-o", "ndjson")
            leases = [json.loads(line)["lease"] for line in result.stdout.splitlines()]
            threads.stopped.wait(3)
            for lease in leases:
                cluster.run("queue", "ack", name, lease)

    threads.spawn(run_worker)


def records_too_large(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Produce records that exceed the size limit of the topic."""
    large_records: Settings = {"message.max.bytes": 10 << 20}
    produce(cluster, threads, "records-too-large", lambda: 1, size=5 << 20, settings=large_records)


def small_batches(cluster: Cluster, threads: BackgroundThreads) -> None:
    """Send each record in a separate batch."""
    for _ in range(2):
        produce(
            cluster, threads, "small-batches", lambda: 120, settings={"linger.ms": 0, "batch.num.messages": 1}
        )


GROUP, TOPIC = "group", "topic"
SCENARIOS = [
    (slow_handler, GROUP),
    (never_commits, GROUP),
    (hot_key, GROUP),
    (slow_partition, GROUP),
    (poison_record, GROUP),
    (flapping_member, GROUP),
    (nobody_reads, GROUP),
    (burst, GROUP),
    (paused, GROUP),
    (records_removed, GROUP),
    (quota, GROUP),
    (dead_endpoint, "subscription"),
    (lease_too_short, "queue"),
    (records_too_large, TOPIC),
    (small_batches, TOPIC),
]
