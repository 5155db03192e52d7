"""Limits of Kafka share groups. Members and sessions exist only in memory, so a restart ends them."""

from contextlib import ExitStack
from uuid import UUID

from harness.kafka.connection import Connection
from kafka_client import check_errors
from limit_cluster import LimitCluster, Steps, assert_equal, rejected


def join(cluster: LimitCluster, topic: str, group: str, members: range) -> None:
    request = {"GroupId": group, "SubscribedTopicNames": [topic]}
    cluster.kafka.call_all(
        "ShareGroupHeartbeat", (request | {"MemberId": f"member-{member}"} for member in members)
    )


# Limit: Members of Kafka share groups
def share_members(cluster: LimitCluster) -> Steps:
    topic, groups = cluster.create_topic("shared"), [f"share-{number}" for number in range(50)]
    cluster.kafka.configure_groups(groups, "share.session.timeout.ms", "3600000")
    for group in groups:
        join(cluster, topic, group, range(1))
    yield
    for group in groups:
        join(cluster, topic, group, range(1000))
        with rejected("GROUP_MAX_SIZE_REACHED.*1000 members"):
            join(cluster, topic, group, range(1000, 1001))
    assert_equal(len(cluster.rest("GET", f"queues/{groups[0]}")["members"]), 1000)
    with rejected("GROUP_MAX_SIZE_REACHED.*50000"):
        join(cluster, topic, "another", range(1))


# Limit: Members of Kafka share groups
def share_sessions(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("sessions")
    join(cluster, topic, "sessions", range(1))
    topic_id = UUID(cluster.rest("GET", f"topics/{topic}")["topic_id"])
    yield

    def fetch(connection: Connection, member: int, partitions: int, epoch: int = 0) -> None:
        topics = [
            {"TopicId": topic_id, "Partitions": [{"PartitionIndex": index} for index in range(partitions)]}
        ]
        request = {
            "GroupId": "sessions",
            "MemberId": f"member-{member}",
            "ShareSessionEpoch": epoch,
            "Topics": topics,
        }
        # A session also counts the partitions that the broker does not lead, so their errors are ignored.
        check_errors(connection.call("ShareFetch", request, 1) | {"Responses": []})

    with ExitStack() as stack:
        connections = [stack.enter_context(cluster.kafka.connect(3)) for _ in range(101)]
        for member in range(2000):
            if member == 20:
                with rejected(r"SHARE_SESSION_LIMIT_REACHED.*\b20\b"):
                    fetch(connections[0], member, 0)
            fetch(connections[member // 20], member, 500)
        with rejected("SHARE_SESSION_LIMIT_REACHED.*2000 share sessions"):
            fetch(connections[100], 2000, 0)
        with rejected("SHARE_SESSION_LIMIT_REACHED.*1000000 partitions"):
            fetch(connections[99], 1999, 501, epoch=1)


CASES = [share_members, share_sessions]
