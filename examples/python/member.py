"""A consumer group member that consumes its assigned partitions with at-least-once delivery."""

import sys
import time
import uuid
from dataclasses import dataclass

from altair.v1.admin_pb2 import PartitionRef
from altair.v1.broker_pb2 import (
    FetchRequest,
    ListOffsetsRequest,
    PartitionFetch,
    PartitionOffsetQuery,
)
from altair.v1.broker_pb2_grpc import BrokerStub
from altair.v1.common_pb2 import StoredRecord
from altair.v1.group_pb2 import (
    Assignment,
    CommitOffsetsRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    PartitionCommit,
)
from altair.v1.group_pb2_grpc import GroupsStub

from cluster import RPC_TIMEOUT_S, AltairError, Cluster

# Identifies this member when the group is described.
CLIENT_ID = "python-example"
# By default, gRPC libraries reject responses larger than 4 MiB.
MAX_FETCH_BYTES = 3 << 20
# How long a fetch waits for new records in one partition before the next partition is tried.
FETCH_WAIT_MS = 100
# Errors that mean that the member was removed from the group and must rejoin.
REJOIN_ERRORS = ("unknown_group", "unknown_member", "fenced_member_epoch")


@dataclass
class PartitionState:
    """The fetch position and committed offset of an assigned partition."""

    assigned_epoch: int
    offset: int
    committed: int


class Member:
    """A consumer that joins its group on the first call to `poll`."""

    def __init__(self, cluster: Cluster, group: str, topic: str) -> None:
        """Create a member. The members of a group share the topic's partitions."""
        self._cluster, self._group, self._topic = cluster, group, topic
        self._id = ""
        self._epoch = 0
        self._heartbeat_interval_ms = 0
        self._next_heartbeat = 0.0
        self._partitions: dict[int, PartitionState] = {}
        self._revoked: list[PartitionRef] = []
        self._paused = False

    def poll(self) -> list[tuple[int, StoredRecord]]:
        """Return new records as (partition, record) pairs, or an empty list after a short wait.

        Each call commits the records that the previous call returned, so process them before polling again.
        If processing can exceed the session timeout, send heartbeats from another thread.
        """
        try:
            self._commit()
            while time.monotonic() >= self._next_heartbeat or self._revoked:
                self._heartbeat()
        except AltairError as error:
            if error.detail.name not in REJOIN_ERRORS:
                raise
            # The partitions were reassigned, and their new owners receive the uncommitted records again.
            self._id, self._partitions, self._revoked, self._next_heartbeat = "", {}, [], 0
            return []
        if self._paused or not self._partitions:
            time.sleep(FETCH_WAIT_MS / 1000)
            return []
        for partition in list(self._partitions):
            # Move this partition to the end of the dict, so that partitions are fetched round-robin.
            state = self._partitions.pop(partition)
            self._partitions[partition] = state
            if records := self._fetch(partition, state):
                return [(partition, record) for record in records]
        return []

    def close(self) -> None:
        """Commit the returned records and leave the group, so that it rebalances immediately."""
        if not self._id:
            return
        self._commit()
        request = LeaveGroupRequest(group_id=self._group, member_id=self._id)
        self._cluster.call(lambda channel: GroupsStub(channel).LeaveGroup(request, timeout=RPC_TIMEOUT_S))

    def _heartbeat(self) -> None:
        if not self._id:
            self._join()
            return
        request = HeartbeatRequest(
            group_id=self._group, member_id=self._id, member_epoch=self._epoch, released=self._revoked
        )
        response = self._cluster.call(
            lambda channel: GroupsStub(channel).Heartbeat(request, timeout=RPC_TIMEOUT_S)
        )
        self._epoch = response.member_epoch
        self._next_heartbeat = time.monotonic() + self._heartbeat_interval_ms / 1000
        self._revoked = []
        if response.HasField("assignment"):
            self._apply_assignment(response.assignment)

    def _join(self) -> None:
        # The client generates the member ID, so that a retry does not create a second member.
        request = JoinGroupRequest(
            group_id=self._group, member_id=str(uuid.uuid4()), client_id=CLIENT_ID, topics=[self._topic]
        )
        joined = self._cluster.call(
            lambda channel: GroupsStub(channel).JoinGroup(request, timeout=RPC_TIMEOUT_S)
        )
        self._id, self._epoch = joined.member_id, joined.member_epoch
        self._heartbeat_interval_ms = joined.heartbeat_interval_ms
        self._next_heartbeat = time.monotonic() + self._heartbeat_interval_ms / 1000
        self._apply_assignment(joined.assignment)

    def _apply_assignment(self, assignment: Assignment) -> None:
        """Keep the positions of retained partitions, initialize new ones, and drop revoked ones."""
        states = {}
        for assigned in assignment.partitions:
            state = self._partitions.get(assigned.partition)
            if state is None or state.assigned_epoch != assigned.since:
                has_commit = assigned.HasField("committed_offset")
                offset = (
                    assigned.committed_offset if has_commit else self._earliest_offset(assigned.partition)
                )
                state = PartitionState(assigned.since, offset, committed=offset)
            states[assigned.partition] = state
        self._partitions, self._paused = states, assignment.paused
        # The consumed records are already committed, so the next heartbeat can release these partitions.
        self._revoked = list(assignment.revoked)

    def _commit(self) -> None:
        commits = [
            PartitionCommit(topic=self._topic, partition=partition, offset=state.offset)
            for partition, state in self._partitions.items()
            if state.offset != state.committed
        ]
        if not commits:
            return
        request = CommitOffsetsRequest(
            group_id=self._group, member_id=self._id, member_epoch=self._epoch, partitions=commits
        )
        response = self._cluster.call(
            lambda channel: GroupsStub(channel).CommitOffsets(request, timeout=RPC_TIMEOUT_S)
        )
        for state in self._partitions.values():
            state.committed = state.offset
        for rejection in response.refused:
            # The partition was reassigned or its offset was reset. The next heartbeat reports which.
            print(f"commit rejected: {rejection.error.message}", file=sys.stderr)
            self._next_heartbeat = 0

    def _fetch(self, partition: int, state: PartitionState) -> list[StoredRecord]:
        fetch = PartitionFetch(
            topic=self._topic, partition=partition, offset=state.offset, max_bytes=MAX_FETCH_BYTES
        )
        request = FetchRequest(
            partitions=[fetch], max_bytes=MAX_FETCH_BYTES, max_wait_ms=FETCH_WAIT_MS, plain=True
        )
        try:
            fetched = self._cluster.call_leader(
                self._topic,
                partition,
                lambda channel: BrokerStub(channel).Fetch(request, timeout=RPC_TIMEOUT_S).partitions[0],
            )
        except AltairError as error:
            if error.detail.name != "offset_out_of_range":
                raise
            # Retention deleted the records before this group consumed them.
            start = self._earliest_offset(partition)
            print(
                f"partition {partition}: skipping deleted offsets {state.offset} to {start}", file=sys.stderr
            )
            state.offset = start
            return []
        records = list(fetched.records)
        if records:
            state.offset = records[-1].offset + 1
        return records

    def _earliest_offset(self, partition: int) -> int:
        query = PartitionOffsetQuery(topic=self._topic, partition=partition, earliest=True)
        request = ListOffsetsRequest(partitions=[query])
        result = self._cluster.call_leader(
            self._topic,
            partition,
            lambda channel: BrokerStub(channel).ListOffsets(request, timeout=RPC_TIMEOUT_S).partitions[0],
        )
        return result.offset
