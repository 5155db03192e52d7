//! Tracks how many bytes of each WAL file segments reference, so that mostly unused files can be released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use disk::locked;

type Bytes = BTreeMap<u64, u64>;

/// The number of bytes that segments reference in each WAL file, by file number. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct WalUsage {
    bytes: Arc<Mutex<Bytes>>,
}

impl WalUsage {
    /// Returns the total referenced bytes in all files.
    #[must_use]
    pub fn total(&self) -> u64 {
        locked(&self.bytes).values().sum()
    }

    /// Returns the files numbered below `before` in which segments reference fewer than `min_bytes`.
    #[must_use]
    pub fn sparse(&self, before: u64, least: u64) -> BTreeSet<u64> {
        let bytes = locked(&self.bytes);
        bytes.range(..before).filter(|(_, bytes)| **bytes < least).map(|(file, _)| *file).collect()
    }
}

/// The WAL bytes that one segment references. They are subtracted from the totals on drop.
#[derive(Debug)]
pub(crate) struct SegmentUsage {
    all: WalUsage,
    own: Mutex<Bytes>,
}

impl SegmentUsage {
    pub(crate) fn new(all: WalUsage, own: Bytes) -> Self {
        {
            let mut sums = locked(&all.bytes);
            own.iter().for_each(|(file, bytes)| *sums.entry(*file).or_default() += bytes);
        }
        Self { all, own: Mutex::new(own) }
    }

    pub(crate) fn add(&self, file: u64, bytes: u64) {
        // Update both maps while holding the `by_file` lock, so that a concurrent `remove` finds the same
        // bytes in the totals.
        let mut own = locked(&self.own);
        *own.entry(file).or_default() += bytes;
        *locked(&self.all.bytes).entry(file).or_default() += bytes;
    }

    pub(crate) fn remove(&self, file: u64) {
        let mut own = locked(&self.own);
        let bytes = own.remove(&file).unwrap_or(0);
        self.take_away(file, bytes);
    }

    /// Returns true if the segment references this file.
    pub(crate) fn has(&self, file: u64) -> bool {
        locked(&self.own).contains_key(&file)
    }

    fn take_away(&self, file: u64, bytes: u64) {
        let mut sums = locked(&self.all.bytes);
        if let Some(sum) = sums.get_mut(&file) {
            assert!(bytes <= *sum, "the total must include every segment's bytes");
            *sum -= bytes;
            if *sum == 0 {
                sums.remove(&file);
            }
        }
    }
}

impl Drop for SegmentUsage {
    fn drop(&mut self) {
        let own = std::mem::take(&mut *locked(&self.own));
        own.into_iter().for_each(|(file, bytes)| self.take_away(file, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_sparse_once_those_who_filled_it_are_gone() {
        let wal_usage = WalUsage::default();
        let (a, b) = (
            SegmentUsage::new(wal_usage.clone(), [(7, 60)].into()),
            SegmentUsage::new(wal_usage.clone(), Bytes::new()),
        );
        b.add(7, 30);
        b.add(8, 10);
        assert!(wal_usage.sparse(8, 90).is_empty());
        drop(a);
        assert_eq!(wal_usage.sparse(8, 90), [7].into(), "the newest file should be excluded");
        assert!(b.has(7) && !b.has(9));
        b.remove(7);
        assert_eq!((wal_usage.total(), wal_usage.sparse(9, 90)), (10, [8].into()));
    }
}
