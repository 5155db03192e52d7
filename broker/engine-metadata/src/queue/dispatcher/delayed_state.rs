//! The tables in which a dispatcher keeps the records that are not due.

use crate::queue::packed_table::{PackedTable, from_column, to_column};

/// The number of columns of a packed record in backoff.
pub(super) const BACKOFF_COLUMNS: usize = 11;

/// A set of (due time, offset) pairs.
#[derive(Debug, Clone, Default)]
pub(super) struct DueTimeIndex(PackedTable<2, 2>);

impl DueTimeIndex {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    pub(super) fn insert(&mut self, (due_ms, offset): (i64, u64)) {
        self.0.insert([to_column(due_ms), offset]);
    }

    pub(super) fn remove(&mut self, (due_ms, offset): (i64, u64)) -> bool {
        self.0.remove([to_column(due_ms), offset]).is_some()
    }

    pub(super) fn first(&self) -> Option<(i64, u64)> {
        self.0.first().map(|[due, offset]| (from_column(due), offset))
    }

    pub(super) fn iter_from(&self, (due_ms, offset): (i64, u64)) -> impl Iterator<Item = (i64, u64)> + '_ {
        self.0.iter_from([to_column(due_ms), offset]).map(|[due, offset]| (from_column(due), offset))
    }

    pub(super) fn count_after(&self, time_ms: i64) -> usize {
        self.0.len() - self.0.count_below([to_column(time_ms), u64::MAX])
    }
}

/// The delayed records that the dispatcher has read and forgotten.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnloadedRecords {
    /// The due time and offset of the first one. No later record that was never delivered is in `delayed`.
    pub(super) first: (i64, u64),
    pub(super) count: usize,
}
