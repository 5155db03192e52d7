"""The requests of a kafka_exporter scrape with its default options, and the lag that follows from them."""

from areas._group_admin import alter_settings
from areas.offsets import OffsetGroup
from harness.kafka.definitions import Message
from session import Session, succeeded


def end_offset(s: Session, topic: str, partition: int) -> int:
    query = {"Name": topic, "Partitions": [{"PartitionIndex": partition, "Timestamp": -1}]}
    response = s.call("ListOffsets", {"ReplicaId": -1, "Topics": [query]}, 4, until=succeeded)
    return int(response["Topics"][0]["Partitions"][0]["Offset"])


def scrape(s: Session, situation: str) -> None:
    """Asks every group for every partition. A topic has lag series if one of its partitions has an offset."""
    topics = [
        {"Name": topic["Name"], "PartitionIndexes": list(range(len(topic["Partitions"])))}
        for topic in s.call("Metadata", {"Topics": None}, 7)["Topics"]
        if topic["Name"].startswith(s.prefix)
    ]
    listed = [group["GroupId"] for group in s.call("ListGroups", {}, 0)["Groups"]]
    own = sorted(name for name in listed if name.startswith(s.prefix))
    series = {}
    for group in s.call("DescribeGroups", {"Groups": own}, 0)["Groups"]:
        name = group["GroupId"]
        series[f"members {name}"] = len(group["Members"])
        for topic in s.call("OffsetFetch", {"GroupId": name, "Topics": topics}, 4, until=succeeded)["Topics"]:
            offsets = {entry["PartitionIndex"]: entry["CommittedOffset"] for entry in topic["Partitions"]}
            if set(offsets.values()) != {-1}:
                for index, offset in offsets.items():
                    lag = -1 if offset == -1 else end_offset(s, topic["Name"], index) - offset
                    series[f"lag {name} {topic['Name']}/{index}"] = lag
    s.observe(
        f"OffsetFetch of a scrape {situation}",
        {key.replace(s.prefix, ""): series[key] for key in sorted(series)},
    )


def join_with_regex(s: Session, group: OffsetGroup) -> None:
    alter_settings(s, group.id, {"consumer.session.timeout.ms": "60000"})
    request: Message = {"GroupId": group.id, "MemberId": "m", "RebalanceTimeoutMs": 60_000}
    request |= {"SubscribedTopicRegex": s.name("a.*"), "TopicPartitions": []}
    s.call("ConsumerGroupHeartbeat", request, until=succeeded)
    group.kind, group.member = "consumer", "m"


def start_group(s: Session, kind: str) -> OffsetGroup:
    group = OffsetGroup(s)
    for topic in "a", "b":
        s.produce(s.name(topic), 0, [b"record"] * 5)
    group.commit([group.topic("a", {0: 2})])
    if kind == "regex":
        join_with_regex(s, group)
    else:
        group.join(kind)
    return group


def scrape_with_unrelated_topic(s: Session, kind: str) -> None:
    group = start_group(s, kind)
    s.produce(s.create_topic("unrelated")[0], 0, [b"record"] * 7)
    scrape(s, "with a member")
    group.leave()
    scrape(s, "without members")


def script_classic_group(s: Session) -> None:
    scrape_with_unrelated_topic(s, "classic")


def script_consumer_group(s: Session) -> None:
    scrape_with_unrelated_topic(s, "consumer")


def script_regex_subscription(s: Session) -> None:
    scrape_with_unrelated_topic(s, "regex")


def script_connect_workers(s: Session) -> None:
    scrape_with_unrelated_topic(s, "connect")


def script_added_partitions(s: Session) -> None:
    start_group(s, "classic")
    for topic in s.name("a"), s.name("b"):
        change = {"Name": topic, "Count": 3, "Assignments": None}
        s.call("CreatePartitions", {"Topics": [change], "TimeoutMs": 60_000})
        s.await_leaders(topic)
        s.produce(topic, 2, [b"record"] * 4)
    scrape(s, "before the first commit in a new partition")
