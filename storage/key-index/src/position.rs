//! How far a table or a run has indexed its log.

/// The keys of a table that have a value although they belong in another partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MisplacedKeys {
    pub(crate) count: u64,
    /// The offset after the newest value of any such key.
    pub(crate) end_offset: u64,
}

impl MisplacedKeys {
    /// Returns the number of keys, which is an upper bound while retention has removed only some of them.
    #[must_use]
    pub fn count_from(&self, log_start: u64) -> u64 {
        self.count.min(self.end_offset.saturating_sub(log_start))
    }
}

/// The state from which indexing continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IndexedPosition {
    pub(crate) next_offset: u64,
    pub(crate) misplaced: MisplacedKeys,
}
