//! Consumer groups as a pure state machine: members, partition assignment, and committed offsets.
//!
//! The state machine is independent of Raft and of the metadata state that hosts it. It takes commands and a
//! view of the topics, and returns replies. Rebalances are incremental, with no join barrier: members
//! continue to read the partitions that they keep, and a partition moves to its new owner only after the old
//! owner has released it or left the group (as in KIP-848).
//!
//! **Invariant** (I12): a partition has at most one owner. A commit succeeds only if the member owns the
//! partition and has received the epoch of that assignment. Committed offsets move backwards only through
//! [`GroupCommand::Reset`], or if a Kafka client commits an earlier offset.
//!
//! If all members use Kafka's classic protocol, they assign partitions among themselves (see [`classic`]). In a
//! mixed group, the broker assigns their partitions too. In both cases, their commits are fenced by generation
//! instead of ownership. All protocols share the group's committed offsets.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O. A rejected command changes nothing.

mod assignor;
pub mod classic;
mod command;
mod committed_offsets;
mod consumer_group;
mod error;
mod group_members;
mod member;
mod mixed_group;
mod partition_ownership;
mod rebalance_reason;
mod record_loss;
mod regex_subscription;
mod registry;
mod registry_index;
mod size_accounting;
#[cfg(test)]
mod tests;
mod topic_catalog;

pub use assignor::Assignor;
pub use command::{
    CommitterIdentity, GroupCommand, GroupReply, JoinCommand, KafkaCommitCommand, OffsetCommitCommand,
    PartitionOffsetCommit, PendingRebalance, RebalanceStatus, RebalanceTiming, RejectedOffset,
};
pub use committed_offsets::{NO_OFFSET, OffsetAndMetadata, RESET_TO_EARLIEST, TopicOffsets, is_negative};
pub use consumer_group::{Group, GroupPhase, RebalanceSummary};
pub use error::GroupError;
pub use group_members::GroupMembers;
pub use member::{ClassicMembership, Member, Subscription};
pub use partition_ownership::{GroupAssignment, OwningGroupMember, PartitionOwnership};
pub use rebalance_reason::RebalanceReason;
pub use record_loss::{
    RecordLossByPartition, ReportedLogStart, UnconsumedRecordLoss, skips_to_initial_offset,
};
pub use regex_subscription::{RegexMatchChange, TopicRegex};
pub use registry::{ConsumerGroupRegistry, GroupWithOffsets};
pub use size_accounting::GroupLimits;
pub use topic_catalog::{CatalogTopic, TopicCatalog};

/// Maximum number of members in a group.
pub const MEMBERS_MAX: usize = 5_000;
/// Maximum number of topics and patterns in a subscription.
pub const SUBSCRIPTIONS_MAX: usize = 1_000;
/// Maximum length of the metadata string of a committed offset, in bytes.
pub const COMMIT_METADATA_BYTES_MAX: usize = 4_096;
/// Maximum length of a group id, instance id, client id or host, in bytes.
pub const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;
/// Maximum size of all names and patterns in a subscription, in bytes.
pub const SUBSCRIPTION_BYTES_MAX: usize = 64 << 10;
/// Maximum size of one group's members and assignment, in bytes. A group can exceed it, because the
/// assignment also grows when topics gain partitions.
pub const GROUP_BYTES_MAX: usize = 8 << 20;
