"""Share groups: members, share sessions, acknowledgements and start offsets."""

from uuid import UUID

from areas._group_admin import alter_settings, delete_group, list_groups
from harness.kafka.definitions import Message
from session import Session

ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
RECORD_LIMIT_MODE = 1
# Kafka also increases them when it has initialized a partition, which is asynchronous.
EPOCHS = ("MemberEpoch", "GroupEpoch", "AssignmentEpoch")
Acknowledgement = tuple[int, int, list[int]]


class ShareGroup:
    """A group that reads one partition. Only member `a` has a share session."""

    def __init__(
        self, s: Session, batches: list[list[bytes]], settings: dict[str, str] | None = None
    ) -> None:
        self.s, self.id = s, s.name("g")
        self.topic, self.topic_id = s.create_topic("t")
        self.epochs: dict[str, int] = {}
        self.session_epoch = 0
        self.held: list[int] = []
        for batch in batches:
            s.produce(self.topic, 0, batch)
        timeouts = {"share.record.lock.duration.ms": "60000", "share.session.timeout.ms": "60000"}
        alter_settings(s, self.id, timeouts | (settings or {}))
        self.alter_offset(0)
        s.cleanup.callback(self.leave_all)

    def heartbeat(self, member: str, epoch: int, topics: list[str] | None = None) -> None:
        request = {
            "GroupId": self.id,
            "MemberId": member,
            "MemberEpoch": epoch,
            "SubscribedTopicNames": topics,
        }
        # Unless the request lists its topics, a broker can omit an unchanged assignment.
        response = self.s.send(
            "ShareGroupHeartbeat", request, ignore=EPOCHS if topics else (*EPOCHS, "Assignment")
        )
        if response["ErrorCode"] == "NONE":
            self.epochs[member] = response["MemberEpoch"]
            if epoch == -1:
                del self.epochs[member]

    def leave_all(self) -> None:
        for member in list(self.epochs):
            self.heartbeat(member, -1)

    def describe(self) -> Message:
        described: Message = self.s.send("ShareGroupDescribe", {"GroupIds": [self.id]}, ignore=EPOCHS)[
            "Groups"
        ][0]
        return described

    def alter_offset(self, offset: int, partition: int = 0, topic: str = "t") -> None:
        topics = [
            {
                "TopicName": self.s.name(topic),
                "Partitions": [{"PartitionIndex": partition, "StartOffset": offset}],
            }
        ]
        self.s.send("AlterShareGroupOffsets", {"GroupId": self.id, "Topics": topics})

    def describe_offsets(self, topic: str | None = "t", ignore: tuple[str, ...] = ()) -> None:
        topics = [{"TopicName": self.s.name(topic), "Partitions": [0]}] if topic else None
        request = {"Groups": [{"GroupId": self.id, "Topics": topics}]}
        self.s.send(
            "DescribeShareGroupOffsets", request, self.s.version("DescribeShareGroupOffsets"), ignore=ignore
        )

    def delete_offsets(self, topic: str = "t") -> None:
        self.s.send(
            "DeleteShareGroupOffsets", {"GroupId": self.id, "Topics": [{"TopicName": self.s.name(topic)}]}
        )

    def session_request(self, acknowledgements: list[Acknowledgement], epoch: int | None = None) -> Message:
        """Builds a request with the given session epoch, or else with the next one."""
        if epoch is None:
            epoch, self.session_epoch = self.session_epoch, self.session_epoch + 1
        batches = [
            {"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": types}
            for first, last, types in acknowledgements
        ]
        topics = [
            {
                "TopicId": self.topic_id,
                "Partitions": [{"PartitionIndex": 0, "AcknowledgementBatches": batches}],
            }
        ]
        return {"GroupId": self.id, "MemberId": "a", "ShareSessionEpoch": epoch, "Topics": topics}

    def acknowledge(
        self, acknowledgements: list[Acknowledgement], api: str = "ShareAcknowledge", epoch: int | None = None
    ) -> None:
        renews = any(RENEW in types for _, _, types in acknowledgements)
        request = self.session_request(acknowledgements, epoch) | {"IsRenewAck": renews}
        if api == "ShareFetch":
            request |= {"MaxBytes": 0, "MaxRecords": 0}
        version = self.s.version(api, 2 if renews else 1)
        # `CurrentLeader` has a meaning only next to a leadership error.
        self.s.send(
            api, request, version, ignore=["CurrentLeader", *(["ShareSessionEpoch"] if epoch is None else [])]
        )

    def fetch(self, max_records: int, max_bytes: int = 1 << 20, wait_ms: int = 500) -> list[tuple[int, int]]:
        """Returns the acquired offsets with their delivery counts."""
        limits = {"MaxRecords": max_records, "BatchSize": max_records, "MaxBytes": max_bytes, "MinBytes": 1}
        request = (
            self.session_request([]) | limits | {"MaxWaitMs": wait_ms, "ShareAcquireMode": RECORD_LIMIT_MODE}
        )
        topics = self.s.call("ShareFetch", request, retry=())["Responses"]
        runs = [run for topic in topics for run in topic["Partitions"][0]["AcquiredRecords"]]
        return [
            (offset, run["DeliveryCount"])
            for run in runs
            for offset in range(run["FirstOffset"], run["LastOffset"] + 1)
        ]

    def acquire(self, count: int, max_records: int = 0, max_bytes: int = 1 << 20) -> None:
        """Fetches until at least `count` records are acquired."""
        acquired: list[tuple[int, int]] = []

        def poll() -> bool:
            acquired.extend(self.fetch(max_records or count - len(acquired), max_bytes))
            return len(acquired) >= count

        self.s.wait_until(poll)
        self.s.observe("acquired offsets and delivery counts", sorted(acquired), ordered=True)
        self.held = sorted(self.held + [offset for offset, _ in acquired])


def change_members_or_offsets(s: Session, group: ShareGroup) -> None:
    member, topic = s.pick("a", "b"), s.pick("t", "t", "t", "missing")
    action = s.pick(
        "heartbeat", "heartbeat", "invalid", "leave", "describe", "alter", "delete offsets", "delete"
    )
    if action == "heartbeat":
        epoch = s.pick(0, group.epochs.get(member, 0))
        group.heartbeat(member, epoch, s.pick([group.topic], [group.topic, s.name("missing")], None))
    elif action == "invalid":
        future = group.epochs.get(member, 0) + 100
        group.heartbeat(*s.pick((member, -2), ("", 0), ("", -1), (member, future)))
    elif action == "leave":
        group.leave_all()
    elif action == "describe":
        group.describe()
        list_groups(s)
    elif action == "alter":
        group.alter_offset(s.pick(0, 3, 5), s.pick(0, 0, 1), topic)
        group.describe_offsets(s.pick(topic, None))
    else:
        if action == "delete":
            delete_group(s, group.id)
        else:
            group.delete_offsets(topic)
        group.describe()
        group.describe_offsets(None)
        group.alter_offset(1)


def consume(s: Session, group: ShareGroup, acknowledged: set[int]) -> None:
    action, api = (
        s.pick("acquire", "valid", "valid", "invalid", "epoch"),
        s.pick("ShareAcknowledge", "ShareFetch"),
    )
    if action == "acquire" or not group.held:
        group.acquire(s.pick(1, 2, 3))
        return
    first = s.pick(*group.held)
    if action == "valid":
        offsets = [first, first + 1] if first + 1 in group.held and s.chance(0.5) else [first]
        types = [
            s.pick(ACCEPT, REJECT, RENEW, ACCEPT if offset in acknowledged else RELEASE) for offset in offsets
        ]
        group.acknowledge([(first, offsets[-1], types)], api)
        for offset, kind in zip(offsets, types, strict=True):
            if kind != RENEW:
                group.held.remove(offset)
                acknowledged.add(offset)
    elif action == "invalid":
        invalid: list[list[Acknowledgement]] = [
            [(first + 1, first, [ACCEPT])],
            [(first, first, [])],
            [(first, first, [s.pick(-1, 5)])],
            [(first, first + 2, [ACCEPT, ACCEPT])],
            [(first + 1, first + 1, [ACCEPT]), (first, first, [ACCEPT])],
        ]
        group.acknowledge(s.pick(*invalid), api)
    else:
        group.acknowledge([(first, first, [ACCEPT])], api, s.pick(0, -2, 1_000_000))


def generate(s: Session) -> None:
    group, acknowledged = ShareGroup(s, [[b"v"] * 4, [b"w"] * 40]), set[int]()
    for _ in range(8):
        change_members_or_offsets(s, group)
    group.heartbeat("a", 0, [group.topic])
    for _ in range(10):
        consume(s, group, acknowledged)
    # Kafka reports a start offset only once it has stored it, with a later acknowledgement. The lag is exact.
    group.describe_offsets(ignore=("StartOffset",))
    for epoch in -1, -1, 1:
        group.acknowledge([], epoch=epoch)


def script_record_lock_limit(s: Session) -> None:
    group = ShareGroup(s, [[b"v"] * 50] * 3, {"share.partition.max.record.locks": "100"})
    group.heartbeat("a", 0, [group.topic])
    group.acquire(100, max_records=500)
    s.observe("acquired at the limit", group.fetch(500, wait_ms=50))
    group.acknowledge([(0, 49, [ACCEPT])])
    group.acquire(50, max_records=500)


def script_fetch_size_limit(s: Session) -> None:
    group = ShareGroup(s, [[b"x" * 1000]] * 3, {"share.renew.acknowledge.enable": "false"})
    group.heartbeat("a", 0, [group.topic])
    for max_bytes in 1500, 10:
        group.acquire(1, max_records=500, max_bytes=max_bytes)
    group.acknowledge([(0, 0, [RENEW])])


def script_invalid_topic_name(s: Session) -> None:
    group = ShareGroup(s, [[b"v"]])
    group.heartbeat("a", 0, [group.topic, "no such topic"])
    group.acquire(1)


def script_group_epoch(s: Session) -> None:
    group = ShareGroup(s, [], {"share.heartbeat.interval.ms": "7000"})
    previous = group.describe()["GroupEpoch"]
    for member, leaves in ("a", False), ("b", False), ("a", False), ("b", True), ("a", False):
        group.heartbeat(member, -1 if leaves else group.epochs.get(member, 0), [group.topic])
        epoch = group.describe()["GroupEpoch"]
        s.observe("epoch", {"Increase": epoch - previous, "IsMemberEpoch": epoch == group.epochs.get(member)})
        previous = epoch


def script_other_group_types(s: Session) -> None:
    group = ShareGroup(s, [])
    topics = [{"Name": group.topic, "Partitions": [{"PartitionIndex": 0}]}]
    s.send("OffsetDelete", {"GroupId": group.id, "Topics": topics})
    for name, generation in ("g", -1), ("g", 1), ("classic", -1):
        s.send(
            "OffsetCommit",
            {"GroupId": s.name(name), "GenerationIdOrMemberEpoch": generation, "Topics": topics},
            8,
        )
    for name in "missing", "classic":
        group.id = s.name(name)
        group.alter_offset(0, topic="missing")
        group.describe()
        group.describe_offsets()
        group.delete_offsets()
    for name in s.name("classic"), "":
        group.id = name
        group.heartbeat("a", 0, [group.topic])


def script_unknown_member(s: Session) -> None:
    group = ShareGroup(s, [])
    group.heartbeat("a", 3, [group.topic])
    group.heartbeat("a", -1)


def script_records_that_are_not_held(s: Session) -> None:
    group = ShareGroup(s, [[b"v"]] * 4)
    group.heartbeat("a", 0, [group.topic])
    group.acquire(2)
    for offset in 1, 1, 3, 0, 0:
        group.acknowledge([(offset, offset, [ACCEPT])])


def script_start_offset_out_of_range(s: Session) -> None:
    group = ShareGroup(s, [[b"v"]])
    group.alter_offset(9)
    group.describe_offsets()
    group.alter_offset(-1)


def script_heartbeat_to_a_missing_group(s: Session) -> None:
    group = ShareGroup(s, [])
    group.id = s.name("missing")
    for epoch, topics in (3, None), (-1, None), (3, [group.topic]), (-1, None):
        group.heartbeat("a", epoch, topics)


def script_old_member_epoch(s: Session) -> None:
    group, epochs = ShareGroup(s, []), []
    for member in "a", "b", "c":
        group.heartbeat(member, 0, [group.topic])
        group.heartbeat("a", group.epochs["a"], [group.topic])
        epochs.append(group.epochs["a"])
    for epoch in epochs[1], epochs[0]:
        group.heartbeat("a", epoch, [group.topic])


def script_fetch_from_a_missing_group(s: Session) -> None:
    group = ShareGroup(s, [[b"v"]])
    group.id = s.name("missing")
    s.send("ShareFetch", group.session_request([]) | {"MaxRecords": 1, "BatchSize": 1})


def script_fetch_from_a_missing_partition(s: Session) -> None:
    group = ShareGroup(s, [])
    group.heartbeat("a", 0, [group.topic])
    for topic_id, index in (UUID(int=7), 0), (group.topic_id, 1):
        for api, epoch, acknowledgements in (
            ("ShareFetch", 0, []),
            ("ShareAcknowledge", 1, [(0, 0, [ACCEPT])]),
        ):
            request = group.session_request(acknowledgements, epoch)
            request["Topics"][0]["TopicId"] = topic_id
            request["Topics"][0]["Partitions"][0]["PartitionIndex"] = index
            s.send(api, request | ({} if epoch else {"MaxRecords": 1, "BatchSize": 1}))


def script_renewal_that_also_fetches(s: Session) -> None:
    group = ShareGroup(s, [[b"v"]] * 2)
    group.heartbeat("a", 0, [group.topic])
    group.acquire(1)
    for limit in "MaxBytes", "MinBytes", "MaxRecords", "MaxWaitMs":
        request = group.session_request([(0, 0, [RENEW])]) | {"IsRenewAck": True, "MaxBytes": 0, limit: 1}
        s.send("ShareFetch", request, ignore=["ShareSessionEpoch"])


def script_batch_larger_than_the_record_limit(s: Session) -> None:
    group = ShareGroup(s, [[b"v"] * 5])
    group.heartbeat("a", 0, [group.topic])
    s.send(
        "ShareFetch",
        group.session_request([]) | {"MaxRecords": 2, "BatchSize": 2, "MinBytes": 1, "MaxWaitMs": 50_000},
        view=lambda response: response["Responses"][0]["Partitions"][0]["AcquiredRecords"],
    )


def script_epoch_of_an_empty_group(s: Session) -> None:
    group = ShareGroup(s, [])
    group.heartbeat("a", 0, [group.topic])
    before = group.describe()["GroupEpoch"]
    group.leave_all()
    s.observe("ShareGroupDescribe", {"EpochIncreased": group.describe()["GroupEpoch"] > before})


def script_reserved_group_id(s: Session) -> None:
    group = ShareGroup(s, [])
    request = {"GroupId": "__" + group.id, "MemberId": "a", "SubscribedTopicNames": [group.topic]}
    s.send("ShareGroupHeartbeat", request, view=lambda response: {"ErrorCode": response["ErrorCode"]})
    s.call("ShareGroupHeartbeat", request | {"MemberEpoch": -1})


def script_offsets_of_a_missing_topic(s: Session) -> None:
    group = ShareGroup(s, [])
    group.heartbeat("a", 0, [group.topic, s.name("missing")])
    group.leave_all()
    group.delete_offsets("missing")
