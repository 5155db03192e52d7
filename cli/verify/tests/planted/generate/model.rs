//! The model's state for queues and delayed records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verify::history::{CallId, DeadLetter};

/// A partition index and an offset.
pub(super) type RecordPosition = (usize, u64);

/// A queue that consumes all partitions.
pub(super) struct Queue {
    pub(super) name: Arc<str>,
    pub(super) keyed: bool,
    /// For each partition, the offset below which all records are settled.
    pub(super) floors: BTreeMap<usize, u64>,
    /// Settled records at or above the floor.
    pub(super) settled: BTreeSet<RecordPosition>,
    pub(super) attempts: BTreeMap<RecordPosition, u32>,
    /// Records currently leased to workers.
    pub(super) leased: Vec<RecordPosition>,
    pub(super) dead_letters: Vec<DeadLetter>,
}

/// A delayed record that has not been delivered yet.
pub(super) struct DelayedRecord {
    pub(super) call: CallId,
    pub(super) partition_index: usize,
    pub(super) value: u64,
    pub(super) due: u64,
    pub(super) responded: bool,
}

/// All pending delayed records.
#[derive(Default)]
pub(super) struct Schedule {
    pub(super) waiting: Vec<DelayedRecord>,
    pub(super) values: u64,
}
