//! Errors of the consumer group state machine. Like replies, they are deterministic and identical on every
//! broker.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, Offset, TopicIdPartition};

/// The reason why a group command was rejected. A rejected command changes nothing. New variants may only be
/// appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GroupError {
    /// The group does not exist.
    #[error("consumer group {group:?} does not exist", group = .group.0)]
    UnknownGroup {
        /// The requested group ID.
        group: GroupId,
    },
    /// The member is not in the group, or has been removed.
    #[error("member {member} is not in the group")]
    UnknownMember {
        /// The requested member ID.
        member: MemberId,
    },
    /// The member sent an epoch that was never issued to it.
    #[error("member epoch {requested} was never issued to this member; its current epoch is {current}")]
    FencedEpoch {
        /// Epoch in the request.
        requested: MemberEpoch,
        /// The member's current epoch.
        current: MemberEpoch,
    },
    /// The partition was assigned at a later epoch than the one in the request.
    #[error("stale member epoch {requested}: partition {} was assigned at epoch {assigned_epoch}", .topic_partition.partition)]
    StaleEpoch {
        /// The partition.
        topic_partition: TopicIdPartition,
        /// Epoch in the request.
        requested: MemberEpoch,
        /// The epoch at which the partition was assigned.
        assigned_epoch: MemberEpoch,
    },
    /// The member does not own the partition.
    #[error("the member does not own partition {}", .topic_partition.partition)]
    NotOwner {
        /// The partition.
        topic_partition: TopicIdPartition,
    },
    /// A non-member tried to commit while the group has members.
    #[error("the group has {}; only members can commit offsets", format_member_count(*.members))]
    MembersOnly {
        /// Number of members.
        members: u32,
    },
    /// The offset is lower than the committed offset.
    #[error("offset {requested} is lower than the committed offset {committed} of partition {}", .topic_partition.partition)]
    OffsetRegression {
        /// The partition.
        topic_partition: TopicIdPartition,
        /// Offset in the request.
        requested: Offset,
        /// Committed offset.
        committed: Offset,
    },
    /// Another live member uses the instance id.
    #[error("instance ID {instance:?} is in use by another live member")]
    InstanceInUse {
        /// The instance ID.
        instance: String,
    },
    /// The group has members.
    #[error("the group has {}", format_member_count(*.members))]
    NotEmpty {
        /// Number of members.
        members: u32,
    },
    /// A member owns the partition.
    #[error("partition {} is assigned to a member", .topic_partition.partition)]
    PartitionInUse {
        /// The partition.
        topic_partition: TopicIdPartition,
    },
    /// A size or count limit would be exceeded.
    #[error("{resource} are limited to {limit}")]
    LimitExceeded {
        /// The limited resource, as a plural phrase such as "members per group".
        resource: String,
        /// The limit.
        limit: u32,
    },
    /// The metadata string of an offset is too long.
    #[error("offset metadata is too large: {bytes} bytes (maximum {limit})")]
    MetadataTooLarge {
        /// The length of the metadata, in bytes.
        bytes: u32,
        /// The limit.
        limit: u32,
    },
    /// The partition does not exist, or its topic is deleted.
    #[error("topic {} has no partition {}", .topic_partition.topic, .topic_partition.partition)]
    UnknownPartition {
        /// The partition.
        topic_partition: TopicIdPartition,
    },
    /// The group has been used since the coordinator found it idle.
    #[error("the group is no longer idle")]
    NotIdle,
    /// The group's members use an incompatible protocol.
    #[error("inconsistent group protocol: the group's members {}", describe_protocol_mismatch(.protocol_type))]
    InconsistentProtocol {
        /// The members' classic protocol type. Empty if they do not use the classic protocol.
        protocol_type: String,
    },
    /// The request's generation does not match the classic group's generation.
    #[error("generation {requested} does not match the current generation {current}")]
    IllegalGeneration {
        /// Generation in the request.
        requested: i32,
        /// The group's current generation.
        current: i32,
    },
    /// Another process has taken over the instance id.
    #[error("fenced: another process has taken over instance ID {instance:?}")]
    FencedInstance {
        /// The instance ID.
        instance: String,
    },
    /// No member has the instance id.
    #[error("the group has no member with instance ID {instance:?}")]
    UnknownInstance {
        /// The instance ID.
        instance: String,
    },
    /// A classic group is rebalancing, and its members must rejoin.
    #[error("the group is rebalancing")]
    Rebalancing,
    /// The group cannot have both classic members and members of another protocol.
    #[error("the group cannot mix Kafka's classic protocol with another protocol, because {reason}")]
    NotConvertible {
        /// The cause, as a clause about the group.
        reason: String,
    },
}

fn describe_protocol_mismatch(protocol_type: &str) -> String {
    if protocol_type.is_empty() {
        return "do not use Kafka's classic protocol, or no common protocol was offered".to_owned();
    }
    format!(
        "use Kafka's classic protocol of type {protocol_type:?} and have no protocol in common with this \
         client"
    )
}

fn format_member_count(members: u32) -> String {
    if members == 1 { "1 member".to_owned() } else { format!("{members} members") }
}

impl GroupError {
    /// Creates a [`GroupError::LimitExceeded`] error.
    #[must_use]
    pub fn limit(resource: &str, limit: usize) -> Self {
        Self::LimitExceeded { resource: resource.to_owned(), limit: u32::try_from(limit).unwrap_or(u32::MAX) }
    }

    /// Fails unless `member` is the current `holder` of an instance ID.
    pub(super) fn check_instance_holder(
        instance: &str,
        holder: Option<MemberId>,
        member: MemberId,
    ) -> Result<(), Self> {
        match holder {
            Some(holder) if holder == member => Ok(()),
            Some(_) => Err(Self::FencedInstance { instance: instance.to_owned() }),
            None => Err(Self::UnknownInstance { instance: instance.to_owned() }),
        }
    }

    /// Returns the API error code for this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownGroup { .. } => ErrorCode::UnknownGroup,
            Self::UnknownMember { .. } => ErrorCode::UnknownMember,
            Self::FencedEpoch { .. } => ErrorCode::FencedMemberEpoch,
            Self::StaleEpoch { .. } => ErrorCode::StaleGeneration,
            Self::NotOwner { .. } | Self::MembersOnly { .. } => ErrorCode::NotOwner,
            Self::OffsetRegression { .. } => ErrorCode::CommitGoesBack,
            Self::InstanceInUse { .. } => ErrorCode::InstanceIdInUse,
            Self::NotEmpty { .. } | Self::PartitionInUse { .. } => ErrorCode::GroupNotEmpty,
            Self::LimitExceeded { .. } => ErrorCode::GroupLimit,
            Self::MetadataTooLarge { .. } => ErrorCode::CommitMetadataTooLarge,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotIdle => ErrorCode::Conflict,
            Self::InconsistentProtocol { .. } | Self::NotConvertible { .. } => ErrorCode::OtherGroupProtocol,
            Self::IllegalGeneration { .. } => ErrorCode::IllegalGeneration,
            Self::FencedInstance { .. } => ErrorCode::FencedInstanceId,
            Self::UnknownInstance { .. } => ErrorCode::UnknownMember,
            Self::Rebalancing => ErrorCode::RebalanceInProgress,
        }
    }
}

impl From<GroupError> for ApiError {
    fn from(error: GroupError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}
