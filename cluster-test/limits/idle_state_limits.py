"""Finished transactions and consumer groups, at the default limits or at those of the suite's settings."""

import json
import os
from pathlib import Path

from harness.kafka.definitions import Message
from harness.wait import eventually, require
from limit_cluster import LimitCluster, Steps, assert_equal, rejected
from transaction_limits import OFFSET_BYTES, add_partition, init_producers

SMALL_SETTINGS = {"limits.consumer_groups": "200", "limits.transactional_ids": "200"}
# The brokers write a metadata snapshot after at most this many entries, so the measurement includes one.
MEASURED_COMMITS = 50_000


def configured_limit(cluster: LimitCluster, setting: str, default: int) -> int:
    return int(cluster.settings.get(setting, default))


def wait_for_warning(cluster: LimitCluster, setting: str) -> None:
    eventually(
        lambda: require(setting in json.dumps(cluster.call("explain/cluster")), f"no finding names {setting}")
    )


def commit_request(group: str, topic: str, offset: int) -> Message:
    partitions = [{"PartitionIndex": 0, "CommittedOffset": offset}]
    return {"GroupId": group, "Topics": [{"Name": topic, "Partitions": partitions}]}


def commit_cost(cluster: LimitCluster) -> Steps:
    """Prints the CPU time of an offset commit before and after the other cases have filled the cluster."""
    topic = cluster.create_topic("measured")

    def cpu_seconds() -> float:
        stats = [
            Path(f"/proc/{process.pid}/stat").read_text().split() for process in cluster.processes.values()
        ]
        return sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def measure_microseconds() -> float:
        started = cpu_seconds()
        with cluster.kafka.connect(cluster.kafka.locate(None)) as connection:
            for offset in range(MEASURED_COMMITS):
                connection.write("OffsetCommit", commit_request("measured", topic, offset), 8)
                assert_equal(
                    connection.read("OffsetCommit", 8)["Topics"][0]["Partitions"][0]["ErrorCode"], "NONE"
                )
        return (cpu_seconds() - started) * 1e6 / MEASURED_COMMITS

    empty = measure_microseconds()
    yield
    full = measure_microseconds()
    print(f"  CPU time per commit: {full:.0f} µs, {full / empty:.2f} times that of the empty cluster")


# Limit: Transactional IDs
def transactional_ids(cluster: LimitCluster) -> Steps:
    topic = cluster.create_topic("transactional-ids")
    limit = configured_limit(cluster, "limits.transactional_ids", 1_000_000)
    names = [f"id-{number:033}" for number in range(limit + limit // 16 + 1)]
    [stopped], [oldest] = init_producers(cluster, names[:1]), init_producers(cluster, names[1:2])
    add_partition(cluster, [stopped], topic)
    cluster.kafka.call("EndTxn", **stopped, Committed=True)
    newest = init_producers(cluster, names[2:limit])[-1]
    yield

    def require_full_table() -> None:
        ratios = cluster.metric('altair_limit_used_ratio{limit="transactional_ids"}')
        require(ratios == [1], f"the used share of the limit is {ratios}")

    def require_eviction() -> None:
        listed = cluster.grpc.call("Transactions.ListTransactions", id=oldest["TransactionalId"])
        require(not listed.transactions, "the oldest ID has not been evicted")

    eventually(require_full_table)
    wait_for_warning(cluster, "limits.transactional_ids")
    init_producers(cluster, names[limit:])
    eventually(require_eviction)
    eventually(require_full_table)
    with rejected("INVALID_PRODUCER_ID_MAPPING"):
        add_partition(cluster, [oldest], topic)
    # Flink repeats its last commit when it restores a checkpoint.
    cluster.kafka.call("EndTxn", **stopped, Committed=True)
    add_partition(cluster, [newest], topic)
    [ongoing] = cluster.kafka.call("ListTransactions", StateFilters=["Ongoing"])["TransactionStates"]
    assert_equal(ongoing["TransactionalId"], newest["TransactionalId"])


# Limit: Consumer groups
def finished_groups(cluster: LimitCluster) -> Steps:
    topic, kafka = cluster.create_topic("finished-groups"), cluster.kafka
    limit = configured_limit(cluster, "limits.consumer_groups", 250_000)
    groups = [f"pod-{number:036}" for number in range(limit - len(cluster.list_all("groups")))]
    cluster.rest("POST", "messages", topic=topic, value="unread")
    kafka.call_all("OffsetCommit", (commit_request(group, topic, 0) for group in groups))
    topics = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Offset": 1}]}]
    kafka.call("DeleteRecords", topic, Topics=topics, TimeoutMs=30_000)
    yield
    assert_equal(len(cluster.list_all("groups")), limit)
    assert_equal(len(cluster.grpc.call("Groups.ListGroups").groups), limit)
    wait_for_warning(cluster, "limits.consumer_groups")
    offsets = [{"topic": topic, "partition": 0, "offset": 1}]
    cluster.rest("POST", f"groups/{groups[0]}/offsets", offsets=offsets)
    assert_equal(cluster.rest("GET", f"groups/{groups[0]}")["lost_records"], 1)
    member = {
        "MemberId": "member",
        "RebalanceTimeoutMs": 30_000,
        "SubscribedTopicNames": [topic],
        "TopicPartitions": [],
    }
    kafka.call("ConsumerGroupHeartbeat", None, GroupId=groups[-1], **member)
    eventually(
        lambda: require(
            cluster.rest("GET", f"groups/{groups[-1]}")["member_count"], "the group has no member"
        )
    )
    assert_equal(cluster.rest("GET", "groups?recent=true&limit=1")["groups"][0]["group_id"], groups[-1])
    with rejected("GROUP_MAX_SIZE_REACHED"):
        kafka.call("OffsetCommit", **commit_request("another", topic, 0))
    cluster.rest("DELETE", f"groups/{groups[0]}")
    kafka.call("OffsetCommit", **commit_request("another", topic, 0))


# Limit: Committed offsets in one backup or mirror
def copied_offsets(cluster: LimitCluster) -> Steps:
    topic, other = cluster.create_topic("copied", 8), cluster.create_topic("not-consumed")
    # The offsets of 4,096 such groups take 128 MiB.
    partitions = [
        {"PartitionIndex": index, "CommittedMetadata": "m" * (4096 - OFFSET_BYTES)} for index in range(8)
    ]
    topics = [{"Name": topic, "Partitions": partitions}]
    cluster.kafka.call_all(
        "OffsetCommit", ({"GroupId": f"copied-{number}", "Topics": topics} for number in range(4096))
    )
    yield
    assert_equal(len(cluster.grpc.call("Backup.SnapshotTransactions", topics=[topic]).groups), 4096)
    cluster.kafka.call("OffsetCommit", **commit_request("one-more", topic, 0))
    with rejected("can copy 128 MiB"):
        cluster.grpc.call("Backup.SnapshotTransactions", topics=[topic])
    cluster.grpc.call("Backup.SnapshotTransactions", topics=[other])
