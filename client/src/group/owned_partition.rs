//! The state of a partition that a group member owns, and the rebalance events reported to the application.

use futures::future::BoxFuture;
use wire::ids::TopicPartition;

use crate::consumer::ConsumedRecord;

/// A change to a consumer's partition assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rebalance {
    /// New partitions, which start at their committed offsets. A partition is also reported here when its
    /// offset was reset.
    Assigned(Vec<TopicPartition>),
    /// Partitions that are being revoked. The consumer still owns them while the listener runs, so processed
    /// records can be committed.
    Revoked(Vec<TopicPartition>),
    /// Partitions that other members already own, or whose topics were deleted. Their offsets can no longer
    /// be committed.
    Lost(Vec<TopicPartition>),
}

pub(super) type RebalanceListener = Box<dyn FnMut(Rebalance) -> BoxFuture<'static, ()> + Send>;

/// A partition that the consumer owns.
#[derive(Debug)]
pub(super) struct OwnedPartitionState {
    /// The epoch at which the partition was assigned. A new epoch restarts reading from the committed offset.
    pub(super) assigned_epoch: u64,
    /// The offset at which reading started; `None` if `offset_reset` applied.
    pub(super) start_offset: Option<u64>,
    /// True if the partition is no longer read. It is released to the group once the application has been
    /// notified.
    pub(super) is_revoked: bool,
}

pub(super) fn is_from_partition(record: &ConsumedRecord, tp: &TopicPartition) -> bool {
    record.partition == tp.partition.0 && *record.topic == *tp.topic
}
