"""Cluster queries for the test runner.

`coordinator GROUP` prints the ID of the group coordinator. `leader TOPIC GROUP` prints the ID of a broker
that leads a partition of the topic, preferably not the group coordinator. `wait-healthy BROKERS` waits until
that many brokers are up and all replicas are in sync.
"""

import argparse
import itertools
import socket
import struct
import sys

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from harness.wait import eventually, require


def find_leader(bootstrap: str, topic: str, group: str) -> int:
    """Return the ID of a broker that leads a partition, preferably not the group coordinator."""
    admin = AdminClient({"bootstrap.servers": bootstrap})

    def attempt() -> set[int]:
        partitions = admin.list_topics(topic, 10).topics[topic].partitions
        # After a broker is killed, the partitions may briefly have no leader.
        leaders = {partition.leader for partition in partitions.values() if partition.leader >= 0}
        require(leaders, f"{topic} has no leader")
        return leaders

    leaders = eventually(attempt, timeout_secs=60, backoff_secs=0)
    return min(leaders - {find_coordinator(bootstrap, group)} or leaders)


def find_coordinator(bootstrap: str, group: str) -> int:
    """Return the ID of the group coordinator.

    This sends a raw FindCoordinator request, because the client's own API depends on other requests too.
    """
    name = group.encode()
    # Request length, API key 10 (FindCoordinator), version 0, correlation ID, null client ID, key length.
    request = struct.pack(">ihhihh", 12 + len(name), 10, 0, 1, -1, len(name)) + name
    brokers = itertools.cycle(bootstrap.split(","))

    def attempt() -> int:
        host, port = next(brokers).rsplit(":", 1)
        with socket.create_connection((host, int(port)), 5) as connection:
            connection.sendall(request)
            response = connection.makefile("rb").read(14)
        _length, _correlation, error, node = struct.unpack(">iihi", response)
        # There is no coordinator during an election, which a recently restarted broker can cause.
        require(error == 0, f"no broker returned a coordinator for {group}")
        return int(node)

    return eventually(attempt, timeout_secs=60, backoff_secs=0.1, retry_on=(OSError, struct.error))


def wait_until_healthy(bootstrap: str, brokers: int) -> None:
    """Wait until all brokers are up and all replicas are in sync, or fail with what is missing."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})

    def check() -> None:
        cluster = admin.list_topics(timeout=5)
        partitions = [
            (name, info) for name, topic in cluster.topics.items() for info in topic.partitions.values()
        ]
        lagging = [
            f"{name}/{info.id}"
            for name, info in partitions
            if info.leader < 0 or len(info.isrs) < len(info.replicas)
        ]
        missing = brokers - len(cluster.brokers)
        require(not missing and not lagging, f"still missing: {missing} brokers, replicas of {lagging[:5]}")

    eventually(check, timeout_secs=60, backoff_secs=0.1, retry_on=(KafkaException,))


def main() -> None:
    """Run one query."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bootstrap")
    parser.add_argument("command", choices=["leader", "coordinator", "wait-healthy"])
    parser.add_argument("arguments", nargs="+")
    options = parser.parse_args()
    try:
        if options.command == "leader":
            print(find_leader(options.bootstrap, *options.arguments))
        elif options.command == "coordinator":
            print(find_coordinator(options.bootstrap, *options.arguments))
        else:
            wait_until_healthy(options.bootstrap, int(options.arguments[0]))
    except (AssertionError, KafkaException) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
