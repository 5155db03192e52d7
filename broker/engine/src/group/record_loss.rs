//! Records that were removed from a partition before a group committed them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wire::ids::{Offset, TopicIdPartition};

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

/// A group's losses by partition.
pub type RecordLossByPartition = BTreeMap<TopicIdPartition, UnconsumedRecordLoss>;

impl UnconsumedRecordLoss {
    /// The number of removed records at or after `next`, the group's next offset, that `records` does not include yet.
    #[must_use]
    pub fn uncounted(&self, next: Offset, log_start: Offset) -> u64 {
        log_start.0.saturating_sub(next.max(self.counted_to).0)
    }
}
