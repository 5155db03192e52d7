//! Tracks the batches of a partition that a backup or restore must exclude.

use std::collections::BTreeMap;
use std::ops::Range;

use wire::record::BatchHeader;

/// Finds the batches of excluded transactions, from the batches and markers of a partition in offset order.
///
/// A transaction is excluded until a marker includes it. Consecutive excluded transactions of a producer share one entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExcludedBatches {
    /// For each producer, the range from its first batch after its last included marker to its last excluded
    /// marker.
    pending: BTreeMap<i64, Range<u64>>,
    /// The end offset of each excluded range that is followed by an included transaction, keyed by producer
    /// and first offset.
    closed: BTreeMap<(i64, u64), u64>,
    /// The end offset of each range in which all transactions are excluded, keyed by first offset.
    unscanned: BTreeMap<u64, u64>,
    /// Non-transactional records are excluded from this offset on.
    pub(crate) non_transactional_end: Option<u64>,
}

impl ExcludedBatches {
    pub(crate) fn add_batch(&mut self, batch: &BatchHeader) {
        self.pending.entry(batch.producer_id).or_insert(batch.base_offset..batch.base_offset);
    }

    pub(crate) fn add_marker(&mut self, marker: &BatchHeader, is_included: bool) {
        let Some(mut excluded) = self.pending.remove(&marker.producer_id) else { return };
        if !is_included {
            excluded.end = marker.base_offset;
            self.pending.insert(marker.producer_id, excluded);
        } else if !excluded.is_empty() {
            self.closed.insert((marker.producer_id, excluded.start), excluded.end);
        }
    }

    /// Excludes a producer's batches that begin within `offsets`. Its ranges must not overlap.
    pub(crate) fn exclude(&mut self, producer: i64, offsets: Range<u64>) {
        if !offsets.is_empty() {
            self.closed.insert((producer, offsets.start), offsets.end);
        }
    }

    /// Excludes the transactions in a range that could not be scanned, in case it is readable later.
    pub(crate) fn exclude_all_transactions(&mut self, offsets: Range<u64>) {
        self.unscanned.insert(offsets.start, offsets.end);
    }

    /// Returns true for a data batch of an excluded transaction, and false for its marker.
    pub(crate) fn contains(&self, batch: &BatchHeader) -> bool {
        if !batch.is_transactional() || batch.is_control() {
            return false;
        }
        let (producer, offset) = (batch.producer_id, batch.base_offset);
        let closed = self.closed.range((producer, 0)..=(producer, offset)).next_back();
        closed.is_some_and(|(_, end)| offset < *end)
            || self.unscanned.range(..batch.next_offset().0).next_back().is_some_and(|(_, end)| offset < *end)
            || self.pending.get(&producer).is_some_and(|pending| offset >= pending.start)
    }
}
