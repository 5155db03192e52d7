"""Group membership with the classic protocol, the consumer protocol, and both in one group.

Brokers choose epochs and the owner of each partition freely, so requests are compared in stable groups.
"""

from base64 import urlsafe_b64encode
from dataclasses import replace
from typing import Any

from group_members import ClassicMember, ConsumerMember, settle
from harness.kafka.definitions import Message
from normalizer import reduce_response
from session import Session, error_codes, succeeded

AnyMember = ClassicMember | ConsumerMember
PROTOCOLS = ("eager", "cooperative", "consumer")
UNKNOWN_ID = "00000000-0000-0000-0000-000000000001"
CHOSEN_BY_BROKER = (
    *("GenerationId", "MemberEpoch", "GroupEpoch", "AssignmentEpoch", "Partitions"),
    *("MemberMetadata", "MemberAssignment", "MemberId"),
)


class Group:
    def __init__(self, s: Session) -> None:
        self.s, self.id = s, s.name("g")
        self.topic, self.topic_id = s.create_topic("t", partitions=6)
        self.members: list[AnyMember] = []
        s.cleanup.callback(self.remove_all)
        # The longest timeout that Kafka allows, so that no member expires on a busy machine.
        self.configure("consumer.session.timeout.ms", "60000")

    def configure(self, name: str, value: str) -> None:
        resource = {"ResourceType": 32, "ResourceName": self.id, "Configs": [{"Name": name, "Value": value}]}
        assert succeeded(self.s.call("IncrementalAlterConfigs", {"Resources": [resource]}))

    def new_member(self, protocol: str, instance: str | None = None, **options: Any) -> AnyMember:
        common = (self.s, self.id, self.topic, self.topic_id, instance)
        if protocol == "consumer":
            return ConsumerMember(*common, id=urlsafe_b64encode(self.s.rng.randbytes(16)).decode()[:22])
        return ClassicMember(*common, is_cooperative=protocol == "cooperative", **options)

    def start(self, protocol: str, instance: str | None = None, **options: Any) -> AnyMember:
        self.s.observe(f"start {protocol} {instance}", None)
        self.members.append(self.new_member(protocol, instance, **options))
        settle(self.s, self.members)
        return self.members[-1]

    def stop(self, member: AnyMember, *, temporarily: bool = False) -> None:
        self.members.remove(member)
        if isinstance(member, ConsumerMember):
            self.probe(member, "ConsumerGroupHeartbeat", MemberEpoch=-2 if temporarily else -1)
        elif not temporarily:
            self.leave(member.id, member.instance)

    def restart(self, member: AnyMember, protocol: str) -> None:
        self.stop(member, temporarily=bool(member.instance))
        if not member.instance:
            settle(self.s, self.members)
        self.start(protocol, member.instance)

    def leave(self, member_id: str, instance: str | None, lowest: int = 3) -> None:
        members = [{"MemberId": member_id, "GroupInstanceId": instance}]
        self.s.send(
            "LeaveGroup",
            {"GroupId": self.id, "MemberId": member_id, "Members": members},
            self.s.version("LeaveGroup", lowest),
        )

    def remove_all(self) -> None:
        self.s.call(
            "LeaveGroup",
            {"GroupId": self.id, "Members": [{"MemberId": member.id} for member in self.members]},
        )
        self.members.clear()

    def probe(self, member: AnyMember, api: str, case: str = "", **changes: Any) -> None:
        """Compares the error codes of a request that is valid except for `changes`."""
        request, version = member.request(api), None
        if api == "JoinGroup" and isinstance(member, ClassicMember):
            request, version = member.join_request(), self.s.version(api, 5)
        elif api == "ConsumerGroupHeartbeat" and isinstance(member, ConsumerMember):
            request = member.heartbeat_request()
        elif api == "SyncGroup":
            request |= {"ProtocolType": "consumer", "ProtocolName": "range"}
        elif api == "OffsetCommit":
            request["Topics"], version = self.offsets(member), 9
        response = self.s.call(api, request | changes, version)
        label = f"{api} from {type(member).__name__}: {case} {changes}"
        self.s.observe(label, {"ErrorCode": " ".join(sorted(error_codes(response)))})

    def offsets(self, member: AnyMember) -> list[Message]:
        return [
            {"Name": self.topic, "Partitions": [{"PartitionIndex": member.owned[0], "CommittedOffset": 0}]}
        ]

    def describe(self, case: str = "") -> None:
        s, ids = self.s, sorted(member.id for member in self.members)
        for api, name in ("DescribeGroups", "Groups"), ("ConsumerGroupDescribe", "GroupIds"):
            version = s.version(api)
            response = s.call(api, {name: [self.id]}, version)
            listed = sorted(member["MemberId"] for member in response["Groups"][0]["Members"])
            assert listed in ([], ids), (listed, ids)
            s.observe(f"{api} v{version} {case}".strip(), reduce_response(response, CHOSEN_BY_BROKER, ()))
        s.send(
            "ListGroups",
            {},
            view=lambda response: [group for group in response["Groups"] if group["GroupId"] == self.id],
        )


def probe_identity(group: Group, member: AnyMember) -> None:
    s = group.s
    apis = ("Heartbeat", "SyncGroup") if isinstance(member, ClassicMember) else ("ConsumerGroupHeartbeat",)
    cases: dict[str, AnyMember] = {
        "valid": member,
        "future epoch": replace(member, epoch=member.epoch + 100),
        "unknown member": replace(member, id=s.pick(UNKNOWN_ID, "unknown")),
        "no member ID": replace(member, id=""),
        "unknown instance": replace(member, instance="unknown"),
        "instance of any member": replace(member, instance=s.pick(*group.members).instance),
        "unknown group": replace(member, group=s.name("unknown")),
        "no group ID": replace(member, group=""),
    }
    case = s.pick(*cases)
    group.probe(cases[case], s.pick(*apis), case)
    if case in ("valid", "future epoch"):
        group.probe(cases[case], "OffsetCommit", case)


def probe_invalid_request(group: Group, member: AnyMember) -> None:
    s = group.s
    joins: list[Message] = [
        *({"SessionTimeoutMs": timeout} for timeout in (-1, 0, 1_800_001)),
        *({"GroupId": ""}, {"ProtocolType": ""}, {"ProtocolType": "connect"}, {"Protocols": []}),
        {"MemberId": UNKNOWN_ID, "GroupInstanceId": member.instance or "unknown"},
        {"MemberId": UNKNOWN_ID, "GroupId": s.name("unknown")},
    ]
    heartbeats: list[Message] = [
        *({name: ""} for name in ("GroupId", "MemberId", "InstanceId", "RackId")),
        *({"MemberEpoch": epoch} for epoch in (-3, -2, -1, 1)),
        *({"RebalanceTimeoutMs": -1}, {"TopicPartitions": None}, {"SubscribedTopicNames": None}),
        {"ServerAssignor": "unknown"},
    ]
    if isinstance(member, ClassicMember):
        joins.append({"Protocols": [{"Name": "other", "Metadata": b""}]})
        group.probe(
            member, "SyncGroup", "", **{s.pick("ProtocolType", "ProtocolName"): s.pick("other", None)}
        )
    else:
        heartbeats.append({"SubscribedTopicRegex": "("})
        if member.instance:
            heartbeats += [{"InstanceId": member.instance, "MemberEpoch": epoch} for epoch in (-2, -1, 0, 1)]
        group.probe(member, s.pick("Heartbeat", "SyncGroup"))
    group.probe(group.new_member("eager"), "JoinGroup", **s.pick(*joins))
    group.probe(group.new_member("consumer"), "ConsumerGroupHeartbeat", **s.pick(*heartbeats))
    group.leave(
        *s.pick((UNKNOWN_ID, member.instance), ("unknown", None), ("", "unknown"), ("", None)), lowest=0
    )


def generate(s: Session) -> None:
    group = Group(s)
    if s.chance(0.2):
        group.leave(UNKNOWN_ID, None, lowest=0)
        group.describe()
    for number in range(4):
        protocol = s.pick(*PROTOCOLS, "consumer")
        if len(group.members) < s.pick(2, 3):
            group.start(protocol, s.pick(None, f"instance-{number}"))
        elif s.chance(0.7):
            group.restart(s.pick(*group.members), protocol)
        else:
            removed = group.members.pop(0)
            group.leave("" if removed.instance else removed.id, removed.instance)
            settle(s, group.members)
        probe_identity(group, s.pick(*group.members))
        s.pick(probe_identity, probe_invalid_request)(group, s.pick(*group.members))
        group.describe()
    group.remove_all()
    group.describe("after all members left")


def script_rolling_restart(s: Session) -> None:
    group = Group(s)
    for protocol, instance in ("eager", None), ("cooperative", "static"), ("cooperative", None):
        group.start(protocol, instance)
    for protocol in "consumer", "consumer", "consumer", "eager", "cooperative", "cooperative":
        group.restart(group.members[0], protocol)
        group.describe()
        for member in group.members:
            group.probe(member, "OffsetCommit")


def script_commits_during_conversion(s: Session) -> None:
    group = Group(s)
    classic = group.start("cooperative")
    transaction: Message = {"TransactionalId": s.name("txn")}
    producer = s.call("InitProducerId", transaction | {"TransactionTimeoutMs": 300_000}, 4)
    transaction |= {name: producer[name] for name in ("ProducerId", "ProducerEpoch")}
    s.call("AddOffsetsToTxn", transaction | {"GroupId": group.id}, 3)

    def commit(member: AnyMember, case: str) -> None:
        group.probe(member, "Heartbeat", case)
        group.probe(member, "OffsetCommit", case)
        response = s.call(
            "TxnOffsetCommit",
            member.request("TxnOffsetCommit", Topics=group.offsets(member), **transaction),
            3,
        )
        s.observe(f"TxnOffsetCommit {case}", error_codes(response))

    consumer, generation = group.new_member("consumer"), classic.epoch
    group.members.append(consumer)
    consumer.step()
    commit(classic, "before the rejoin")
    settle(s, group.members)
    commit(classic, "after the rejoin")
    commit(consumer, "new owner")
    commit(replace(classic, epoch=generation, owned=consumer.owned), "previous owner")
    group.stop(consumer)
    commit(classic, "after the downgrade")
    s.send("EndTxn", transaction | {"Committed": True}, 3)


def script_conversion_during_a_rebalance(s: Session) -> None:
    group = Group(s)
    leader, follower = group.start("eager"), group.start("eager")
    assert isinstance(leader, ClassicMember)
    leader.owned = []
    pending = s.start("JoinGroup", leader.join_request())
    s.call("Heartbeat", follower.request("Heartbeat"), until=lambda response: not succeeded(response))
    group.members.append(group.new_member("consumer"))
    group.members[-1].step()
    response = pending.connection.read(pending.api, pending.version)
    s.observe("JoinGroup interrupted by the conversion", {"ErrorCode": response["ErrorCode"]})
    settle(s, group.members)
    group.describe()


def script_groups_that_cannot_be_converted(s: Session) -> None:
    group = Group(s)
    cases: list[Message] = [{"protocol_type": "connect"}, {"user_data": b"tasks"}]
    for options in cases:
        member = group.start("eager", **options)
        group.probe(group.new_member("consumer"), "ConsumerGroupHeartbeat")
        group.probe(member, "Heartbeat")
        group.stop(member)


def script_fenced_instance(s: Session) -> None:
    group = Group(s)
    first = group.start("consumer", "static")
    group.stop(first, temporarily=True)
    group.probe(first, "ConsumerGroupHeartbeat", "after it left")
    group.start("consumer", "static")
    for epoch in 1, -1, -2:
        group.probe(first, "ConsumerGroupHeartbeat", "after it was replaced", MemberEpoch=epoch)


def script_partition_revoked_before_its_owner_received_it(s: Session) -> None:
    group = Group(s)
    group.start("consumer")
    for _ in range(2):
        group.stop(group.start("consumer") if len(group.members) == 1 else group.members[1])
        group.members.append(group.new_member("consumer"))
        group.members[1].step()
        settle(s, group.members)
    group.describe()


def script_heartbeat_interval_of_the_group(s: Session) -> None:
    group = Group(s)
    member = group.start("consumer")
    group.configure("consumer.heartbeat.interval.ms", "12000")
    s.send("ConsumerGroupHeartbeat", member.request("ConsumerGroupHeartbeat"), ignore=CHOSEN_BY_BROKER)


def script_old_member_epoch(s: Session) -> None:
    group = Group(s)
    member = group.start("consumer")
    first_epoch = member.epoch
    for _ in range(2):
        group.start("consumer")
    for api in "OffsetCommit", "ConsumerGroupHeartbeat":
        group.probe(replace(member, epoch=first_epoch), api, "old epoch")


def script_short_session_timeout(s: Session) -> None:
    group = Group(s)
    for timeout in 999, 1000, 5999, 6000:
        group.probe(group.new_member("eager"), "JoinGroup", SessionTimeoutMs=timeout)


def script_empty_or_missing_group(s: Session) -> None:
    group = Group(s)
    member = group.start("consumer")
    group.probe(replace(member, group=s.name("unknown")), "ConsumerGroupHeartbeat", "unknown group")
    group.stop(member)
    group.describe("after all members left")
