//! Consumer groups as a pure state machine: members, partition assignment, and committed offsets.
//!
//! It knows neither Raft nor the metadata that hosts it: commands and a view of the topics go in, replies
//! come out. There is no join barrier: members keep reading the partitions that they
//! keep, and a partition goes to its new owner only after the old one released it or left the group (as in
//! KIP-848).
//!
//! **Invariant** (I12): a partition has at most one owner; a commit succeeds only if its member owns the
//! partition and was told so after it was assigned; committed offsets go back only through
//! [`GroupCommand::Reset`], or if a Kafka client commits an earlier one.
//!
//! Members of Kafka's classic protocol are no part of that: they share out partitions among themselves ([`classic`]). A group has
//! members of one kind at a time, and one table of offsets for all.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O. A refused command changes nothing.

mod assignment;
mod assignor;
mod catalog;
mod cause;
pub mod classic;
mod command;
mod error;
mod loss;
mod member;
mod offsets;
mod one;
mod registry;
mod size;
#[cfg(test)]
mod tests;

pub use assignment::{Assignment, Owner, Slot};
pub use assignor::Assignor;
pub use catalog::{TopicCatalog, TopicShape};
pub use cause::Cause;
pub use command::{
    Commit, CommitOffset, Committer, GroupCommand, GroupReply, Join, KafkaCommit, Owed, Rebalanced, Refused,
    Sharing,
};
pub use error::GroupError;
pub use loss::{Loss, Losses};
pub use member::{Member, Subscription};
pub use offsets::{Committed, TopicOffsets};
pub use one::{Group, Phase, Rebalance};
pub use registry::{GroupEntry, Groups};

/// Maximum number of groups in a cluster. Every broker keeps all of them in memory.
pub const GROUPS_MAX: usize = 10_000;
/// Maximum number of members in a group.
pub const MEMBERS_MAX: usize = 1_000;
/// Maximum number of topics and patterns in a subscription.
pub const SUBSCRIPTIONS_MAX: usize = 1_000;
/// Maximum length of the text that comes with a committed offset, in bytes.
pub const COMMIT_METADATA_BYTES_MAX: usize = 4_096;
/// Maximum length of a group id, instance id, client id or host, in bytes.
pub const NAME_BYTES_MAX: usize = 249;
/// Maximum size of all names and patterns in a subscription, in bytes.
pub const SUBSCRIPTION_BYTES_MAX: usize = 64 << 10;
/// Maximum size of one group's members and assignment, in bytes. They are stored as one value, which may have
/// 16 MiB; the rest is reserve, because the assignment also grows when topics do.
pub const GROUP_BYTES_MAX: usize = 8 << 20;
/// Maximum size of all groups, in bytes: every broker has them in memory and in its snapshots.
pub const GROUPS_BYTES_MAX: usize = 64 << 20;
