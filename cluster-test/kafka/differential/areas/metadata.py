"""Metadata, DescribeTopicPartitions, DescribeCluster, DescribeQuorum and ApiVersions."""

from uuid import UUID

from harness.kafka.definitions import Message
from session import Session, succeeded

# These depend on a broker's history and configuration.
BROKER_SPECIFIC = ("LeaderEpoch", "Rack")
QUORUM_SPECIFIC = ("LeaderEpoch", "HighWatermark", "LogEndOffset", "ReplicaDirectoryId", "Listeners")
METADATA_TOPIC = "__cluster_metadata"


def pick_names(s: Session) -> list[str]:
    return [s.name(s.pick("a", "a", "c", "c", "b", "d", "b b")) for _ in range(s.pick(1, 2, 4))]


def request_metadata(s: Session, ids: list[UUID]) -> None:
    def own_topics(response: Message) -> Message:
        topics = [topic for topic in response["Topics"] if s.prefix in (topic["Name"] or s.prefix)]
        return {**response, "Topics": topics}

    version = s.version("Metadata")
    # Versions before 4 always create missing topics.
    names = pick_names(s) if version >= 4 else [s.name("a"), s.name(s.pick("a", "c", "b b"))]
    topics: list[Message] | None = [{"Name": name} for name in names]
    if version >= 12 and s.chance(0.7):
        topics = [{"Name": s.pick(None, ""), "TopicId": s.pick(*ids, UUID(int=7))} for _ in names]
    elif s.chance(0.1):
        topics = None if version > 0 and s.chance(0.5) else []
    request = {"Topics": topics, "AllowAutoTopicCreation": False}
    s.send("Metadata", request, version, view=own_topics, ignore=BROKER_SPECIFIC, retry=())


def describe_pages(s: Session, names: list[str], limit: int, cursor: Message | None = None) -> None:
    request = {"Topics": [{"Name": name} for name in names], "ResponsePartitionLimit": limit}
    while True:
        page = {**request, "Cursor": cursor}
        cursor = s.send("DescribeTopicPartitions", page, ignore=BROKER_SPECIFIC, ordered=True)["NextCursor"]
        if cursor is None:
            return


def describe_quorum(s: Session, partitions: dict[str, list[int]], version: int) -> None:
    topics = [
        {"TopicName": name, "Partitions": [{"PartitionIndex": index} for index in indexes]}
        for name, indexes in partitions.items()
    ]
    s.send("DescribeQuorum", {"Topics": topics}, version, ignore=QUORUM_SPECIFIC)


def request_api_versions(s: Session, request: Message, version: int) -> None:
    def client_features(response: Message) -> Message:
        names = ("group.version", "transaction.version")
        features = [feature for feature in response.get("FinalizedFeatures", []) if feature["Name"] in names]
        return {"ErrorCode": response["ErrorCode"], "FinalizedFeatures": features}

    software = {"ClientSoftwareName": "differential", "ClientSoftwareVersion": "1"}
    s.send("ApiVersions", software | request, version, view=client_features)


def generate(s: Session) -> None:
    ids = [s.create_topic("a", s.pick(1, 2))[1], s.create_topic("c", s.pick(1, 2))[1]]
    for _ in range(8):
        request_metadata(s, ids)
    request = {"EndpointType": s.pick(1, 1, 2, 0, 3), "IncludeFencedBrokers": s.chance(0.5)}
    s.send("DescribeCluster", request, s.version("DescribeCluster"), ignore=BROKER_SPECIFIC)
    request_api_versions(s, {}, s.version("ApiVersions"))
    for _ in range(5):
        names = pick_names(s)
        cursor = {"TopicName": s.pick(*names, s.name("c")), "PartitionIndex": s.pick(0, 0, 1, 2, 9, -1)}
        describe_pages(s, names, s.pick(-1, 0, 1, 2, 3, 2000), s.pick(None, cursor))
    names = s.pick([METADATA_TOPIC], [METADATA_TOPIC], [s.name("a")], [METADATA_TOPIC, s.name("a")], [])
    describe_quorum(
        s, {name: s.pick([0], [0], [1], [0, 1], []) for name in names}, s.version("DescribeQuorum")
    )


def script_quorum(s: Session) -> None:
    for version in range(3):
        describe_quorum(s, {METADATA_TOPIC: [0]}, version)


def script_expected_broker(s: Session) -> None:
    cluster = s.call("DescribeCluster", {})
    for cluster_id in (None, cluster["ClusterId"], "another"):
        for node_id in (-1, cluster["ControllerId"], 77):
            request_api_versions(s, {"ClusterId": cluster_id, "NodeId": node_id}, 5)


def script_automatic_creation(s: Session) -> None:
    request = {"Topics": [{"Name": s.name(suffix)} for suffix in "ab"]}
    s.send("Metadata", request, until=succeeded, ignore=BROKER_SPECIFIC)


def script_features(s: Session) -> None:
    request = {"ClientSoftwareName": "differential", "ClientSoftwareVersion": "1"}
    s.send(
        "ApiVersions",
        request,
        view=lambda response: {
            item["Name"]: item["MaxVersionLevel"] for item in response["FinalizedFeatures"]
        },
    )


def script_invalid_software_name(s: Session) -> None:
    request_api_versions(s, {"ClientSoftwareName": "a b"}, 3)
