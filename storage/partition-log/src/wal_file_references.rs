//! Tracks how many bytes of each WAL file segments reference, so that mostly unused files can be released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use disk::locked;

type BytesByFile = BTreeMap<u64, u64>;

/// The number of bytes that segments reference in each WAL file, by file number. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct WalBytesReferencedByFile {
    bytes: Arc<Mutex<BytesByFile>>,
}

impl WalBytesReferencedByFile {
    /// Returns the total referenced bytes in all files.
    #[must_use]
    pub fn total(&self) -> u64 {
        locked(&self.bytes).values().sum()
    }

    /// Returns the files numbered below `before` in which segments reference fewer than `min_bytes`.
    #[must_use]
    pub fn sparse_files(&self, before: u64, min_bytes: u64) -> BTreeSet<u64> {
        let bytes = locked(&self.bytes);
        bytes.range(..before).filter(|(_, bytes)| **bytes < min_bytes).map(|(file, _)| *file).collect()
    }
}

/// The WAL bytes that one segment references. They are subtracted from the totals on drop.
#[derive(Debug)]
pub(crate) struct SegmentWalReferences {
    totals: WalBytesReferencedByFile,
    by_file: Mutex<BytesByFile>,
}

impl SegmentWalReferences {
    pub(crate) fn new(totals: WalBytesReferencedByFile, by_file: BytesByFile) -> Self {
        {
            let mut sums = locked(&totals.bytes);
            by_file.iter().for_each(|(file, bytes)| *sums.entry(*file).or_default() += bytes);
        }
        Self { totals, by_file: Mutex::new(by_file) }
    }

    pub(crate) fn add(&self, file: u64, bytes: u64) {
        // Update both maps while holding the `by_file` lock, so that a concurrent `remove` finds the same
        // bytes in the totals.
        let mut by_file = locked(&self.by_file);
        *by_file.entry(file).or_default() += bytes;
        *locked(&self.totals.bytes).entry(file).or_default() += bytes;
    }

    pub(crate) fn remove(&self, file: u64) {
        let mut by_file = locked(&self.by_file);
        let bytes = by_file.remove(&file).unwrap_or(0);
        self.subtract_from_totals(file, bytes);
    }

    /// Returns true if the segment references this file.
    pub(crate) fn contains(&self, file: u64) -> bool {
        locked(&self.by_file).contains_key(&file)
    }

    fn subtract_from_totals(&self, file: u64, bytes: u64) {
        let mut sums = locked(&self.totals.bytes);
        if let Some(sum) = sums.get_mut(&file) {
            assert!(bytes <= *sum, "the total must include every segment's bytes");
            *sum -= bytes;
            if *sum == 0 {
                sums.remove(&file);
            }
        }
    }
}

impl Drop for SegmentWalReferences {
    fn drop(&mut self) {
        let by_file = std::mem::take(&mut *locked(&self.by_file));
        by_file.into_iter().for_each(|(file, bytes)| self.subtract_from_totals(file, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_becomes_sparse_when_its_segments_are_dropped() {
        let wal_usage = WalBytesReferencedByFile::default();
        let (a, b) = (
            SegmentWalReferences::new(wal_usage.clone(), [(7, 60)].into()),
            SegmentWalReferences::new(wal_usage.clone(), BytesByFile::new()),
        );
        b.add(7, 30);
        b.add(8, 10);
        assert!(wal_usage.sparse_files(8, 90).is_empty());
        drop(a);
        assert_eq!(wal_usage.sparse_files(8, 90), [7].into(), "the newest file should be excluded");
        assert!(b.contains(7) && !b.contains(9));
        b.remove(7);
        assert_eq!((wal_usage.total(), wal_usage.sparse_files(9, 90)), (10, [8].into()));
    }
}
