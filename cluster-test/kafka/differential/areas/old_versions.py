"""The request versions that Kafka 4 has removed (KIP-896), compared with Kafka 3.9."""

from areas.acls import DENY, PREFIXED, own_acls, read_acl
from harness.kafka.definitions import Message
from harness.kafka.records import TIMESTAMP_MS
from session import Session

LATEST, EARLIEST = -1, -2
FAR_FUTURE_MS = 1 << 50
TOPIC_RESOURCE = 2


def script_minimum_versions(s: Session) -> None:
    advertised = {api["ApiKey"]: api["MinVersion"] for api in s.call("ApiVersions", {}, 0)["ApiKeys"]}
    keys = {api: s.target.definitions[f"{api}Request"].api_key for api in sorted(s.target.versions)}
    above_zero = {
        api: advertised[key] for api, key in keys.items() if s.supports(api) and advertised.get(key)
    }
    s.observe("ApiVersions", {"MinVersions": above_zero})


def script_topics(s: Session) -> None:
    def topic(suffix: str, **fields: object) -> Message:
        return {"Name": s.name(suffix), "NumPartitions": 2, "ReplicationFactor": 1} | fields

    assigned = [{"PartitionIndex": 0, "BrokerIds": [1]}]
    for version in (0, 1):
        topics = [
            topic("plain"),
            topic("defaults", NumPartitions=-1, ReplicationFactor=-1),
            topic("assigned", NumPartitions=-1, ReplicationFactor=-1, Assignments=assigned),
            topic("no-partitions", NumPartitions=0),
            topic("two-replicas", ReplicationFactor=2),
            topic("unknown-setting", Configs=[{"Name": "unknown", "Value": "1"}]),
            topic("invalid name"),
        ]
        s.send("CreateTopics", {"Topics": topics}, version)
        # Version 0 cannot transmit `validateOnly`, so it creates the topic.
        s.send("CreateTopics", {"Topics": [topic("plain"), topic("dry")], "validateOnly": True}, version)
        names = [s.name(suffix) for suffix in ("plain", "defaults", "assigned", "dry", "no-partitions")]
        s.send(
            "Metadata",
            {"Topics": [{"Name": name} for name in names], "AllowAutoTopicCreation": False},
            view=lambda response: [(found["Name"], len(found["Partitions"])) for found in response["Topics"]],
        )
        s.send("DeleteTopics", {"TopicNames": names, "TimeoutMs": 60_000}, 0)


def list_offsets(s: Session, topic: str, timestamp: int, count: int = 1, index: int = 0) -> None:
    partition = {"PartitionIndex": index, "Timestamp": timestamp, "MaxNumOffsets": count}
    request = {"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": [partition]}]}
    s.send("ListOffsets", request, 0, ordered=True)


def script_list_offsets(s: Session) -> None:
    topic, _ = s.create_topic("t")

    def list_boundaries() -> None:
        for timestamp in (LATEST, EARLIEST, FAR_FUTURE_MS):
            for count in (1, 5):
                list_offsets(s, topic, timestamp, count)

    list_boundaries()
    s.produce(topic, 0, [b"a", b"b", b"c"])
    list_boundaries()
    deletion = {"Name": topic, "Partitions": [{"Offset": 1}]}
    s.send("DeleteRecords", {"Topics": [deletion], "TimeoutMs": 60_000})
    list_boundaries()
    list_offsets(s, topic, LATEST, count=0)
    list_offsets(s, topic, -3)
    list_offsets(s, topic, LATEST, index=1)
    list_offsets(s, s.name("missing"), LATEST)


def script_offset_by_time(s: Session) -> None:
    topic, _ = s.create_topic("t")
    s.produce(topic, 0, [b"a", b"b", b"c"])
    list_offsets(s, topic, TIMESTAMP_MS + 1)


def commit(s: Session, topic: str, version: int, partition: Message, **member: object) -> None:
    topics = [{"Name": topic, "Partitions": [partition]}]
    s.send("OffsetCommit", {"GroupId": s.name("g"), "Topics": topics} | member, version)


def fetch_offset(s: Session, topic: str, version: int) -> None:
    request = {"GroupId": s.name("g"), "Topics": [{"Name": topic, "PartitionIndexes": [0]}]}
    s.send("OffsetFetch", request, version)


def script_commits(s: Session) -> None:
    topic, _ = s.create_topic("t")
    commit(s, topic, 1, {"CommittedOffset": 1}, GenerationIdOrMemberEpoch=3, MemberId="unknown")
    partitions: list[Message] = [
        {"CommittedOffset": 2, "CommittedMetadata": None},
        {"CommittedOffset": 3, "CommitTimestamp": FAR_FUTURE_MS, "CommittedMetadata": "note"},
        {"CommittedOffset": 4, "PartitionIndex": 1},
    ]
    for partition in partitions:
        commit(s, topic, 1, partition)
        fetch_offset(s, topic, 1)

    subscription = s.encode_embedded("ConsumerProtocolSubscription", {"Topics": [topic]}, 0)
    group = {"GroupId": s.name("g")}
    protocol = {"ProtocolType": "consumer", "Protocols": [{"Name": "range", "Metadata": subscription}]}
    joined = s.call("JoinGroup", group | protocol | {"SessionTimeoutMs": 60_000}, 0)
    member, generation = joined["MemberId"], joined["GenerationId"]
    s.call("SyncGroup", group | {"MemberId": member, "GenerationId": generation}, 0)
    commit(s, topic, 1, {"CommittedOffset": 5}, MemberId=member, GenerationIdOrMemberEpoch=generation)
    commit(s, topic, 1, {"CommittedOffset": 6}, MemberId=member, GenerationIdOrMemberEpoch=generation + 1)
    commit(s, topic, 1, {"CommittedOffset": 7})
    fetch_offset(s, topic, 1)
    s.call("LeaveGroup", group | {"MemberId": member}, 0)


def script_zookeeper_offsets(s: Session) -> None:
    topic, _ = s.create_topic("t")
    commit(s, topic, 0, {"CommittedOffset": 7})
    for version in (0, 1):
        fetch_offset(s, topic, version)


def script_epoch_ends(s: Session) -> None:
    topic, _ = s.create_topic("t")
    s.produce(topic, 0, [b"a", b"b"])
    current = s.call("Metadata", {"Topics": [{"Name": topic}]})["Topics"][0]["Partitions"][0]["LeaderEpoch"]
    for version in (0, 1):
        for index, epoch in ((0, current), (0, -1), (1, current)):
            topics = [{"Topic": topic, "Partitions": [{"Partition": index, "LeaderEpoch": epoch}]}]
            s.send("OffsetForLeaderEpoch", {"Topics": topics}, version, ignore=["LeaderEpoch"])


def script_acls(s: Session) -> None:
    """Version 0 has no pattern type, so it must neither list nor delete a prefixed ACL."""
    acl = read_acl(s)
    s.send("CreateAcls", {"Creations": [acl | {"ResourcePatternType": PREFIXED}]}, 1)
    creations = [acl, acl | {"ResourceName": "*", "PermissionType": DENY}, acl | {"ResourceName": ""}]
    s.send("CreateAcls", {"Creations": creations}, 0, ordered=True)
    for name in (acl["ResourceName"], None):
        selected = own_acls(s) | {"ResourceNameFilter": name}
        s.send("DescribeAcls", selected, 0)
        s.send("DeleteAcls", {"Filters": [selected]}, 0)
    s.send("DeleteAcls", {"Filters": [own_acls(s)]}, 1)


def script_configs(s: Session) -> None:
    topic, _ = s.create_topic("t", configs={"cleanup.policy": "compact"})
    keys = ["cleanup.policy", "retention.bytes", "unknown"]
    resources = [
        {"ResourceType": TOPIC_RESOURCE, "ResourceName": name, "ConfigurationKeys": keys}
        for name in (topic, s.name("missing"))
    ]
    s.send("DescribeConfigs", {"Resources": resources}, 0)


def script_log_dirs(s: Session) -> None:
    topic, _ = s.create_topic("t")
    request = {"Topics": [{"Topic": topic, "Partitions": [0, 1]}]}
    described = s.send("DescribeLogDirs", request, 0, ignore=["LogDir"])
    for path in (described["Results"][0]["LogDir"], "/unknown"):
        move = {"Path": path, "Topics": [{"Name": topic, "Partitions": [0]}]}
        s.send("AlterReplicaLogDirs", {"Dirs": [move]}, 0, ignore=["Path"])
