//! Records that were removed from a partition before a group committed them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wire::ids::{Offset, TopicIdPartition};

use super::committed_offsets::OffsetAndMetadata;
use crate::offset_gaps::OffsetGaps;

/// The records that a group has lost in one partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnconsumedRecordLoss {
    /// Total number of records.
    pub records: u64,
    /// The log start up to which `records` is counted, so that no offset is counted twice.
    pub counted_to: Offset,
    /// When `records` last grew, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// A partition's new log start offset. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedLogStart {
    /// The log start offset.
    pub log_start: Offset,
    /// When the leader removed the earlier records, as Unix time in milliseconds.
    pub time_ms: i64,
}

impl ReportedLogStart {
    /// Returns true if the log start offset has moved past a committed offset since its commit.
    pub(crate) fn has_passed(&self, committed: &OffsetAndMetadata) -> bool {
        committed.offset < self.log_start && committed.time_ms <= self.time_ms
    }
}

/// A group's losses by partition.
pub type RecordLossByPartition = BTreeMap<TopicIdPartition, UnconsumedRecordLoss>;

impl UnconsumedRecordLoss {
    /// The number of removed records at or after `next`, the group's next offset, that `records` does not include yet.
    #[must_use]
    pub fn uncounted(&self, next: Offset, log_start: Offset, gaps: &OffsetGaps) -> u64 {
        gaps.count_records(next.max(self.counted_to)..log_start)
    }
}

/// More records than any partition receives, and less than the initial offset of any recreated topic.
const MAX_RECORDS: u64 = 1 << 48;

/// Returns true if a log start that moves from `from` to `to` skips offsets that never held records. A mirrored or
/// restored copy of a recreated topic does so, because it starts at 0 and does not know its source's initial offset.
#[must_use]
pub fn skips_to_initial_offset(from: Offset, to: Offset) -> bool {
    to.0.saturating_sub(from.0) > MAX_RECORDS
}
