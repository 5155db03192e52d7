//! A group as people see it.

use engine::group::{Assignor, Committed, Loss, Member, Phase, Rebalance};
use wire::api_error::ApiError;
use wire::ids::{Generation, GroupId, MemberEpoch, MemberId, Offset, TopicPartition};

/// A group in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    /// Its id.
    pub id: GroupId,
    /// Where it stands.
    pub phase: Phase,
    /// Its members do not read.
    pub paused: bool,
    /// Number of its members.
    pub members: u32,
    /// How its partitions are shared out by the brokers.
    pub assignor: Assignor,
    /// How its members share them out, where they do that themselves: what they have agreed on in Kafka's classic protocol.
    pub own_assignor: Option<String>,
    /// Rebalances so far.
    pub generation: Generation,
    /// Number of partitions of the topics that it reads.
    pub partitions: u32,
    /// Names of the topics of which it has a partition or an offset.
    pub topics: Vec<String>,
    /// Since when it has neither members nor commits; `None` = it has members. Unit: ms since 1970.
    pub idle_since_ms: Option<i64>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// Its id.
    pub id: MemberId,
    /// What it said of itself.
    pub member: Member,
    /// Number of partitions that it owns.
    pub partitions: u32,
}

/// A group with its members and partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group in one line.
    pub summary: GroupSummary,
    /// Changes of its assignment so far.
    pub epoch: MemberEpoch,
    /// Its last rebalance.
    pub last_rebalance: Option<Rebalance>,
    /// Its members.
    pub members: Vec<GroupMember>,
    /// Its partitions.
    pub partitions: Vec<GroupPartition>,
    /// How far it is behind; `None` = nobody asked, or a leader did not answer.
    pub lag: Option<Lag>,
}

/// A partition that a group reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPartition {
    /// The partition.
    pub of: TopicPartition,
    /// Who owns it.
    pub owner: Option<MemberId>,
    /// Who gets it once the owner has let go.
    pub next_owner: Option<MemberId>,
    /// What is committed.
    pub committed: Option<Committed>,
    /// It came after the group began, which reads it from its first record.
    pub is_later: bool,
    /// The records that the group is recorded to have lost here.
    pub loss: Loss,
    /// How far the group is behind here, by the word of the partition's leader; `None` = nobody asked.
    pub position: Option<Result<GroupPosition, ApiError>>,
}

/// Where a group stands in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupPosition {
    /// First offset that is stored.
    pub log_start: Offset,
    /// First offset that cannot be read yet.
    pub high_watermark: Offset,
    /// How far the group is behind.
    pub lag: Lag,
    /// False if the group has read everything, even if `lag` still counts transaction markers and aborted records.
    pub has_unread: bool,
}

/// Lag of one partition, or of several: records add up, the longest time counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lag {
    /// Records that are stored and not committed.
    pub records: u64,
    /// Age of the oldest of them; 0 = there is none.
    pub ms: u64,
    /// Records that were removed before they were committed, in total.
    pub lost: u64,
}

impl Lag {
    /// The lag of a partition whose next record is `next`; what was removed from its log is lost.
    pub(super) fn of(next: u64, log_start: u64, high_watermark: u64, age_ms: Option<u64>) -> Self {
        let records = high_watermark.saturating_sub(next.max(log_start));
        let ms = age_ms.filter(|_| records > 0).unwrap_or(0);
        Self { records, ms, lost: log_start.saturating_sub(next) }
    }

    /// Includes the group's recorded loss in `lost`. `next` and `log_start` are those given to [`Lag::of`].
    pub(super) fn with_loss(self, loss: &Loss, next: Offset, log_start: Offset) -> Self {
        Self { lost: loss.records.saturating_add(loss.uncounted(next, log_start)), ..self }
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            ms: self.ms.max(other.ms),
            lost: self.lost.saturating_add(other.lost),
        }
    }
}
