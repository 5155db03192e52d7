//! Tables: the part of the index that belongs to one replica.

use std::collections::BTreeMap;

use crate::position::{IndexedPosition, MisplacedKeys};
use crate::run::FilteredRun;

/// Identifies a table. An open index never reuses an ID, so entries of a dropped table are never read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId(pub(crate) u32);

/// Identifies a replica across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaKey {
    /// The topic ID.
    pub topic: u128,
    /// The replica ID.
    pub replica: u64,
    /// The topic's number of partitions, which determines the keys that are misplaced.
    pub partition_count: u32,
}

/// Identifies the history of a log by one batch. That batch is at or after every record and every transaction marker
/// that has influenced a table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogAnchor {
    /// An offset in the batch.
    pub offset: u64,
    /// The leader epoch of that offset.
    pub leader_epoch: u32,
    /// The checksum of the batch.
    pub crc: u32,
}

/// The progress of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Table {
    /// The replica.
    pub replica: ReplicaKey,
    /// The replica's log start offset. Entries below it are obsolete.
    pub start_offset: u64,
    /// All records below this offset are indexed.
    pub next_offset: u64,
    /// The keys that belong in another partition.
    pub misplaced: MisplacedKeys,
    /// Set for a table from an earlier start, until [`crate::KeyIndex::resolve_anchor`] is called.
    pub unconfirmed_anchor: Option<LogAnchor>,
}

/// The content of a table.
pub(crate) struct OpenTable {
    pub(crate) replica: ReplicaKey,
    pub(crate) start_offset: u64,
    /// The position that `runs` and `buffer` cover.
    pub(crate) position: IndexedPosition,
    /// The position that `runs` cover.
    pub(crate) stored: IndexedPosition,
    /// The anchor for `stored`. A table without one does not survive a restart.
    pub(crate) anchor: Option<LogAnchor>,
    pub(crate) is_confirmed: bool,
    /// Oldest first. A newer run overrides an older one.
    pub(crate) runs: Vec<FilteredRun>,
    /// The new offset of each hash that has changed since the last checkpoint.
    pub(crate) buffer: BTreeMap<u128, u64>,
}

impl OpenTable {
    pub(crate) fn new(replica: ReplicaKey) -> Self {
        Self {
            replica,
            start_offset: 0,
            position: IndexedPosition::default(),
            stored: IndexedPosition::default(),
            anchor: None,
            is_confirmed: true,
            runs: Vec::new(),
            buffer: BTreeMap::new(),
        }
    }

    pub(crate) fn progress(&self) -> Table {
        Table {
            replica: self.replica,
            start_offset: self.start_offset,
            next_offset: self.position.next_offset,
            misplaced: self.position.misplaced,
            unconfirmed_anchor: self.anchor.filter(|_| !self.is_confirmed),
        }
    }

    /// True if a checkpoint needs a new anchor for the table.
    pub(crate) fn has_unsaved_changes(&self) -> bool {
        self.position != self.stored || !self.buffer.is_empty()
    }
}
