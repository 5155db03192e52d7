//! Why a group refuses a command. Refusals are replicated like replies and are the same on every broker.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, Offset, TopicIdPartition};

/// Why a command was refused. Nothing was changed. New variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GroupError {
    /// The group does not exist.
    #[error("consumer group {group:?} does not exist", group = .group.0)]
    UnknownGroup {
        /// The requested id.
        group: GroupId,
    },
    /// The member does not exist, or no longer does.
    #[error("member {member} is not in the group")]
    UnknownMember {
        /// The requested id.
        member: MemberId,
    },
    /// The member sent an epoch that it was never told.
    #[error("member epoch {given} was never issued to this member; its current epoch is {known}")]
    FencedEpoch {
        /// Epoch in the request.
        given: MemberEpoch,
        /// Epoch that it was last told.
        known: MemberEpoch,
    },
    /// The partition was reassigned since.
    #[error("stale member epoch {given}: partition {} was assigned at epoch {since}", .topic_partition.partition)]
    Stale {
        /// The partition.
        at: TopicIdPartition,
        /// Epoch in the request.
        given: MemberEpoch,
        /// Epoch at which it was assigned.
        since: MemberEpoch,
    },
    /// The member does not own the partition.
    #[error("the member does not own partition {}", .topic_partition.partition)]
    NotOwner {
        /// The partition.
        at: TopicIdPartition,
    },
    /// A commit without a member id while the group has members.
    #[error("the group has {}; only members can commit offsets", format_member_count(*.members))]
    MembersOnly {
        /// Number of members.
        members: u32,
    },
    /// The offset is before the committed one.
    #[error("offset {given} is lower than the committed offset {committed} of partition {}", .topic_partition.partition)]
    GoesBack {
        /// The partition.
        at: TopicIdPartition,
        /// Offset in the request.
        given: Offset,
        /// Committed offset.
        committed: Offset,
    },
    /// Another live member uses the instance id.
    #[error("instance ID {instance:?} is in use by another live member")]
    InstanceInUse {
        /// The id.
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
    Owned {
        /// The partition.
        at: TopicIdPartition,
    },
    /// A limit is reached.
    #[error("{what} are limited to {most}")]
    Limit {
        /// What is limited.
        what: String,
        /// The limit.
        most: u32,
    },
    /// The text that comes with an offset is too long.
    #[error("offset metadata is too large: {bytes} bytes (maximum {most})")]
    MetadataTooLarge {
        /// Its length.
        bytes: u32,
        /// The limit.
        most: u32,
    },
    /// The partition does not exist, or its topic is deleted.
    #[error("topic {} has no partition {}", .topic_partition.topic, .topic_partition.partition)]
    UnknownPartition {
        /// The partition.
        at: TopicIdPartition,
    },
    /// The group was used in the meantime.
    #[error("the group is no longer idle")]
    NotIdle,
    /// The members of the group speak another protocol.
    #[error("inconsistent group protocol: the group's members {}", describe_protocol_mismatch(.protocol_type))]
    OtherProtocol {
        /// Type of Kafka's classic protocol that they speak; empty if it is not that one.
        spoken: String,
    },
    /// The member of a classic group is of another generation.
    #[error("generation {given} does not match the current generation {known}")]
    IllegalGeneration {
        /// Generation in the request.
        given: i32,
        /// The present one.
        known: i32,
    },
    /// Another process has taken over the instance id.
    #[error("fenced: another process has taken over instance ID {instance:?}")]
    FencedInstance {
        /// The id.
        instance: String,
    },
    /// No member has the instance id.
    #[error("the group has no member with instance ID {instance:?}")]
    UnknownInstance {
        /// The id.
        instance: String,
    },
    /// The members of a classic group have to join again.
    #[error("the group is rebalancing")]
    Rebalancing,
}

fn others(spoken: &str) -> String {
    if spoken.is_empty() {
        return "do not use Kafka's classic protocol, or no common protocol was offered".to_owned();
    }
    format!("use Kafka's classic protocol of type {spoken:?} and have no protocol in common with this client")
}

fn count(members: u32) -> String {
    if members == 1 { "1 member".to_owned() } else { format!("{members} members") }
}

impl GroupError {
    /// There are as many of something as there may be.
    #[must_use]
    pub fn limit(what: &str, most: usize) -> Self {
        Self::Limit { what: what.to_owned(), most: u32::try_from(most).unwrap_or(u32::MAX) }
    }

    /// Its code in the error table.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownGroup { .. } => ErrorCode::UnknownGroup,
            Self::UnknownMember { .. } => ErrorCode::UnknownMember,
            Self::FencedEpoch { .. } => ErrorCode::FencedMemberEpoch,
            Self::Stale { .. } => ErrorCode::StaleGeneration,
            Self::NotOwner { .. } | Self::MembersOnly { .. } => ErrorCode::NotOwner,
            Self::GoesBack { .. } => ErrorCode::CommitGoesBack,
            Self::InstanceInUse { .. } => ErrorCode::InstanceIdInUse,
            Self::NotEmpty { .. } | Self::Owned { .. } => ErrorCode::GroupNotEmpty,
            Self::Limit { .. } => ErrorCode::GroupLimit,
            Self::MetadataTooLarge { .. } => ErrorCode::CommitMetadataTooLarge,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotIdle => ErrorCode::Conflict,
            Self::OtherProtocol { .. } => ErrorCode::OtherGroupProtocol,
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
