//! Progress counters that the caller of a backup or restore can display.

use std::sync::atomic::{AtomicU64, Ordering};

/// Progress counters of a running backup, restore or verification.
#[derive(Debug, Default)]
pub struct CopyProgress {
    total_records: AtomicU64,
    records: AtomicU64,
    bytes: AtomicU64,
}

impl CopyProgress {
    /// Number of records to copy, as far as it is known yet.
    pub fn total_records(&self) -> u64 {
        self.total_records.load(Ordering::Relaxed)
    }

    /// Number of records copied so far.
    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }

    /// Number of bytes copied so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn remove_from_total(&self, records: u64) {
        self.total_records.fetch_sub(records, Ordering::Relaxed);
    }

    pub(crate) fn add_to_total(&self, records: u64) {
        self.total_records.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, records: u64, bytes: usize) {
        self.records.fetch_add(records, Ordering::Relaxed);
        self.bytes.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }
}
