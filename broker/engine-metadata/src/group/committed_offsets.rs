//! Committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::chunked_map::ChunkedMap;

/// The offset -1 in a Kafka commit, which deletes the committed offset. Requires feature level 13.
pub const NO_OFFSET: Offset = Offset(u64::MAX);
/// The offset -2 in a Kafka commit, with which KafkaJS resets a group to the log start offset.
pub const RESET_TO_EARLIEST: Offset = Offset(u64::MAX - 1);

/// True for a negative offset in a Kafka commit. All but [`NO_OFFSET`] require feature level 14.
#[must_use]
pub fn is_negative(offset: Offset) -> bool {
    offset.0.cast_signed() < 0
}

/// The offset that a group committed for a partition. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetAndMetadata {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read, if the consumer sent it.
    pub leader_epoch: Option<LeaderEpoch>,
    /// An arbitrary string supplied by the consumer.
    pub metadata: String,
    /// The cluster time of the commit, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// Committed offsets of one topic.
pub type TopicOffsets = ChunkedMap<PartitionIndex, OffsetAndMetadata>;

/// Returns the latest commit time of a group's offsets.
pub(super) fn last_commit_ms(offsets: &BTreeMap<TopicId, Arc<TopicOffsets>>) -> Option<i64> {
    offsets.values().flat_map(|topic_offsets| topic_offsets.values()).map(|committed| committed.time_ms).max()
}
