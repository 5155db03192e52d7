//! Protobuf conversions for consumer group membership and offset commits.

use std::time::Duration;

use api::{
    AssignedPartition, CommitOffsetsRequest, CommittedOffset, HeartbeatReply, HeartbeatRequest,
    JoinGroupRequest, JoinedGroup, MemberAssignment, MemberIdentity, PartitionCommit, RefusedCommit,
    WantedTopics,
};
use wire::ids::{LeaderEpoch, MemberEpoch, Offset};
use wire::pb;

use super::{given, place, places, references};

/// Converts a join request. The member's client ID is passed in the request context.
pub(crate) fn join(request: pb::JoinGroupRequest) -> JoinGroupRequest {
    JoinGroupRequest {
        group: request.group_id,
        member: given(request.member_id),
        instance: given(request.instance_id),
        wanted: WantedTopics { topics: request.topics, patterns: request.patterns },
        assignor: given(request.assignor),
        session_timeout_ms: (request.session_timeout_ms > 0).then_some(request.session_timeout_ms),
    }
}

pub(crate) fn joined(joined: JoinedGroup) -> pb::JoinGroupResponse {
    pb::JoinGroupResponse {
        member_id: joined.member.to_string(),
        member_epoch: joined.epoch.0,
        generation: joined.generation.0,
        session_timeout_ms: joined.session_timeout_ms,
        heartbeat_interval_ms: joined.heartbeat_interval_ms,
        valid_ms: joined.valid_ms,
        assignment: Some(assignment(joined.assignment)),
        coordinator_id: joined.coordinator.map(|broker| broker.0),
    }
}

pub(crate) fn heartbeat(request: pb::HeartbeatRequest) -> HeartbeatRequest {
    HeartbeatRequest {
        group: request.group_id,
        member: MemberIdentity { id: request.member_id, epoch: MemberEpoch(request.member_epoch) },
        released: places(request.released),
        wanted: WantedTopics { topics: request.topics, patterns: request.patterns },
        wait: Duration::from_millis(u64::from(request.wait_ms)),
    }
}

pub(crate) fn reply(reply: HeartbeatReply) -> pb::HeartbeatResponse {
    pb::HeartbeatResponse {
        member_epoch: reply.epoch.0,
        generation: reply.generation.0,
        valid_ms: reply.valid_ms,
        assignment: reply.assignment.map(assignment),
        coordinator_id: reply.coordinator.map(|broker| broker.0),
    }
}

fn assignment(assignment: MemberAssignment) -> pb::Assignment {
    let partition = |one: AssignedPartition| pb::AssignedPartition {
        topic: one.of.topic,
        partition: one.of.partition.0,
        since: one.since.0,
        committed_offset: one.committed.map(|offset| offset.0),
        leader_epoch: one.leader_epoch.map_or(0, |epoch| epoch.0),
        later: one.is_later,
    };
    pb::Assignment {
        partitions: assignment.partitions.into_iter().map(partition).collect(),
        revoked: references(assignment.revoked),
        paused: assignment.paused,
    }
}

pub(crate) fn commit(request: pb::CommitOffsetsRequest) -> CommitOffsetsRequest {
    let epoch = MemberEpoch(request.member_epoch);
    let offset = |commit: pb::PartitionCommit| PartitionCommit {
        of: place(commit.topic, commit.partition),
        offset: Offset(commit.offset),
        leader_epoch: (commit.leader_epoch != 0).then_some(LeaderEpoch(commit.leader_epoch)),
        metadata: commit.metadata,
    };
    CommitOffsetsRequest {
        group: request.group_id,
        member: given(request.member_id).map(|id| MemberIdentity { id, epoch }),
        offsets: request.partitions.into_iter().map(offset).collect(),
    }
}

pub(crate) fn refused(refused: Vec<RefusedCommit>) -> pb::CommitOffsetsResponse {
    let one = |refused: RefusedCommit| pb::PartitionError {
        topic: refused.of.topic,
        partition: refused.of.partition.0,
        error: Some(refused.error.into()),
    };
    pb::CommitOffsetsResponse { refused: refused.into_iter().map(one).collect() }
}

pub(crate) fn committed(offsets: Vec<CommittedOffset>) -> pb::FetchOffsetsResponse {
    let one = |CommittedOffset { of, result }| {
        let blank = pb::CommittedOffset { topic: of.topic, partition: of.partition.0, ..Default::default() };
        match result {
            Err(error) => pb::CommittedOffset { error: Some(error.into()), ..blank },
            Ok(None) => blank,
            Ok(Some(committed)) => pb::CommittedOffset {
                offset: Some(committed.offset.0),
                leader_epoch: committed.leader_epoch.map_or(0, |epoch| epoch.0),
                metadata: committed.metadata,
                time_ms: committed.time_ms,
                ..blank
            },
        }
    };
    pb::FetchOffsetsResponse { partitions: offsets.into_iter().map(one).collect() }
}
