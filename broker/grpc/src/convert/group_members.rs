//! Protobuf conversions for consumer group membership and offset commits.

use std::time::Duration;

use api::{
    AssignedPartition, CommitOffsetsRequest, CommittedOffset, HeartbeatReply, HeartbeatRequest,
    JoinGroupReply, JoinGroupRequest, MemberAssignment, MemberIdentity, PartitionCommit, RejectedCommit,
    RequestedSubscription,
};
use wire::ids::{LeaderEpoch, MemberEpoch, Offset};
use wire::pb;

use super::{non_empty, partitions_from_proto, partitions_to_proto, topic_partition};

/// Converts a join request. The member's client ID is passed in the request context.
pub(crate) fn join_request(request: pb::JoinGroupRequest) -> JoinGroupRequest {
    JoinGroupRequest {
        group: request.group_id,
        member: non_empty(request.member_id),
        instance: non_empty(request.instance_id),
        subscription: RequestedSubscription { topics: request.topics, patterns: request.patterns },
        assignor: non_empty(request.assignor),
        session_timeout_ms: (request.session_timeout_ms > 0).then_some(request.session_timeout_ms),
    }
}

pub(crate) fn join_result(join_result: JoinGroupReply) -> pb::JoinGroupResponse {
    pb::JoinGroupResponse {
        member_id: join_result.member.to_string(),
        member_epoch: join_result.epoch.0,
        generation: join_result.generation.0,
        session_timeout_ms: join_result.session_timeout_ms,
        heartbeat_interval_ms: join_result.heartbeat_interval_ms,
        valid_ms: join_result.lease_ms,
        assignment: Some(assignment(join_result.assignment)),
        coordinator_id: join_result.coordinator.map(|broker| broker.0),
    }
}

pub(crate) fn heartbeat_request(request: pb::HeartbeatRequest) -> HeartbeatRequest {
    HeartbeatRequest {
        group: request.group_id,
        member: MemberIdentity { id: request.member_id, epoch: MemberEpoch(request.member_epoch) },
        released: partitions_from_proto(request.released),
        subscription: RequestedSubscription { topics: request.topics, patterns: request.patterns },
        wait: Duration::from_millis(u64::from(request.wait_ms)),
    }
}

pub(crate) fn heartbeat_reply(heartbeat_reply: HeartbeatReply) -> pb::HeartbeatResponse {
    pb::HeartbeatResponse {
        member_epoch: heartbeat_reply.epoch.0,
        generation: heartbeat_reply.generation.0,
        valid_ms: heartbeat_reply.lease_ms,
        assignment: heartbeat_reply.assignment.map(assignment),
        coordinator_id: heartbeat_reply.coordinator.map(|broker| broker.0),
    }
}

fn assignment(assignment: MemberAssignment) -> pb::Assignment {
    let partition = |assigned: AssignedPartition| pb::AssignedPartition {
        topic: assigned.topic_partition.topic,
        partition: assigned.topic_partition.partition.0,
        since: assigned.assigned_epoch.0,
        committed_offset: assigned.committed.map(|offset| offset.0),
        leader_epoch: assigned.leader_epoch.map_or(0, |epoch| epoch.0),
        later: assigned.is_new_partition,
    };
    pb::Assignment {
        partitions: assignment.partitions.into_iter().map(partition).collect(),
        revoked: partitions_to_proto(assignment.revoked),
        paused: assignment.paused,
    }
}

pub(crate) fn commit_request(request: pb::CommitOffsetsRequest) -> CommitOffsetsRequest {
    let epoch = MemberEpoch(request.member_epoch);
    let offset = |commit: pb::PartitionCommit| PartitionCommit {
        topic_partition: topic_partition(commit.topic, commit.partition),
        offset: Offset(commit.offset),
        leader_epoch: (commit.leader_epoch != 0).then_some(LeaderEpoch(commit.leader_epoch)),
        metadata: commit.metadata,
    };
    CommitOffsetsRequest {
        group: request.group_id,
        member: non_empty(request.member_id).map(|id| MemberIdentity { id, epoch }),
        offsets: request.partitions.into_iter().map(offset).collect(),
    }
}

pub(crate) fn rejected_commits(rejected_commits: Vec<RejectedCommit>) -> pb::CommitOffsetsResponse {
    let to_proto = |rejected: RejectedCommit| pb::PartitionError {
        topic: rejected.topic_partition.topic,
        partition: rejected.topic_partition.partition.0,
        error: Some(rejected.error.into()),
    };
    pb::CommitOffsetsResponse { refused: rejected_commits.into_iter().map(to_proto).collect() }
}

pub(crate) fn fetch_offsets_response(offsets: Vec<CommittedOffset>) -> pb::FetchOffsetsResponse {
    let to_proto = |CommittedOffset { topic_partition: of, result }| {
        let base = pb::CommittedOffset { topic: of.topic, partition: of.partition.0, ..Default::default() };
        match result {
            Err(error) => pb::CommittedOffset { error: Some(error.into()), ..base },
            Ok(None) => base,
            Ok(Some(committed)) => pb::CommittedOffset {
                offset: Some(committed.offset.0),
                leader_epoch: committed.leader_epoch.map_or(0, |epoch| epoch.0),
                metadata: committed.metadata,
                time_ms: committed.time_ms,
                ..base
            },
        }
    };
    pb::FetchOffsetsResponse { partitions: offsets.into_iter().map(to_proto).collect() }
}
