"""Asks a cluster what the runner of these tests wants to know.

`coordinator GROUP` prints the id of the broker that looks after the group, `leader TOPIC GROUP` that of one
that leads a partition and does not look after the group. `whole BROKERS` returns when so many brokers are
there and all replicas are in sync.
"""

import argparse
import socket
import struct
import sys
import time

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient


def leader(bootstrap: str, topic: str, group: str) -> int:
    """Id of a broker that leads a partition, if possible not the group's coordinator."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    leaders: set[int] = set()
    deadline = time.monotonic() + 60
    while not leaders and time.monotonic() < deadline:
        partitions = admin.list_topics(topic, 10).topics[topic].partitions
        # After a broker's death there may be none for a moment.
        leaders = {partition.leader for partition in partitions.values() if partition.leader >= 0}
    return min(leaders - {coordinator(bootstrap, group)} or leaders)


def coordinator(bootstrap: str, group: str) -> int:
    """Id of the broker that looks after a group: the client's own call wants more than this to work."""
    name = group.encode()
    # Length, FindCoordinator in version 0, a correlation id, no client id.
    request = struct.pack(">ihhihh", 12 + len(name), 10, 0, 1, -1, len(name)) + name
    for broker in bootstrap.split(","):
        host, port = broker.rsplit(":", 1)
        try:
            with socket.create_connection((host, int(port)), 5) as connection:
                connection.sendall(request)
                answer = connection.makefile("rb").read(14)
        except OSError:
            continue
        _length, _correlation, error, node = struct.unpack(">iihi", answer)
        if error == 0:
            return int(node)
    raise AssertionError(f"no broker knows who coordinates {group}")


def wait_until_whole(bootstrap: str, brokers: int) -> None:
    """Return when nothing is missing, or fail with what is."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    deadline = time.monotonic() + 60
    while True:
        missing = "an answer"
        try:
            cluster = admin.list_topics(timeout=5)
            places = [
                (name, place) for name, topic in cluster.topics.items() for place in topic.partitions.values()
            ]
            behind = [f"{name}/{place.id}" for name, place in places if len(place.isrs) < len(place.replicas)]
            if len(cluster.brokers) == brokers and not behind:
                return
            missing = f"{brokers - len(cluster.brokers)} brokers, replicas of {behind[:5]}"
        except KafkaException:
            pass  # Nobody listens yet.
        if time.monotonic() > deadline:
            raise AssertionError(f"still missing after a minute: {missing}")
        time.sleep(0.1)


def main() -> None:
    """Answer one question."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bootstrap")
    parser.add_argument("question", choices=["leader", "coordinator", "whole"])
    parser.add_argument("about", nargs="+")
    asked = parser.parse_args()
    try:
        if asked.question == "leader":
            print(leader(asked.bootstrap, *asked.about))
        elif asked.question == "coordinator":
            print(coordinator(asked.bootstrap, *asked.about))
        else:
            wait_until_whole(asked.bootstrap, int(asked.about[0]))
    except (AssertionError, KafkaException) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
