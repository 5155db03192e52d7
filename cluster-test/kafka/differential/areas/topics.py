"""Creating, growing and deleting topics, leader elections, reassignments and log directories."""

from uuid import UUID

from harness.kafka.definitions import Message
from session import Session, error_codes, succeeded

TIMEOUT = {"TimeoutMs": 60_000}
UNKNOWN_ID = UUID(int=12345)


def assignments(*partitions: tuple[int, list[int]]) -> list[Message]:
    return [{"PartitionIndex": index, "BrokerIds": brokers} for index, brokers in partitions]


def new_topic(name: str, partitions: int = 1, factor: int = 1, *assigned: tuple[int, list[int]]) -> Message:
    return {
        "Name": name,
        "NumPartitions": partitions,
        "ReplicationFactor": factor,
        "Assignments": assignments(*assigned),
    }


def pick_names(s: Session) -> list[str]:
    return [s.name(s.pick("a", "a", "b", "b", "c", "c", "in valid")) for _ in range(s.pick(0, 1, 1, 1, 2, 3))]


def pick_partitions(s: Session, name_field: str, list_field: str) -> list[Message]:
    return [
        {name_field: name, list_field: s.pick([0], [0, 1], [-1], [9])} for name in sorted(set(pick_names(s)))
    ]


def list_topics(s: Session) -> dict[str, UUID]:
    topics = [topic for topic in s.call("Metadata", {"Topics": None})["Topics"] if s.prefix in topic["Name"]]
    s.observe("topics", sorted((topic["Name"], len(topic["Partitions"])) for topic in topics))
    return {topic["Name"]: topic["TopicId"] for topic in topics}


def create(s: Session, topics: list[Message], *, dry_run: bool = False) -> None:
    request = {"Topics": topics, "validateOnly": dry_run}
    # The area `configs` compares the configs. The ID of a topic that is only validated has no meaning.
    s.send("CreateTopics", request, s.version("CreateTopics"), ignore=["Configs", "TopicId"])


def create_random(s: Session) -> None:
    def pick_topic(name: str) -> Message:
        if s.chance(0.5):
            return new_topic(name, s.pick(1, 2), s.pick(1, -1))
        return s.pick(
            new_topic(name, s.pick(-2, 0, 1), s.pick(-2, 0, 1)),
            new_topic(name, 1, s.pick(2, 32767)),
            new_topic(name, s.pick(-1, -1, 0, 3), s.pick(-1, -1, 2), (1, [1]), (0, [1])),
            new_topic(name, -1, -1, (0, [1]), (s.pick(-1, 0, 1, 2), s.pick([1], [], [1, 1]))),
        )

    create(s, [pick_topic(name) for name in pick_names(s)], dry_run=s.chance(0.2))


def grow(s: Session) -> None:
    def pick_change(name: str) -> Message:
        assigned = [{"BrokerIds": s.pick([1], [1], [], [1, 1])}] if s.chance(0.3) else None
        return {"Name": name, "Count": s.pick(-1, 0, 1, 2, 3, 3), "Assignments": assigned}

    request = {"Topics": [pick_change(name) for name in pick_names(s)], "ValidateOnly": s.chance(0.2)}
    response = s.send("CreatePartitions", request | TIMEOUT, s.version("CreatePartitions"))
    for result in response["Results"]:
        if succeeded(result):
            s.await_leaders(result["Name"])


def delete(s: Session) -> None:
    ids, names = list_topics(s), pick_names(s)
    fields = s.pick(["Name"], ["TopicId"], ["TopicId"], ["Name", "TopicId"], [])
    topics = [{"Name": name, "TopicId": ids.get(name, UNKNOWN_ID)} for name in names]
    topics = [
        {field: topic[field] for field in fields} for topic in (topics if len(fields) == 1 else topics[:1])
    ]
    s.send(
        "DeleteTopics",
        {"Topics": topics, "TopicNames": names} | TIMEOUT,
        s.pick(6, s.version("DeleteTopics")),
    )


def elect(s: Session) -> None:
    request = {"ElectionType": s.pick(0, 1), "TopicPartitions": pick_partitions(s, "Topic", "Partitions")}
    s.send("ElectLeaders", request, s.version("ElectLeaders"))


def reassign(s: Session) -> None:
    topics = pick_partitions(s, "Name", "Partitions")
    for topic in topics:
        topic["Partitions"] = [
            {"PartitionIndex": index, "Replicas": s.pick(None, [1], [], [1, 1], [7], [-1])}
            for index in topic["Partitions"]
        ]
    s.send("AlterPartitionReassignments", {"Topics": topics}, s.version("AlterPartitionReassignments"))
    listing = [{"Name": topic["Name"], "PartitionIndexes": [0, 1]} for topic in topics]
    s.send("ListPartitionReassignments", {"Topics": listing}, until=lambda response: not response["Topics"])


def use_log_dirs(s: Session) -> None:
    request = {"Topics": pick_partitions(s, "Topic", "Partitions")}
    described = s.send(
        "DescribeLogDirs",
        request,
        s.version("DescribeLogDirs"),
        ignore=["LogDir", "TotalBytes", "UsableBytes"],
    )
    move = {
        "Path": s.pick(described["Results"][0]["LogDir"], "/unknown"),
        "Topics": pick_partitions(s, "Name", "Partitions"),
    }
    s.send(
        "AlterReplicaLogDirs", {"Dirs": [move]}, s.version("AlterReplicaLogDirs"), ignore=["Path"], retry=()
    )


def generate(s: Session) -> None:
    s.create_topic("a")
    for _ in range(12):
        s.pick(
            create_random, create_random, create_random, grow, grow, delete, elect, reassign, use_log_dirs
        )(s)
    list_topics(s)


def script_inconsistent_requests(s: Session) -> None:
    twice, existing = s.name("twice"), s.name("existing")
    create(s, [new_topic(twice), new_topic(existing), new_topic(twice)])
    create(s, [new_topic(s.name("conflict"), 3, -1, (0, [1])), new_topic(existing, 0)])
    create(s, [new_topic(name) for name in ("", ".", "..", s.name("x" * 240))])
    list_topics(s)


def script_lenient_requests(s: Session) -> None:
    s.create_topic("colliding.name")
    topics = [
        new_topic(s.name("colliding_name")),
        new_topic(s.name("matching-counts"), 1, 1, (0, [1])),
        new_topic(s.name("unknown-broker"), -1, -1, (0, [7])),
    ]
    create(s, topics, dry_run=True)


def script_new_partition_on_an_unknown_broker(s: Session) -> None:
    change = {"Name": s.create_topic("t")[0], "Count": 2, "Assignments": [{"BrokerIds": [7]}]}
    s.send("CreatePartitions", {"Topics": [change], "ValidateOnly": True} | TIMEOUT)


def script_names_mixed_with_ids(s: Session) -> None:
    name, topic_id = s.create_topic("t")
    request: Message = {"Topics": [{"Name": name}, {"Name": None, "TopicId": UNKNOWN_ID}]}
    s.send("Metadata", request, view=lambda response: {"TopicCount": len(response["Topics"])})
    request = {"Topics": [{"Name": name}, {"TopicId": topic_id}]}
    s.send(
        "DeleteTopics", request | TIMEOUT, view=lambda response: {"Deleted": "NONE" in error_codes(response)}
    )
