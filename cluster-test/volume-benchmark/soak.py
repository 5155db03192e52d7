"""Keeps Altair's volumes at their limit with every kind of work, and counts the disruptions."""

import json
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from itertools import cycle

from background import POLL_INTERVAL_SECS, STORED_TOPIC, store_topic
from brokers import Brokers
from clients import LONG_TIMEOUT, UNTIL_FINISHED, GoClient, Report
from harness.cluster import Cluster
from harness.wait import TIMEOUT_SECS
from loads import LIGHT_TOPIC, MIXED_FLAGS, MIXED_TOPICS, Sizes
from measurements import Figures, create_topics, fill_topic
from sandbox import cleaning_up, spawn
from volume import MIB

FAILURES = ("demotions", "leader_changes", "client_errors", "rejected_records")
"""The figures that must be zero."""
RETENTION = f"-settings segment.bytes={16 * MIB},retention.bytes="
KEYS = "-keys 100000"
PRODUCERS = {
    LIGHT_TOPIC: "-rate 200",
    "bulk": "-linger 5ms",
    "compacted": f"-rate 3000 -linger 20ms {KEYS}",
    **dict.fromkeys(MIXED_TOPICS, MIXED_FLAGS),
}
COUNTERS = {
    "compacted_mib": ("altair_topic_compaction_freed_bytes_total", MIB),
    "uploaded_mib": ("altair_remote_uploaded_bytes_total", MIB),
    "rejected_records": ("altair_messages_failed_total", 1),
}


def soak(brokers: Brokers, sizes: Sizes) -> Figures:
    """Run all producers, while replays, scrubs, moves, compaction and uploads repeat."""
    cluster = brokers.altair
    assert cluster
    prepare_topics(brokers, sizes)
    counters, epochs, controller = read_counters(cluster), read_epochs(cluster), read_controller(cluster)
    reports: dict[str, Report] = {}
    with cleaning_up() as cleanup:
        clients = [
            GoClient(cleanup, brokers.addresses, topic, f"{flags} {UNTIL_FINISHED}")
            for topic, flags in PRODUCERS.items()
        ]
        for client in clients:
            client.wait_until_measuring()
        started = time.monotonic()
        figures = repeat_operations(brokers, cluster, sizes.soak_secs)
        for client in clients:
            client.stop()
        secs = time.monotonic() - started
        for client in clients:
            try:
                reports[client.topic] = client.finish()
            except RuntimeError as error:
                print(error, file=sys.stderr)
                figures["client_errors"] += 1
    figures |= {key: value - counters[key] for key, value in read_counters(cluster).items()}
    changes = sum(epoch - epochs[partition] for partition, epoch in read_epochs(cluster).items())
    figures["leader_changes"] = changes + (read_controller(cluster) != controller)
    figures["mib_per_second"] = sum(report.value_bytes for report in reports.values()) / MIB / secs
    for key, topics in {
        "p99_ms": ["bulk"],
        "light_p99_ms": [LIGHT_TOPIC],
        "mixed_p99_ms": MIXED_TOPICS,
    }.items():
        if reports.keys() >= set(topics):
            figures[key] = max(reports[topic].p99_ms for topic in topics)
    return figures


def prepare_topics(brokers: Brokers, sizes: Sizes) -> None:
    """Create the topics. Retention and compaction bound their sizes, however long the load lasts."""
    create_topics(brokers, ["bulk"], 12, f"{RETENTION}{64 * MIB}")
    create_topics(brokers, MIXED_TOPICS[1:], 12, f"{RETENTION}{16 * MIB}")
    tiered = f"{RETENTION}{64 * MIB},remote.storage.enable=true,local.retention.ms=10000"
    create_topics(brokers, MIXED_TOPICS[:1], 12, tiered)
    create_topics(brokers, ["compacted"], 4, "-settings cleanup.policy=compact")
    create_topics(brokers, ["moved"], 1, "-replicas 2")
    fill_topic(brokers, "compacted", 100, f"-linger 5ms {KEYS}")
    fill_topic(brokers, "moved", 256)
    store_topic(brokers, sizes.topic_mib)


def repeat_operations(brokers: Brokers, cluster: Cluster, secs: float) -> Figures:
    """Start each operation again as soon as it ends, and count the completed and the failed ones."""
    leader, follower = cluster.call("topics/moved")["partitions"][0]["replicas"]
    [spare] = set(brokers.processes()) - {leader, follower}
    targets = cycle([spare, follower])

    def start_replay(cleanup: ExitStack) -> subprocess.Popen[str]:
        for volume in brokers.volumes:
            volume.evict()
        return GoClient(cleanup, brokers.addresses, STORED_TOPIC, f"-only read {LONG_TIMEOUT}").process

    def start_cli(cleanup: ExitStack, command: str) -> subprocess.Popen[str]:
        cli = [
            str(cluster.binary.with_name("altair-cli")),
            "--addr",
            cluster.addresses("grpc"),
            "--timeout",
            "20m",
        ]
        return spawn(cleanup, [*cli, *command.split()])

    operations: dict[str, Callable[[ExitStack], subprocess.Popen[str]]] = {
        "replays": start_replay,
        "scrubs": lambda cleanup: start_cli(cleanup, "cluster scrub"),
        "moves": lambda cleanup: start_cli(
            cleanup, f"partition move moved/0 --to {leader},{next(targets)} --wait"
        ),
    }
    counts: Figures = dict.fromkeys([*operations, "client_errors"], 0)
    deadline = time.monotonic() + secs
    with cleaning_up() as cleanup:
        running = {name: start(cleanup) for name, start in operations.items()}
        while time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_SECS)
            for name, process in running.items():
                if process.poll() is not None:
                    output, _ = process.communicate()
                    if process.returncode:
                        print(f"one of the {name} failed: {output}", file=sys.stderr)
                    counts["client_errors" if process.returncode else name] += 1
                    running[name] = operations[name](cleanup)
    return counts


def read_controller(cluster: Cluster) -> object:
    """Return the leader of the metadata group."""
    return json.loads(cluster.run("cluster", "health", "-o", "json").stdout)["controller_id"]


def read_epochs(cluster: Cluster) -> dict[str, int]:
    """Return the leader epoch of each partition that is not moved."""
    partitions = json.loads(cluster.cli("partition", "list", "-o", "json"))["partitions"]
    return {
        f"{found['topic']}/{found['partition']}": found["leader_epoch"]
        for found in partitions
        if found["topic"] != "moved"
    }


def read_counters(cluster: Cluster) -> Figures:
    """Return the sums of the brokers' metrics."""
    text = ""
    for address in cluster.addresses("http").split(","):
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_SECS) as response:
            text += response.read().decode()
    return {
        key: sum(map(float, re.findall(rf"^{metric}(?:{{.*}})? (\S+)$", text, re.MULTILINE))) / unit
        for key, (metric, unit) in COUNTERS.items()
    }
