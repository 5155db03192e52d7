//! The types that describe a consumer group to clients and operators.

use std::sync::Arc;

use engine::group::{
    Assignor, GroupPhase, Member, OffsetAndMetadata, RebalanceSummary, Subscription, UnconsumedRecordLoss,
};
use engine::offset_gaps::OffsetGaps;
use wire::api_error::ApiError;
use wire::ids::{Generation, GroupId, MemberEpoch, MemberId, Offset, TopicPartition};

/// A summary of a consumer group, as shown in a list of groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    /// The group id.
    pub id: GroupId,
    /// The group's current phase.
    pub phase: GroupPhase,
    /// True if the group is paused.
    pub paused: bool,
    /// The number of members.
    pub members: u32,
    /// The broker-side assignor.
    pub assignor: Assignor,
    /// The client-side assignor, if the members use Kafka's classic protocol and have selected one.
    pub client_assignor: Option<String>,
    /// True if at least one member uses Kafka's classic protocol.
    pub has_classic_members: bool,
    /// The number of rebalances so far.
    pub generation: Generation,
    /// The total number of partitions in the topics that the group consumes.
    pub partitions: u32,
    /// The names of the topics in which the group has an assigned partition or a committed offset.
    pub topics: Vec<String>,
    /// Since when the group has had no members and no commits, in Unix milliseconds. `None` if it has
    /// members.
    pub idle_since_ms: Option<i64>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: MemberId,
    /// The member's client details and subscription, which includes the first matches of its regular expression.
    pub member: Member,
    /// The subscription without those matches.
    pub requested: Arc<Subscription>,
    /// The number of partitions that the member owns.
    pub partitions: u32,
}

/// A group with its members and partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group's summary.
    pub summary: GroupSummary,
    /// The group epoch, which increases with each change of the assignment.
    pub epoch: MemberEpoch,
    /// The most recent rebalance.
    pub last_rebalance: Option<RebalanceSummary>,
    /// The group's members.
    pub members: Vec<GroupMember>,
    /// The partitions that the group consumes.
    pub partitions: Vec<GroupPartitionDescription>,
    /// The total lag. `None` if lag was not requested or a partition leader did not respond.
    pub lag: Option<ConsumerLag>,
}

/// A partition that a group consumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPartitionDescription {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// The member that owns the partition.
    pub owner: Option<MemberId>,
    /// The member that receives the partition once the owner releases it.
    pub next_owner: Option<MemberId>,
    /// The committed offset.
    pub committed: Option<OffsetAndMetadata>,
    /// True if the partition was created after the group subscribed. The group reads such a partition
    /// from its first record.
    pub is_new_partition: bool,
    /// The recorded count of records that were deleted from this partition before the group consumed them.
    pub loss: UnconsumedRecordLoss,
    /// The group's lag in this partition, as reported by the partition leader. `None` if lag was not
    /// requested.
    pub position: Option<Result<GroupPartitionLag, ApiError>>,
}

/// A group's lag in one partition, with the partition's offset range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupPartitionLag {
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that is not readable yet.
    pub high_watermark: Offset,
    /// The group's lag.
    pub lag: ConsumerLag,
    /// False if the group has read everything, even if `lag` still counts transaction markers and aborted records.
    pub has_unread: bool,
}

/// The lag in one partition or across several. Record counts are summed, and the time is the maximum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConsumerLag {
    /// The number of stored records at or after the committed offset.
    pub records: u64,
    /// The age of the oldest of these records in milliseconds, or 0 if there are none.
    pub ms: u64,
    /// The total number of records that were deleted before the group committed them.
    pub lost: u64,
}

impl ConsumerLag {
    /// Computes the lag in a partition where `next` is the next offset to consume. Records between `next` and
    /// `log_start` count as lost.
    pub(super) fn from_offsets(
        next: u64,
        log_start: u64,
        high_watermark: u64,
        age_ms: Option<u64>,
        gaps: &OffsetGaps,
    ) -> Self {
        let records = gaps.count_records(Offset(next.max(log_start))..Offset(high_watermark));
        let ms = age_ms.filter(|_| records > 0).unwrap_or(0);
        Self { records, ms, lost: gaps.count_records(Offset(next)..Offset(log_start)) }
    }

    /// Includes the group's recorded loss in `lost`. `next` and `log_start` are the values passed to
    /// [`ConsumerLag::from_offsets`].
    pub(super) fn with_loss(
        self,
        loss: &UnconsumedRecordLoss,
        next: Offset,
        log_start: Offset,
        gaps: &OffsetGaps,
    ) -> Self {
        Self { lost: loss.records.saturating_add(loss.uncounted(next, log_start, gaps)), ..self }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            ms: self.ms.max(other.ms),
            lost: self.lost.saturating_add(other.lost),
        }
    }
}
