"""Committed offsets, with and without members and transactions, and listing and deleting their groups."""

from collections.abc import Callable
from uuid import UUID

from areas._group_admin import alter_settings, delete_group, list_groups
from harness.kafka.definitions import Message
from session import Session, error_codes, succeeded

# Each broker chooses its own epochs.
EPOCHS = ("GenerationIdOrMemberEpoch", "MemberEpoch", "ProducerEpoch")


class OffsetGroup:
    """A group with at most one member, which subscribes to topic `a`."""

    def __init__(self, s: Session) -> None:
        self.s, self.id = s, s.name("g")
        self.topic_ids = {
            "a": s.create_topic("a", 2)[1],
            "b": s.create_topic("b")[1],
            "no such topic": UUID(int=7),
        }
        self.kind, self.member, self.epoch = "", "", -1
        self.exists = False
        self.producer: Message = {}
        s.cleanup.callback(self.leave)

    def topic(
        self, name: str, offsets: dict[int, int], metadata: str | None = "", epoch: int = -1
    ) -> Message:
        """Returns a topic entry that every offset request accepts."""
        common = {"CommittedMetadata": metadata, "CommittedLeaderEpoch": epoch}
        partitions = [
            {"PartitionIndex": index, "CommittedOffset": offset, **common}
            for index, offset in offsets.items()
        ]
        return {"Name": self.s.name(name), "TopicId": self.topic_ids[name], "Partitions": partitions}

    def join(self, kind: str) -> None:
        s, topics = self.s, [self.s.name("a")]
        request: Message = {"GroupId": self.id, "RebalanceTimeoutMs": 60_000}
        if kind == "consumer":
            # The session must outlast the sequence, even on an overloaded machine.
            alter_settings(s, self.id, {"consumer.session.timeout.ms": "60000"})
            request |= {"MemberId": "m", "SubscribedTopicNames": topics, "TopicPartitions": []}
            self.member, self.epoch = "m", s.call("ConsumerGroupHeartbeat", request)["MemberEpoch"]
        else:
            subscription = s.encode_embedded("ConsumerProtocolSubscription", {"Topics": topics}, 0)
            request |= {
                "SessionTimeoutMs": 300_000,
                "ProtocolType": "consumer" if kind == "classic" else kind,
            }
            joined = s.call(
                "JoinGroup", request | {"Protocols": [{"Name": "range", "Metadata": subscription}]}, 3
            )
            self.member, self.epoch = joined["MemberId"], joined["GenerationId"]
            s.call("SyncGroup", {"GroupId": self.id, "MemberId": self.member, "GenerationId": self.epoch}, 3)
        self.kind, self.exists = kind, True
        s.observe(f"join {kind}", self.epoch > 0)

    def leave(self) -> None:
        request: Message = {"GroupId": self.id, "MemberId": self.member}
        if self.kind == "consumer":
            self.s.send("ConsumerGroupHeartbeat", request | {"MemberEpoch": -1}, view=error_codes)
        elif self.kind:
            self.s.send("LeaveGroup", request, 2)
        self.kind = ""

    def commit(
        self, topics: list[Message], member: str = "", epoch: int = -1, version: int | None = None
    ) -> None:
        request = {
            "GroupId": self.id,
            "MemberId": member,
            "GenerationIdOrMemberEpoch": epoch,
            "Topics": topics,
        }
        self.exists |= "NONE" in error_codes(self.s.send("OffsetCommit", request, version, ignore=EPOCHS))

    def commit_in_transaction(
        self, topics: list[Message], member: str = "", epoch: int = -1, version: int | None = None
    ) -> None:
        s, name = self.s, {"TransactionalId": self.s.name("x")}
        if not self.producer:
            created = s.call("InitProducerId", name | {"TransactionTimeoutMs": 300_000}, 4)
            self.producer = name | {key: created[key] for key in ("ProducerId", "ProducerEpoch")}
        request = self.producer | {"GroupId": self.id}
        s.call("AddOffsetsToTxn", request)
        request |= {"MemberId": member, "GenerationIdOrMemberEpoch": epoch, "Topics": topics}
        s.send("TxnOffsetCommit", request, version, ignore=EPOCHS)

    def end_transaction(self, *, commit: bool) -> None:
        ended = self.s.send("EndTxn", self.producer | {"Committed": commit}, 5, ignore=EPOCHS)
        self.producer["ProducerEpoch"] = ended["ProducerEpoch"]
        self.fetch(self.all_partitions(), stable=True, until=succeeded)

    def all_partitions(self) -> list[Message]:
        return [self.topic("a", {0: 0, 1: 0}), self.topic("b", {0: 0})]

    def fetch(
        self,
        topics: list[Message] | None,
        version: int | None = None,
        *,
        stable: bool = False,
        until: Callable[[Message], bool] = lambda _: True,
    ) -> None:
        listed = topics and [
            {
                "Name": topic["Name"],
                "TopicId": topic["TopicId"],
                "PartitionIndexes": [entry["PartitionIndex"] for entry in topic["Partitions"]],
            }
            for topic in topics
        ]
        request: Message = {"GroupId": self.id, "Topics": listed}
        if version is None or version >= 8:
            request = {"Groups": [request]}
        else:
            for topic in listed or []:
                del topic["TopicId"]
        self.s.send("OffsetFetch", request | {"RequireStable": stable}, version, until=until)

    def delete_offsets(self, topics: list[Message]) -> None:
        listed = [
            {
                "Name": topic["Name"],
                "Partitions": [{"PartitionIndex": entry["PartitionIndex"]} for entry in topic["Partitions"]],
            }
            for topic in topics
        ]
        self.s.send("OffsetDelete", {"GroupId": self.id, "Topics": listed})

    def random_topics(self, *, only_assigned: bool = False) -> list[Message]:
        s, topics = self.s, []
        for name, probability in ("a", 0.9), ("b", 0 if only_assigned else 0.4), ("no such topic", 0.15):
            if s.chance(probability):
                offset = s.pick(-1, 0, 1, 7, 2**63 - 1)
                offsets = dict.fromkeys(s.pick([0], [0], [1], [0, 1], [0, 2], [-1]), offset)
                metadata = s.pick("", None, "note", "é", "x" * 4096, "x" * 4097 if self.exists else "")
                topics.append(
                    self.topic(name, offsets)
                    if offset < 0
                    else self.topic(name, offsets, metadata, s.pick(-1, 0, 9))
                )
        return topics

    def random_committer(self) -> tuple[str, int]:
        committers = {
            "current": (self.member, self.epoch),
            "with a future epoch": (self.member, self.epoch + 100),
            "without an epoch": (self.member, -1),
            "anonymous": ("", -1),
            "with manual assignment": ("other", -1),
            "unknown": ("other", 1),
        }
        choice = self.s.pick("current", "current", *committers)
        self.s.observe("committer", choice)
        return committers[choice]


def generate(s: Session) -> None:
    group, kind = OffsetGroup(s), s.pick("classic", "classic", "consumer", "consumer", "connect")
    for _ in range(16):
        action = s.pick(
            "commit",
            "commit",
            "commit",
            "transaction",
            "fetch",
            "member",
            "member",
            "delete offsets",
            "delete",
            "list",
        )
        is_assigned = group.kind == "consumer"
        if action == "commit":
            version = s.version("OffsetCommit", 9 if is_assigned else 0)
            group.commit(group.random_topics(only_assigned=is_assigned), *group.random_committer(), version)
        elif action == "transaction":
            topics = group.random_topics(only_assigned=is_assigned)
            group.commit_in_transaction(topics, *group.random_committer(), s.version("TxnOffsetCommit"))
            group.fetch(group.all_partitions(), stable=s.chance(0.7))
            if group.exists and s.chance(0.3):
                s.pick(group.commit, group.delete_offsets)(group.random_topics())
            group.end_transaction(commit=not group.exists or s.chance(0.7))
        elif action == "fetch":
            group.fetch(group.random_topics(), s.version("OffsetFetch"))
        elif action == "member" and group.kind:
            group.leave()
        elif action == "member":
            group.join(kind)
        elif action == "delete offsets":
            group.delete_offsets(group.random_topics())
        elif action == "delete":
            group.exists &= not delete_group(s, group.id)
        else:
            list_groups(s)
    group.fetch(None, s.version("OffsetFetch", 2))


def script_manual_assignment_with_a_member_id(s: Session) -> None:
    group = OffsetGroup(s)
    for offset, kind in enumerate(["", "consumer", "", "classic", ""]):
        group.leave()
        if kind:
            group.join(kind)
        group.commit([group.topic("a", {0: offset})], "generated")
        group.commit_in_transaction([group.topic("b", {0: offset})], "generated")
        group.end_transaction(commit=True)


def script_negative_offsets(s: Session) -> None:
    group = OffsetGroup(s)
    group.commit([group.topic("b", {0: -1})])
    for kind in "classic", "consumer":
        group.commit([group.topic("a", {0: 3, 1: 4})])
        group.join(kind)
        group.commit([group.topic("a", {0: -1})], group.member, group.epoch)
        for commit in False, True:
            group.commit_in_transaction([group.topic("a", {1: -1})], group.member, group.epoch)
            group.end_transaction(commit=commit)
        group.leave()
    group.join("classic")
    group.topic_ids["newer"] = s.create_topic("newer")[1]
    for offset in 5, -1, -2:
        group.commit([group.topic("newer", {0: offset})], group.member, group.epoch)
        group.fetch([group.topic("newer", {0: 0})])


def script_recreated_topic(s: Session) -> None:
    group = OffsetGroup(s)
    old = group.topic("b", {0: 5})
    group.commit([old, group.topic("a", {0: 1})])
    s.call("DeleteTopics", {"TopicNames": [s.name("b")], "TimeoutMs": 60_000}, 5)
    group.fetch(None, 7, until=lambda response: len(response["Topics"]) == 1)
    group.topic_ids["b"] = s.create_topic("b")[1]
    group.commit([old])
    group.commit_in_transaction([old])
    group.end_transaction(commit=True)
    group.commit([group.topic("b", {0: 2})])
    group.fetch([old, group.topic("b", {0: 0})])
    group.fetch(None)


def script_topic_listed_twice(s: Session) -> None:
    group = OffsetGroup(s)
    topics = [group.topic("a", {0: 3}), group.topic("a", {1: 4})]
    for topic in topics:
        group.commit([topic])
    group.fetch(topics, 7)


def script_member_of_a_missing_group(s: Session) -> None:
    group = OffsetGroup(s)
    topics = [group.topic("a", {0: 1, 2: 1, -1: 1}), group.topic("no such topic", {0: 1})]
    for version, transactional_version in (8, 5), (10, 6):
        group.commit(topics, "m", 1, version)
        group.commit_in_transaction(topics, "m", 1, transactional_version)
    group.commit_in_transaction(topics[1:])
    group.end_transaction(commit=True)
    group.delete_offsets([])
    group.join("connect")
    group.delete_offsets(topics)
    group.leave()
    s.send("DeleteGroups", {"GroupsNames": [group.id, group.id]}, 3)


def script_unchecked_member(s: Session) -> None:
    group = OffsetGroup(s)
    group.join("consumer")
    for member in "m", "other":
        s.send(
            "OffsetFetch",
            {"Groups": [{"GroupId": group.id, "MemberId": member, "MemberEpoch": 99, "Topics": None}]},
        )
    group.commit([group.topic("a", {0: 1})], group.member, group.epoch, 8)
    group.commit([group.topic("a", {0: 1}, "x" * 4097)], group.member, 99)


def script_unassigned_partition(s: Session) -> None:
    group = OffsetGroup(s)
    group.join("consumer")
    group.commit([group.topic("b", {0: 1})], group.member, group.epoch)
    group.commit_in_transaction([group.topic("b", {0: 1})], group.member, group.epoch)


def script_group_without_a_stored_offset(s: Session) -> None:
    group = OffsetGroup(s)
    group.commit_in_transaction([group.topic("a", {0: 1})])
    group.end_transaction(commit=False)
    s.send("DeleteGroups", {"GroupsNames": [group.id]})


def script_invalid_group_ids(s: Session) -> None:
    topics = [{"Name": s.name("missing"), "PartitionIndexes": [0]}]
    for group in "", s.name("g "), s.name("g" * 250):
        s.send("OffsetFetch", {"GroupId": group, "Topics": topics}, 7)


def script_deleted_offset(s: Session) -> None:
    group = OffsetGroup(s)
    group.commit([group.topic("a", {0: -1, 1: 3}, "note", 9), group.topic("b", {0: -1})])
    group.fetch(group.all_partitions())
    group.fetch(None)


def script_stale_epoch_with_large_metadata(s: Session) -> None:
    group = OffsetGroup(s)
    group.join("consumer")
    group.commit([group.topic("a", {0: 1}, "x" * 4097)], group.member, -1)
