"""Limits on the cluster's metadata. Each case also counts the resources that earlier cases have created."""

import base64
import json
import random
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

from harness.cluster import Document
from limit_cluster import MIB, LimitCluster, Steps, assert_equal, rejected
from transaction_limits import OFFSET_BYTES, add_offsets, begin_transaction

# The size that the broker counts for a group without members and offsets.
GROUP_BYTES = 512
SETTINGS = {"limits.consumer_groups": "10000", "limits.consumer_group_bytes": "64MiB"}


# Limit: Idempotency keys of atomic batches
def atomic_batch_keys(cluster: LimitCluster) -> Steps:
    topic, limit = cluster.create_topic("atomic"), cluster.scaled(100_000)

    def write(keys: range) -> set[bool]:
        """Returns whether the batches were duplicates."""
        partitions = [{"topic": topic, "records": [{"value": b"x"}]}]
        requests = ({"idempotency_key": f"key-{key}", "partitions": partitions} for key in keys)
        responses = cluster.grpc.call_all(
            "Transactions.ProduceAtomically", requests, cluster.kafka.locate(None)
        )
        return {response.results[0].duplicate for response in responses}

    write(range(limit))
    yield
    assert_equal(write(range(1, limit, 100)), {True})
    if cluster.scale == 1:
        assert_equal(write(range(limit, limit + 1)), {False})
        assert_equal(write(range(limit - 90_000, limit + 1, 100)), {True})
        assert_equal(write(range(1)), {False})


# Limit: Resources with an owner
def owners(cluster: LimitCluster) -> Steps:
    def claim(names: list[str]) -> None:
        cluster.grpc.call(
            "Provisioning.ClaimResources",
            owner="team",
            resources=[{"kind": "topic", "name": name} for name in names],
        )

    names = [f"owned-{number:030}" for number in range(cluster.scaled(200_000))]
    for start in range(0, len(names), 10_000):
        claim(names[start : start + 10_000])
    yield
    pages = [cluster.grpc.call("Provisioning.ListClaims")]
    while pages[-1].HasField("next"):
        pages.append(cluster.grpc.call("Provisioning.ListClaims", first=pages[-1].next))
    assert_equal([entry.name for page in pages for entry in page.claims if entry.owner == "team"], names)
    claim(names[:1])
    if cluster.scale == 1:
        with rejected("resources with an owner.*200,?000"):
            claim(["another"])


# Limit: Group IDs with group settings
def group_settings(cluster: LimitCluster) -> Steps:
    groups, setting = (
        [f"configured-{number}" for number in range(cluster.scaled(20_000))],
        "consumer.session.timeout.ms",
    )
    cluster.kafka.configure_groups(groups, setting, "77000")
    offsets = [{"topic": cluster.create_topic("group-settings"), "partition": 0, "offset": 0}]
    cluster.rest("POST", f"groups/{groups[0]}/offsets", offsets=offsets)
    cluster.rest("DELETE", f"groups/{groups[0]}")
    yield
    assert_equal(cluster.kafka.describe_groups(groups, setting), ["77000"] * len(groups))
    cluster.kafka.configure_groups(groups[:1], setting, "78000")
    if cluster.scale == 1:
        with rejected("groups with settings.*20,?000"):
            cluster.kafka.configure_groups(["another"], setting, "77000")


# Limit: Queues, including subscriptions
def queues(cluster: LimitCluster) -> Steps:
    settings: Document = {"topics": [cluster.create_topic("queued")], "discard": True}
    route = settings | {"url": f"topic:{cluster.create_topic('routed')}"}
    cluster.create("subscriptions", route | {"name": "route"})
    existing = {queue["name"] for kind in ("queues", "subscriptions") for queue in cluster.list_all(kind)}
    names = [f"queue-{number}" for number in range(cluster.scaled(10_000) - len(existing))]
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda name: cluster.create("queues", settings | {"name": name}), names))
    yield
    assert_equal({queue["name"] for queue in cluster.list_all("queues")} - existing, set(names))
    cluster.rest("POST", "messages", topic="queued", value="job")
    [message] = cluster.rest("POST", f"queues/{names[-1]}/receive", max=1, wait="20s")["messages"]
    assert_equal(message["value"], "job")
    if cluster.scale == 1:
        for kind, body in {"queues": settings, "subscriptions": route}.items():
            with rejected("number of queues.*10,?000"):
                cluster.rest("POST", kind, name="another", **body)


# Limit: Consumer groups
def consumer_groups(cluster: LimitCluster) -> Steps:
    topic, kafka = cluster.create_topic("consumed", 2), cluster.kafka

    def join(members: range) -> None:
        request = {
            "GroupId": "large",
            "RebalanceTimeoutMs": 1_800_000,
            "SubscribedTopicNames": [topic],
            "TopicPartitions": [],
        }
        kafka.call_all(
            "ConsumerGroupHeartbeat",
            (request | {"MemberId": str(UUID(int=member + 1))} for member in members),
        )

    def commit(groups: list[str], size: int) -> None:
        topics = [
            {
                "Name": topic,
                "Partitions": [
                    {"PartitionIndex": index, "CommittedMetadata": "m" * size} for index in (0, 1)
                ],
            }
        ]
        kafka.call_all("OffsetCommit", ({"GroupId": group, "Topics": topics} for group in groups))

    members, groups = (
        cluster.scaled(5000),
        [f"group-{number}" for number in range(cluster.scaled(10_000) - 1)],
    )
    join(range(members))
    # The members take most of the rest of the 64 MiB.
    size = ((64 * MIB - 830_000) // 10_000 - GROUP_BYTES) // 2 - OFFSET_BYTES
    commit(groups, size)
    yield
    assert_equal(cluster.rest("GET", "groups/large")["member_count"], members)
    for response in kafka.call_all("OffsetFetch", ({"GroupId": group, "Topics": None} for group in groups)):
        assert_equal(
            [len(offset["Metadata"]) for offset in response["Topics"][0]["Partitions"]], [size, size]
        )
    if cluster.scale == 1:
        with rejected("GROUP_MAX_SIZE_REACHED.*5,?000"):
            join(range(members, members + 1))
        with rejected("groups per cluster"):
            cluster.rest(
                "POST", "groups/another/offsets", offsets=[{"topic": topic, "partition": 0, "offset": 0}]
            )
        with rejected("GROUP_MAX_SIZE_REACHED"):
            add_offsets(cluster, begin_transaction(cluster, topic, []), topic, ["another"])
        with rejected("GROUP_MAX_SIZE_REACHED"):
            kafka.call(
                "JoinGroup",
                GroupId="another",
                SessionTimeoutMs=30_000,
                RebalanceTimeoutMs=30_000,
                ProtocolType="consumer",
                Protocols=[{"Name": "range"}],
            )
        cluster.rest("DELETE", f"groups/{groups.pop()}")
        # Each of these offsets fits by itself.
        for committing, metadata in [(["first", "second"], ""), (groups[:100], "m" * 4096)]:
            add_offsets(
                cluster, producer := begin_transaction(cluster, topic, []), topic, committing, metadata
            )
            with rejected("GROUP_MAX_SIZE_REACHED"):
                kafka.call("EndTxn", **producer, Committed=True)
        add_offsets(
            cluster,
            producer := begin_transaction(cluster, topic, []),
            topic,
            ["first", groups[-1]],
            "m" * size,
        )
        kafka.call("EndTxn", **producer, Committed=True)
        with rejected("GROUP_MAX_SIZE_REACHED"):
            commit(groups[:50], 4096)
        commit(groups[-1:], size)


# Limit: Schemas
# Limit: All schemas and subjects, compressed
def registry_size(cluster: LimitCluster) -> Steps:
    texts, generator = dict[int, str](), random.Random(1)

    def register(size: int) -> None:
        text = json.dumps({"description": base64.b64encode(generator.randbytes(size)).decode()})
        texts[
            cluster.rest("POST", f"/subjects/filler-{len(texts)}/versions", schemaType="JSON", schema=text)[
                "id"
            ]
        ] = text

    def free_bytes() -> int:
        return cluster.scaled(32 * MIB) - int(cluster.metric("altair_schema_bytes")[0])

    while (free := free_bytes()) > 1000:
        register(min(free // 2, 700_000))
    yield
    assert_equal(free_bytes(), free)
    for schema_id, text in texts.items():
        assert_equal(json.loads(cluster.rest("GET", f"/schemas/ids/{schema_id}")["schema"]), json.loads(text))
    if cluster.scale == 1:
        with rejected("at most 32 MiB"):
            register(free)


CASES = [atomic_batch_keys, owners, group_settings, registry_size, consumer_groups, queues]
