//! The consumer group layer: membership, heartbeats, committed offsets and lag. Any broker accepts these
//! requests; the metadata leader is the group coordinator.
//!
//! Requests carry names and ids exactly as clients sent them. They are validated here, once for all protocol
//! frontends.

pub(crate) mod committed_offsets;
mod consumed_topics;
mod describe;
mod describe_classic_members;
mod description_types;
mod group_admin;
mod group_changes;
mod join_heartbeat_leave;
pub(crate) mod kafka;
mod lag;
mod lag_metrics;
pub(crate) mod leader_offset_ranges;
mod member_assignment_view;
pub(crate) mod offset_range_rpc;
mod offset_reset;
mod subscription_authorization;
mod validate;

use std::sync::Arc;
use std::time::Duration;

use engine::group::{Group, GroupCommand, GroupError};
use engine::metadata::command::{Command, CommandReply};
use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, MemberEpoch, MemberId};

use crate::RequestContext;
use crate::access::AccessLayer;
use crate::groups::kafka::regex_subscriptions::RegexEvaluations;
use crate::groups::kafka::requested_topics::UnstoredRequests;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;

pub use committed_offsets::{
    CommitOffsetsRequest, CommittedOffset, DeleteOffsetsRequest, FetchOffsetsRequest, PartitionCommit,
    RejectedCommit,
};
pub(crate) use committed_offsets::{OffsetCommitProtocol, native_committer, resolve_commit};
pub(crate) use consumed_topics::unsubscribed_topics;
pub(crate) use describe::group_topics;
pub use describe::{DescribeGroupResult, DescribeGroupsRequest, GroupDescriptions, GroupListQuery};
pub use description_types::{
    ConsumerLag, GroupDescription, GroupMember, GroupPartitionDescription, GroupPartitionLag, GroupSummary,
};
pub use group_admin::{DeleteGroupRequest, PauseGroupRequest};
pub(crate) use group_changes::{commit_progress, member_changes};
pub use join_heartbeat_leave::{
    HeartbeatReply, HeartbeatRequest, JoinGroupReply, JoinGroupRequest, LeaveGroupRequest, MemberIdentity,
};
pub(crate) use leader_offset_ranges::{OffsetRangeQuery, oldest_unread_age_ms};
pub use member_assignment_view::{AssignedPartition, MemberAssignment};
pub(crate) use offset_reset::compute_reset;
pub use offset_reset::{PartitionResetResult, ResetOffsetsRequest, ResetPartitionSelection, ResetTarget};
pub use subscription_authorization::RequestedSubscription;
pub(crate) use validate::{
    MAX_REQUEST_PARTITIONS, SESSION_TIMEOUT_RANGE_MS, parse_group_id, resolve_partition, validate_name,
    validate_optional_name,
};

/// The API layer for consumer groups. Cheap to clone.
#[derive(Clone)]
pub struct ConsumerGroupLayer {
    pub(crate) access: AccessLayer,
    pub(crate) routing: Arc<RoutingLayer>,
    pub(crate) records: Arc<RecordsLayer>,
    pub(crate) regex_evaluations: Arc<RegexEvaluations>,
    pub(crate) unstored_requests: Arc<UnstoredRequests>,
}

impl ConsumerGroupLayer {
    pub(crate) fn new(records: Arc<RecordsLayer>) -> Self {
        Self {
            access: records.access.clone(),
            routing: records.routing.clone(),
            records,
            regex_evaluations: Arc::default(),
            unstored_requests: Arc::default(),
        }
    }

    /// The broker that members should send their requests to.
    pub(crate) fn coordinator(&self) -> Option<BrokerId> {
        self.access.deps().metadata.coordinator()
    }

    /// Applies a command to a group. When this returns, the local metadata image includes the change.
    pub(crate) async fn change_group(
        &self,
        id: &GroupId,
        command: GroupCommand,
        deadline: Instant,
    ) -> Result<CommandReply, ApiError> {
        self.access.propose_metadata(Command::Group { id: id.clone(), command }, deadline).await
    }

    /// Reports a join that a limit has rejected to `explain`. Returns true if the error is of that kind.
    pub(crate) fn record_if_group_limit(
        &self,
        context: &RequestContext,
        group: &GroupId,
        error: &ApiError,
    ) -> bool {
        let is_limit = error.code == ErrorCode::GroupLimit;
        if is_limit {
            self.access.record_rejection(context, (ResourceKind::Group, &group.0), error);
        }
        is_limit
    }

    /// Renews a member's session at the coordinator, then waits until the local metadata image has caught up
    /// with the coordinator's. Returns the lease: how long the member may assume that it is still in the
    /// group.
    pub(crate) async fn renew_member_session(
        &self,
        group: &GroupId,
        member: MemberId,
        deadline: Instant,
    ) -> Result<Duration, ApiError> {
        let metadata = &self.access.deps().metadata;
        let renewal = metadata.send_heartbeat(group.clone(), member, deadline).await?;
        if !metadata.wait_for_version(renewal.index, deadline).await {
            let message =
                format!("the metadata on broker {} is lagging behind the controller", self.access.broker_id);
            return Err(ApiError::new(ErrorCode::NotCoordinator, message).retry_after_ms(100));
        }
        match renewal.lease {
            Some(lease) => Ok(lease),
            // Use the image to report whether the whole group or only the member no longer exists.
            None => {
                find_member(&metadata.image(), group, member)?;
                Err(GroupError::UnknownMember { member }.into())
            }
        }
    }
}

/// A group member together with its group, borrowed from a metadata image.
struct BorrowedGroupMember<'a> {
    group_id: &'a GroupId,
    group: &'a Group,
    entry: &'a engine::group::GroupWithOffsets,
    id: MemberId,
    member: &'a engine::group::Member,
}

impl BorrowedGroupMember<'_> {
    /// The epoch to report to the member.
    fn epoch(&self) -> MemberEpoch {
        self.member.epoch
    }
}

fn find_member<'a>(
    image: &'a MetadataImage,
    group: &'a GroupId,
    id: MemberId,
) -> Result<BorrowedGroupMember<'a>, GroupError> {
    let entry = image.consumer_groups.get(group);
    let entry = entry.ok_or_else(|| GroupError::UnknownGroup { group: group.clone() })?;
    let member = entry.group.members.get(&id).ok_or(GroupError::UnknownMember { member: id })?;
    Ok(BorrowedGroupMember { group_id: group, group: &entry.group, entry, id, member })
}
