//! The model's state for queues and delayed records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verify::history::{CallId, Letter};

/// A partition index and an offset.
pub(super) type At = (usize, u64);

/// A queue that consumes all partitions.
pub(super) struct Queue {
    pub(super) name: Arc<str>,
    pub(super) keyed: bool,
    /// For each partition, the offset below which all records are settled.
    pub(super) floors: BTreeMap<usize, u64>,
    /// Settled records at or above the floor.
    pub(super) done: BTreeSet<At>,
    pub(super) attempts: BTreeMap<At, u32>,
    /// Records currently leased to workers.
    pub(super) leased: Vec<At>,
    pub(super) letters: Vec<Letter>,
}

/// A delayed record that has not been delivered yet.
pub(super) struct Delayed {
    pub(super) call: CallId,
    pub(super) at: usize,
    pub(super) value: u64,
    pub(super) due: u64,
    pub(super) told: bool,
}

/// All pending delayed records.
#[derive(Default)]
pub(super) struct Schedule {
    pub(super) waiting: Vec<Delayed>,
    pub(super) values: u64,
}
