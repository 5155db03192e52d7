//! Protobuf conversions for consumer group administration: listing, describing and resetting offsets.

use api::{
    DescribeGroupResult, GroupDescription, GroupDescriptions, GroupMember, GroupPartitionDescription,
    GroupSummary, PartitionResetResult, ResetOffsetsRequest, ResetPartitionSelection, ResetTarget,
};
use wire::api_error::ApiError;
use wire::ids::{MemberId, Offset, PartitionIndex};
use wire::pb;
use wire::pb::reset_offsets_request::To;

use super::invalid;

pub(crate) fn reset_request(request: pb::ResetOffsetsRequest) -> Result<ResetOffsetsRequest, ApiError> {
    let to = match request.to {
        Some(To::Earliest(true)) => ResetTarget::Earliest,
        Some(To::Latest(true)) => ResetTarget::Latest,
        Some(To::Offset(offset)) => ResetTarget::Offset(Offset(offset)),
        Some(To::TimestampMs(ms)) => ResetTarget::TimestampMs(ms),
        Some(To::ShiftBy(by)) => ResetTarget::ShiftBy(by),
        Some(To::BeforeEnd(count)) => ResetTarget::BeforeEnd(count),
        None | Some(To::Earliest(false) | To::Latest(false)) => {
            let message = "missing reset target: set one of earliest, latest, offset, timestamp_ms, before_end or \
                 shift_by";
            return Err(invalid(message));
        }
    };
    let scope = |scope: pb::ResetScope| ResetPartitionSelection {
        topic: scope.topic,
        partitions: scope.partitions.into_iter().map(PartitionIndex).collect(),
    };
    Ok(ResetOffsetsRequest {
        group: request.group_id,
        scope: request.scope.into_iter().map(scope).collect(),
        target: to,
        dry_run: request.dry_run,
    })
}

pub(crate) fn reset_response(offsets: Vec<PartitionResetResult>) -> pb::ResetOffsetsResponse {
    let to_proto = |reset: PartitionResetResult| pb::ResetOffset {
        topic: reset.topic_partition.topic,
        partition: reset.topic_partition.partition.0,
        before: reset.before.map(|offset| offset.0),
        after: reset.after.0,
        log_start_offset: reset.log_start.0,
        high_watermark: reset.high_watermark.0,
    };
    pb::ResetOffsetsResponse { partitions: offsets.into_iter().map(to_proto).collect() }
}

/// Converts a group summary to its protobuf form.
pub(crate) fn summary_to_proto(group: GroupSummary) -> pb::GroupSummary {
    pb::GroupSummary {
        assignor: group.assignor_name().to_owned(),
        group_id: group.id.0,
        state: group.phase.name().to_owned(),
        paused: group.paused,
        members: group.members,
        generation: group.generation.0,
        partitions: group.partitions,
        topics: group.topics,
        idle_since_ms: group.idle_since_ms.unwrap_or(0),
    }
}

pub(crate) fn group_descriptions(group_descriptions: GroupDescriptions) -> pb::DescribeGroupsResponse {
    let coordinator_id = group_descriptions.coordinator.map(|broker| broker.0);
    let to_proto = |DescribeGroupResult { id, result }| {
        let group = match result {
            Ok(description) => group(description),
            Err(error) => pb::GroupDescription {
                summary: Some(pb::GroupSummary { group_id: id.0, ..Default::default() }),
                error: Some(error.into()),
                ..Default::default()
            },
        };
        pb::GroupDescription { coordinator_id, ..group }
    };
    pb::DescribeGroupsResponse { groups: group_descriptions.groups.into_iter().map(to_proto).collect() }
}

fn group(group: GroupDescription) -> pb::GroupDescription {
    let last_rebalance = group.last_rebalance.map(|last| pb::LastRebalance {
        reason: last.reason.to_string(),
        time_ms: last.time_ms.unwrap_or(0),
        moved: last.moved,
    });
    pb::GroupDescription {
        summary: Some(summary_to_proto(group.summary)),
        epoch: group.epoch.0,
        last_rebalance,
        members: group.members.into_iter().map(member).collect(),
        partitions: group.partitions.into_iter().map(partition).collect(),
        lag_records: group.lag.map(|lag| lag.records),
        lag_ms: group.lag.map(|lag| lag.ms),
        lost_records: group.lag.map(|lag| lag.lost),
        ..Default::default()
    }
}

fn member(GroupMember { id, member, partitions, .. }: GroupMember) -> pb::GroupMember {
    pb::GroupMember {
        member_id: id.to_string(),
        instance_id: member.instance.unwrap_or_default(),
        client_id: member.client_id,
        host: member.host,
        topics: member.subscription.topics.iter().cloned().collect(),
        patterns: member.subscription.patterns.iter().map(ToString::to_string).collect(),
        assignor: member.assignor.map(|assignor| assignor.name().to_owned()).unwrap_or_default(),
        session_timeout_ms: member.session_timeout_ms,
        joined_ms: member.joined_ms,
        member_epoch: member.epoch.0,
        away: member.is_away,
        partitions,
    }
}

fn partition(partition: GroupPartitionDescription) -> pb::GroupPartition {
    let id_string = |member: Option<MemberId>| member.map(|id| id.to_string()).unwrap_or_default();
    let (position, error) = match partition.position {
        Some(Ok(position)) => (Some(position), None),
        Some(Err(error)) => (None, Some(error.into())),
        None => (None, None),
    };
    let committed = partition.committed.as_ref();
    pb::GroupPartition {
        topic: partition.topic_partition.topic,
        partition: partition.topic_partition.partition.0,
        member_id: id_string(partition.owner),
        next_member_id: id_string(partition.next_owner),
        committed_offset: committed.map(|committed| committed.offset.0),
        metadata: committed.map(|committed| committed.metadata.clone()).unwrap_or_default(),
        committed_ms: committed.map_or(0, |committed| committed.time_ms),
        log_start_offset: position.map(|position| position.log_start.0),
        high_watermark: position.map(|position| position.high_watermark.0),
        lag_records: position.map(|position| position.lag.records),
        lag_ms: position.map(|position| position.lag.ms),
        lost_records: position.map(|position| position.lag.lost),
        error,
    }
}
