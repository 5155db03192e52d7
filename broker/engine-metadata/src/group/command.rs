//! Commands of the consumer group state machine, and their replies.
//!
//! Variant and field order is part of the stored format, so new variants and fields may only be appended.
//! Golden tests in `metadata` check the encoding.

use serde::{Deserialize, Serialize};
use wire::ids::{Generation, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicIdPartition};

use super::assignor::Assignor;
use super::classic::{ClassicGroup, ClassicMember};
use super::error::GroupError;
use super::member::Subscription;
use super::rebalance_reason::RebalanceReason;
use super::regex_subscription::RegexMatchChange;

/// Adds a member to a group, or changes its subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCommand {
    /// The member ID, chosen at random by the client or the proposer. A retry carries the same ID, so it does
    /// not add a second member.
    pub member: MemberId,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The client ID that the client reported.
    pub client_id: String,
    /// The client's address.
    pub host: String,
    /// The topics that the member subscribes to.
    pub subscription: Subscription,
    /// The member's preferred assignor.
    pub assignor: Option<Assignor>,
    /// Session timeout, in milliseconds.
    pub session_timeout_ms: u32,
    /// True if the coordinator found that the current holder of the instance ID has stopped sending
    /// heartbeats, so that it may be replaced.
    pub take_over: bool,
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// The offset to commit for one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOffsetCommit {
    /// The partition.
    pub topic_partition: TopicIdPartition,
    /// The offset of the next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// An arbitrary string supplied by the consumer.
    pub metadata: String,
}

/// Commits the offsets of several partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetCommitCommand {
    /// The committing member and the latest epoch that it received. `None` for a non-member such as an admin
    /// tool, which may commit only while the group is empty.
    pub committer: Option<(MemberId, MemberEpoch)>,
    /// The offsets to commit. Each is accepted or rejected individually.
    pub offsets: Vec<PartitionOffsetCommit>,
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// The client that commits offsets through the Kafka protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitterIdentity {
    /// An admin tool, or a consumer with manually assigned partitions. It may commit only while the group is
    /// empty.
    NonMember,
    /// A member that uses the classic protocol.
    Classic {
        /// The member ID.
        member: MemberId,
        /// The generation that the member last received.
        generation: i32,
    },
    /// A member that uses broker-side assignment.
    Member {
        /// The member ID.
        member: MemberId,
        /// The latest epoch that the member received.
        epoch: MemberEpoch,
    },
    /// A Kafka member that uses broker-side assignment. With its current epoch, it may also commit partitions that it
    /// does not own. Requires feature level 14.
    KafkaMember {
        /// The member ID.
        member: MemberId,
        /// The latest epoch that the member received.
        epoch: MemberEpoch,
    },
}

/// Commits offsets with Kafka semantics, which allow an offset to move backwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaCommitCommand {
    /// The committing client.
    pub committer: CommitterIdentity,
    /// The offsets to commit. Each is accepted or rejected individually.
    pub offsets: Vec<PartitionOffsetCommit>,
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// A command that changes one consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// A member joins or changes its subscription; the first join creates the group.
    Join(JoinCommand),
    /// A member has stopped reading the partitions that it was asked to release at `epoch`.
    Release {
        /// The member ID.
        member: MemberId,
        /// The latest epoch that the member received.
        epoch: MemberEpoch,
        /// The released partitions.
        partitions: Vec<TopicIdPartition>,
    },
    /// A member leaves.
    Leave {
        /// The member ID.
        member: MemberId,
        /// True for a static member that will return: it keeps its partitions until its session times out.
        keep_assignment: bool,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// A member's session timed out.
    Expire {
        /// The member ID.
        member: MemberId,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Commits offsets.
    Commit(OffsetCommitCommand),
    /// Resets offsets to arbitrary values, including earlier ones. The partitions' owners resume from the new
    /// offsets. Rejected if a Kafka member would overwrite them.
    Reset {
        /// The partitions, each with the offset of the next record to read.
        offsets: Vec<(TopicIdPartition, Offset)>,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Deletes the offsets of partitions that have no owner.
    DeleteOffsets {
        /// The partitions whose offsets are deleted.
        partitions: Vec<TopicIdPartition>,
    },
    /// Deletes a group that has no members.
    Delete,
    /// Pauses or resumes reading; members keep their partitions.
    SetPaused {
        /// True to pause.
        paused: bool,
    },
    /// Deletes a group that has had neither members nor commits since a given time.
    DeleteIfIdle {
        /// The start of the idle period as seen by the coordinator. The group is kept if it has been used
        /// since.
        idle_since_ms: i64,
    },
    /// Stores the state of a classic-protocol group after a rebalance. Requires feature level 10.
    StoreClassic {
        /// The complete group state, with all members.
        group: ClassicGroup,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Removes members from a classic-protocol group. Requires feature level 10.
    RemoveClassic {
        /// The members to remove.
        members: Vec<MemberId>,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Commits offsets with Kafka semantics. Requires feature level 10.
    CommitAsKafka(KafkaCommitCommand),
    /// A partition's log start offset has advanced: records below it that the group has not committed are
    /// added to its `UnconsumedRecordLoss`. The metadata state applies this command itself, because the total is
    /// stored outside the group. Requires feature level 12.
    RecordLoss {
        /// The partition.
        topic_partition: TopicIdPartition,
        /// The new log start offset.
        log_start: Offset,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// A classic member joins or rejoins a group with broker-side assignment. Requires feature level 13.
    JoinMixed {
        /// The member ID.
        member: MemberId,
        /// True if the coordinator has generated the ID for this request.
        is_new_id: bool,
        /// The member's settings and protocols. `joined_ms` is the time of the request.
        details: ClassicMember,
    },
    /// Like [`GroupCommand::StoreClassic`], but rejected if the broker has assigned the group's partitions in the
    /// meantime. Requires feature level 13.
    StoreClassicAtEpoch {
        /// The complete group state, with all members.
        group: ClassicGroup,
        /// The group epoch at which the coordinator loaded the classic group.
        epoch: MemberEpoch,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Like [`GroupCommand::Join`], for a Kafka client with `group.protocol=consumer` that may read. Sets
    /// [`super::Member::is_kafka_reader`], which `Join` clears. Requires feature level 14.
    JoinAsKafka(JoinCommand),
    /// Like [`GroupCommand::Join`], for a Kafka client with `group.protocol=consumer`. Also sets its regular expression,
    /// and changes the topics that match it. Requires feature level 17.
    JoinWithRegex {
        /// The member, with the topics that it has named.
        join: JoinCommand,
        /// Sets [`super::Member::is_kafka_reader`].
        is_kafka_reader: bool,
        /// The expression, and the change to its matches.
        change: RegexMatchChange,
    },
}

/// The fields that the variants of a join have together.
#[derive(Clone, Copy)]
pub(crate) struct JoinFields<'a> {
    pub(crate) join: &'a JoinCommand,
    pub(super) is_kafka_reader: bool,
    pub(super) change: Option<&'a RegexMatchChange>,
}

impl<'a> From<&'a JoinCommand> for JoinFields<'a> {
    fn from(join: &'a JoinCommand) -> Self {
        Self { join, is_kafka_reader: false, change: None }
    }
}

/// An offset that was rejected from a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedOffset {
    /// The index of the offset in the commit.
    pub index: u32,
    /// The reason for the rejection.
    pub error: GroupError,
}

/// The result of a successful [`GroupCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReply {
    /// The command succeeded and returns no data.
    Done,
    /// The member has joined the group.
    Joined {
        /// The member epoch, which is sent to the member with its assignment.
        epoch: MemberEpoch,
        /// Number of rebalances of the group so far.
        generation: Generation,
    },
    /// All offsets were committed except the rejected ones.
    Committed {
        /// The rejected offsets, in commit order.
        rejected: Vec<RejectedOffset>,
    },
}

/// When to rebalance a group after a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebalanceTiming {
    /// Rebalance as part of the command.
    Immediate,
    /// Rebalance once for a batch of changes. [`RebalanceStatus::Deferred`] carries the pending rebalance.
    Batched,
}

/// A rebalance that was deferred after a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRebalance {
    /// The most recent change.
    pub(super) reason: RebalanceReason,
    /// The time of the change according to the coordinator's wall clock, as Unix time in milliseconds.
    pub(super) time_ms: i64,
}

/// Whether applying a command rebalanced the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebalanceStatus {
    /// The command did not trigger a rebalance.
    NotNeeded,
    /// The group was rebalanced, which also satisfies any pending rebalance.
    Completed,
    /// The rebalance was deferred. The caller must run it before the group's state becomes visible.
    Deferred(PendingRebalance),
}

impl GroupCommand {
    /// Returns the fields of the join of a member whose partitions the broker assigns.
    pub(crate) fn as_join(&self) -> Option<JoinFields<'_>> {
        match self {
            Self::Join(join) => Some(join.into()),
            Self::JoinAsKafka(join) => Some(JoinFields { join, is_kafka_reader: true, change: None }),
            Self::JoinWithRegex { join, is_kafka_reader, change } => {
                Some(JoinFields { join, is_kafka_reader: *is_kafka_reader, change: Some(change) })
            }
            _ => None,
        }
    }

    /// Returns true if the command may be applied while a rebalance is pending: it changes the members,
    /// pauses or resumes the group, or releases partitions that a member was asked to release.
    pub fn may_precede_rebalance(&self) -> bool {
        matches!(
            self,
            Self::Join(_)
                | Self::JoinAsKafka(_)
                | Self::JoinWithRegex { .. }
                | Self::Release { .. }
                | Self::Leave { .. }
                | Self::Expire { .. }
                | Self::SetPaused { .. }
        )
    }

    /// Returns true if the command changes only committed offsets or loss counts.
    pub fn is_commit(&self) -> bool {
        matches!(self, Self::Commit(_) | Self::CommitAsKafka(_) | Self::RecordLoss { .. })
    }

    /// True if it is safe to apply the command again when the outcome of the first attempt is unknown.
    pub fn is_retry_safe(&self) -> bool {
        // Between two attempts, another client may have committed offsets, or paused or recreated the group.
        !matches!(
            self,
            Self::Reset { .. }
                | Self::DeleteOffsets { .. }
                | Self::Delete
                | Self::SetPaused { .. }
                | Self::CommitAsKafka(_)
                | Self::JoinMixed { .. }
        )
    }
}
