//! Commands of a group and their results.
//!
//! New variants and fields are only ever appended, since their order is the stored format. Golden bytes in
//! the tests of `metadata` check it.

use serde::{Deserialize, Serialize};
use wire::ids::{Generation, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicIdPartition};

use super::assignor::Assignor;
use super::cause::Cause;
use super::classic::ClassicGroup;
use super::error::GroupError;
use super::member::Subscription;

/// A member joins or changes its subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Chosen at random by the client or the proposer. A retry carries the same id and so finds its own
    /// member.
    pub member: MemberId,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The client's own name for itself.
    pub client_id: String,
    /// Address that it connects from.
    pub host: String,
    /// Topics that it reads.
    pub subscription: Subscription,
    /// Its preferred assignor.
    pub assignor: Option<Assignor>,
    /// Session timeout. Unit: ms.
    pub session_timeout_ms: u32,
    /// The coordinator found that the current holder of the instance id is silent, so it may be replaced.
    pub take_over: bool,
    /// Time agreed by the brokers. Unit: ms since 1970.
    pub time_ms: i64,
}

/// One partition of a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOffset {
    /// The partition.
    pub at: TopicIdPartition,
    /// The next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Text chosen by the consumer.
    pub metadata: String,
}

/// Commits the offsets of several partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The member and the epoch that it was last told; `None` for a tool, which may commit only while the
    /// group has no members.
    pub by: Option<(MemberId, MemberEpoch)>,
    /// The offsets; each is accepted or refused individually.
    pub offsets: Vec<CommitOffset>,
    /// Time agreed by the brokers. Unit: ms since 1970.
    pub time_ms: i64,
}

/// Who commits through Kafka's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Committer {
    /// A tool, or a consumer that chooses its partitions itself: while the group has no members.
    Nobody,
    /// A member of the classic protocol.
    Classic {
        /// The member.
        member: MemberId,
        /// The generation that it was told.
        generation: i32,
    },
    /// A member of the protocol in which the broker assigns.
    Member {
        /// The member.
        member: MemberId,
        /// The epoch that it was last told.
        epoch: MemberEpoch,
    },
}

/// Commits offsets as a Kafka client does, who may also go back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaCommit {
    /// Who commits.
    pub by: Committer,
    /// The offsets; each is accepted or refused individually.
    pub offsets: Vec<CommitOffset>,
    /// Time agreed by the brokers. Unit: ms since 1970.
    pub time_ms: i64,
}

/// One change of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// A member joins or changes its subscription; the first join creates the group.
    Join(Join),
    /// A member has stopped reading these partitions, as it was told to at `epoch`.
    Release {
        /// The member.
        member: MemberId,
        /// The epoch that it was last told.
        epoch: MemberEpoch,
        /// The partitions.
        partitions: Vec<TopicIdPartition>,
    },
    /// A member leaves.
    Leave {
        /// The member.
        member: MemberId,
        /// True for a static member that will return: it keeps its partitions until its session times out.
        keep_place: bool,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A member's session timed out.
    Expire {
        /// The member.
        member: MemberId,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Commits offsets.
    Commit(Commit),
    /// Sets offsets to any value, also backwards. The partitions' owners restart from there.
    Reset {
        /// The partitions, each with the next record to read.
        offsets: Vec<(TopicIdPartition, Offset)>,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Deletes the offsets of partitions that have no owner.
    DeleteOffsets {
        /// The partitions.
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
    Forget {
        /// The time that the coordinator saw; the group is kept if it was used later.
        idle_since_ms: i64,
    },
    /// The members of the classic protocol have met: they stand as this from now on. Since level 10.
    KeepClassic {
        /// All of them.
        group: ClassicGroup,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Members of the classic protocol are gone. Since level 10.
    RemoveClassic {
        /// The members.
        members: Vec<MemberId>,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Commits offsets as a Kafka client does. Since level 10.
    CommitAsKafka(KafkaCommit),
    /// A partition's log start moves: records below it that the group has not committed are added to its [`super::Loss`]. The
    /// metadata state applies this itself, because the total is stored beside the group. Since level 12.
    RecordLoss {
        /// The partition.
        at: TopicIdPartition,
        /// The new log start.
        log_start: Offset,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
}

/// A partition whose commit was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// Index in the commit.
    pub at: u32,
    /// Why.
    pub error: GroupError,
}

/// Result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReply {
    /// Done, with nothing to report.
    Done,
    /// The member is in the group.
    Joined {
        /// The epoch that it is told together with its assignment.
        epoch: MemberEpoch,
        /// Number of rebalances of the group so far.
        generation: Generation,
    },
    /// All offsets were committed except these.
    Committed {
        /// In the order of the commit.
        refused: Vec<Refused>,
    },
}

/// When a group rebalances after its members changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// Immediately.
    Now,
    /// Once for several changes that arrive together; [`Rebalanced::Later`] holds the pending rebalance.
    Together,
}

/// A rebalance that is still due after a change of members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owed {
    /// The last change.
    pub(super) cause: Cause,
    /// When it happened, by the coordinator's wall clock. Unit: ms since 1970.
    pub(super) time_ms: i64,
}

/// Whether a group was rebalanced with a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rebalanced {
    /// It was not.
    Not,
    /// It was, which covers any rebalance that was due before.
    Now,
    /// The caller must run this rebalance before anybody sees the group.
    Later(Owed),
}

impl GroupCommand {
    /// True if the command may be applied while a rebalance is due: it changes the members, or releases
    /// partitions that a member was told to release.
    pub fn may_precede_rebalance(&self) -> bool {
        matches!(
            self,
            Self::Join(_)
                | Self::Release { .. }
                | Self::Leave { .. }
                | Self::Expire { .. }
                | Self::SetPaused { .. }
        )
    }

    /// True if nothing but offsets or losses changes.
    pub fn is_commit(&self) -> bool {
        matches!(self, Self::Commit(_) | Self::CommitAsKafka(_) | Self::RecordLoss { .. })
    }

    /// True if it is safe to apply the command again when the outcome of the first attempt is unknown.
    pub fn is_retry_safe(&self) -> bool {
        // Between two attempts somebody else may have committed, paused, or recreated the group.
        !matches!(
            self,
            Self::Reset { .. }
                | Self::DeleteOffsets { .. }
                | Self::Delete
                | Self::SetPaused { .. }
                | Self::CommitAsKafka(_)
        )
    }
}
