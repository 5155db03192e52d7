//! The state that the erasure of removed records shares with other tasks.

use std::sync::Mutex;

use disk::locked;

#[derive(Debug, Default)]
pub(crate) struct ErasureState {
    /// Held while extents are copied out of WAL files, and while the references to such files are collected.
    pub(crate) extent_copy: tokio::sync::Mutex<()>,
    erased_until_ms: Mutex<Option<i64>>,
}

impl ErasureState {
    /// Returns the start of the last complete erasure, in Unix milliseconds.
    pub(crate) fn erased_until_ms(&self) -> Option<i64> {
        *locked(&self.erased_until_ms)
    }

    pub(super) fn set_erased_until(&self, started_ms: i64) {
        *locked(&self.erased_until_ms) = Some(started_ms);
    }
}
