"""Situations of consumer groups, queues and endpoints. All of them happen at once on one cluster."""

import itertools
import json
import random
import time

from confluent_kafka import Message

from clients import Settings, consume, produce, sleeps
from cluster import Cluster, Work


def slow_handler(cluster: Cluster, work: Work) -> None:
    """Take 50 ms for a record, and get 60 a second."""
    produce(cluster, work, "slow-handler", lambda: 60)
    consume(cluster, work, "slow-handler", "slow-handler", sleeps(0.05))


def never_commits(cluster: Cluster, work: Work) -> None:
    """Read everything and commit nothing."""
    produce(cluster, work, "never-commits", lambda: 40)
    consume(cluster, work, "never-commits", "never-commits", commits=False)


def hot_key(cluster: Cluster, work: Work) -> None:
    """Have one key on four of five records."""
    rare = (str(number) for number in itertools.count())
    keys = (("acme" if random.random() < 0.8 else next(rare)) for _ in itertools.count())
    produce(cluster, work, "hot-key", lambda: 80, keys)
    for number in range(3):
        consume(cluster, work, "hot-key", "hot-key", sleeps(0.03), f"worker-{number}")


def slow_partition(cluster: Cluster, work: Work) -> None:
    """Take long for the records of one partition only."""

    def handle(message: Message) -> None:
        time.sleep(0.3 if message.partition() == 2 else 0.001)

    produce(cluster, work, "slow-partition", lambda: 60)
    for number in range(3):
        consume(cluster, work, "slow-partition", "slow-partition", handle, f"worker-{number}")


def poison_record(cluster: Cluster, work: Work) -> None:
    """Die of one record, again and again."""

    def handle(message: Message) -> None:
        if message.offset() == 5:
            raise ValueError("nobody expected this record")

    produce(cluster, work, "poison-record", lambda: 20, partition=0)
    consume(cluster, work, "poison-record", "poison-record", handle)


def flapping_member(cluster: Cluster, work: Work) -> None:
    """Let one of two members come and go."""
    produce(cluster, work, "flapping-member", lambda: 60)
    consume(cluster, work, "flapping-member", "flapping-member", sleeps(0.04), "steady")
    consume(cluster, work, "flapping-member", "flapping-member", sleeps(0.04), "restless", lives=6)


def nobody_reads(cluster: Cluster, work: Work) -> None:
    """Read for a moment, and never again."""
    nobody_reads_of(cluster, "nobody-reads")
    produce(cluster, work, "nobody-reads", lambda: 20)


def burst(cluster: Cluster, work: Work) -> None:
    """Get ten times as much after a while."""
    begun = time.monotonic()
    produce(cluster, work, "burst", lambda: 20 if time.monotonic() < begun + 90 else 250)
    consume(cluster, work, "burst", "burst", sleeps(0.01))


def paused(cluster: Cluster, work: Work) -> None:
    """Pause a group."""
    nobody_reads_of(cluster, "paused")
    cluster.cli("group", "pause", "paused")
    produce(cluster, work, "paused", lambda: 20)


def nobody_reads_of(cluster: Cluster, name: str) -> None:
    """Begin a group that has read one record."""
    cluster.cli("produce", name, "first")
    cluster.cli("consume", name, "--group", name, "--from", "earliest", "-n", "1")


def records_removed(cluster: Cluster, work: Work) -> None:
    """Keep records for a second, and read them later."""
    settings = ["-c", "retention_ms=1000", "-c", "segment_bytes=1MiB"]
    cluster.cli("topic", "update", "records-removed", *settings)
    nobody_reads_of(cluster, "records-removed")
    produce(cluster, work, "records-removed", lambda: 400, size=5000)


def quota(cluster: Cluster, work: Work) -> None:
    """Let a client read 10 KiB a second."""
    cluster.cli("quota", "set", "--client", "limited", "--fetch", "10KiB")
    produce(cluster, work, "quota", lambda: 200, size=1000)
    consume(cluster, work, "quota", "quota", client="limited")


def dead_endpoint(cluster: Cluster, work: Work) -> None:
    """Send to a port where nobody listens."""
    cluster.cli(
        "sub", "create", "dead-endpoint", "--topic", "dead-endpoint", "--url", "http://127.0.0.1:9/hook"
    )
    produce(cluster, work, "dead-endpoint", lambda: 10)


def lease_too_short(cluster: Cluster, work: Work) -> None:
    """Work three seconds with a lease of one."""
    name = "lease-too-short"
    cluster.cli("group", "create", name, "--topic", name, "--mode", "queue", "--lease", "1s")
    produce(cluster, work, name, lambda: 10)

    def serve() -> None:
        while not work.over.is_set():
            done = cluster.run("queue", "receive", name, "-o", "ndjson")
            leases = [json.loads(line)["lease"] for line in done.stdout.splitlines()]
            work.over.wait(3)
            for lease in leases:
                cluster.run("queue", "ack", name, lease)

    work.begin(serve)


def records_too_large(cluster: Cluster, work: Work) -> None:
    """Send more than a topic takes."""
    large: Settings = {"message.max.bytes": 10 << 20}
    produce(cluster, work, "records-too-large", lambda: 1, size=5 << 20, settings=large)


def small_batches(cluster: Cluster, work: Work) -> None:
    """Send each record for itself."""
    for _ in range(2):
        produce(
            cluster, work, "small-batches", lambda: 120, settings={"linger.ms": 0, "batch.num.messages": 1}
        )


GROUP, TOPIC = "group", "topic"
SITUATIONS = [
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
