"""Consumers of both group protocols, which a sequence drives until their group is stable."""

from dataclasses import dataclass, field
from select import select
from typing import Any
from uuid import UUID

from harness.kafka.definitions import Message
from session import PendingRequest, Session

PARTITIONS = 6
TIMEOUT_MS = 300_000


@dataclass
class Member:
    s: Session
    group: str
    topic: str
    topic_id: UUID
    instance: str | None
    id: str = ""
    epoch: int = 0  # The generation of a classic member.
    owned: list[int] = field(default_factory=list)

    def identity(self) -> Message:
        """Returns the fields that identify the member, under the names of all APIs."""
        epochs = dict.fromkeys(("GenerationId", "GenerationIdOrMemberEpoch", "MemberEpoch"), self.epoch)
        instances = dict.fromkeys(("GroupInstanceId", "InstanceId"), self.instance)
        return {"GroupId": self.group, "MemberId": self.id, **epochs, **instances}

    def request(self, api: str, **changes: Any) -> Message:
        names = {field.name for field in self.s.target.definitions[f"{api}Request"].fields}
        return {name: value for name, value in self.identity().items() if name in names} | changes


@dataclass
class ConsumerMember(Member):
    reported: list[int] | None = None

    def heartbeat_request(self) -> Message:
        request = self.request("ConsumerGroupHeartbeat")
        if self.epoch == 0:
            request |= {"RebalanceTimeoutMs": TIMEOUT_MS, "SubscribedTopicNames": [self.topic]}
        if self.reported != self.owned:
            request["TopicPartitions"] = (
                [{"TopicId": self.topic_id, "Partitions": self.owned}] if self.owned else []
            )
        return request

    def step(self) -> bool:
        """Sends the next request, and returns true if the member has nothing to do."""
        response = self.s.call("ConsumerGroupHeartbeat", self.heartbeat_request())
        assert response["ErrorCode"] == "NONE", response
        self.reported, self.epoch = self.owned, response["MemberEpoch"]
        if assignment := response["Assignment"]:
            self.owned = sorted(
                index for topic in assignment["TopicPartitions"] for index in topic["Partitions"]
            )
        return self.reported == self.owned


@dataclass
class ClassicMember(Member):
    is_cooperative: bool = False
    protocol_type: str = "consumer"
    user_data: bytes | None = None
    pending: PendingRequest | None = None

    def join_request(self) -> Message:
        subscription = {
            "Topics": [self.topic],
            "OwnedPartitions": [{"Topic": self.topic, "Partitions": self.owned}],
        }
        metadata = self.s.encode_embedded("ConsumerProtocolSubscription", subscription, 1)
        return self.request(
            "JoinGroup",
            SessionTimeoutMs=TIMEOUT_MS,
            RebalanceTimeoutMs=TIMEOUT_MS,
            ProtocolType=self.protocol_type,
            Protocols=[{"Name": "range", "Metadata": metadata}],
        )

    def step(self) -> bool:
        """Sends the next request, and returns true if the member has nothing to do."""
        if not self.pending:
            if self.id and self.s.call("Heartbeat", self.request("Heartbeat"))["ErrorCode"] == "NONE":
                return True
            self._join()
        while (pending := self.pending) and select([pending.connection.socket], [], [], 0.01)[0]:
            self.pending = None
            self._receive(pending.api, pending.connection.read(pending.api, pending.version))
            pending.connection.close()
        return False

    def _join(self) -> None:
        self.owned = self.owned if self.is_cooperative else []
        self.pending = self.s.start("JoinGroup", self.join_request())

    def _receive(self, api: str, response: Message) -> None:
        self.id = response.get("MemberId") or self.id
        if response["ErrorCode"] != "NONE":
            assert response["ErrorCode"] in ("MEMBER_ID_REQUIRED", "REBALANCE_IN_PROGRESS"), response
            self._join()
        elif api == "JoinGroup":
            self.epoch = response["GenerationId"]
            protocol = {name: response[name] for name in ("ProtocolType", "ProtocolName")}
            assignments = [] if response["SkipAssignment"] else self._assign(response["Members"])
            self.pending = self.s.start(
                "SyncGroup", self.request("SyncGroup", Assignments=assignments, **protocol)
            )
        else:
            previous, self.owned = (
                self.owned,
                self._decode("Assignment", response["Assignment"], "AssignedPartitions"),
            )
            if set(previous) - set(self.owned):
                self._join()

    def _assign(self, members: list[Message]) -> list[Message]:
        """Assigns round-robin, and withholds the partitions that another member still owns."""
        owners = {
            index: member["MemberId"]
            for member in members
            for index in self._decode("Subscription", member["Metadata"], "OwnedPartitions")
        }
        assignments = []
        for position, member in enumerate(sorted(member["MemberId"] for member in members)):
            share = [
                index
                for index in range(position, PARTITIONS, len(members))
                if owners.get(index, member) == member
            ]
            message = {
                "AssignedPartitions": [{"Topic": self.topic, "Partitions": share}],
                "UserData": self.user_data,
            }
            assignments.append(
                {
                    "MemberId": member,
                    "Assignment": self.s.encode_embedded("ConsumerProtocolAssignment", message, 1),
                }
            )
        return assignments

    def _decode(self, kind: str, data: bytes, name: str) -> list[int]:
        topics = self.s.decode_embedded(f"ConsumerProtocol{kind}", data)[name]
        return [index for topic in topics for index in topic["Partitions"]]


def settle(s: Session, members: list[ClassicMember | ConsumerMember]) -> None:
    """Drives the members until they have equal shares. No partition may have two owners on the way."""

    def run_round() -> bool:
        is_idle = True
        for member in members:
            is_idle &= member.step() and len(member.owned) == PARTITIONS // len(members)
            owned = [index for other in members for index in other.owned]
            assert len(owned) == len(set(owned)), f"a partition has two owners: {owned}"
        return is_idle

    s.wait_until(lambda: any(run_round() and run_round() for _ in range(4)))
