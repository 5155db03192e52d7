//! The parts of a file that were written to the page cache, and not yet to the device.

use std::collections::VecDeque;
use std::ops::Range;

/// Writes are combined into ranges of this size, which is thus the granularity of a write-back.
const RANGE_BYTES: u64 = 64 << 10;
/// Beyond this, the oldest ranges are forgotten. The kernel has probably written them, and a sync covers them anyway.
const MAX_RANGES: usize = 8192;

/// A part of a file, of which `bytes` were written. The rest consists of holes or clean pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DirtyRange {
    pub(crate) span: Range<u64>,
    pub(crate) bytes: u64,
}

/// The ranges in the order of their writes.
#[derive(Debug, Default)]
pub(crate) struct DirtyRanges {
    ranges: VecDeque<DirtyRange>,
    bytes: u64,
}

impl DirtyRanges {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn add(&mut self, mut span: Range<u64>) {
        while !span.is_empty() {
            if self.ranges.back().is_none_or(|last| last.bytes == RANGE_BYTES || span.start < last.span.end) {
                if self.ranges.len() == MAX_RANGES {
                    self.take(0);
                }
                self.ranges.push_back(DirtyRange { span: span.start..span.start, bytes: 0 });
            }
            let Some(last) = self.ranges.back_mut() else { return };
            let added = (span.end - span.start).min(RANGE_BYTES - last.bytes);
            span.start += added;
            (last.span.end, last.bytes) = (span.start, last.bytes + added);
            self.bytes += added;
        }
    }

    /// Removes the oldest range, together with those after it in the file that fit into `max_bytes`.
    pub(crate) fn take(&mut self, max_bytes: u64) -> Option<DirtyRange> {
        let mut taken = self.ranges.pop_front()?;
        while let Some(next) = self
            .ranges
            .pop_front_if(|next| next.span.start >= taken.span.end && taken.bytes + next.bytes <= max_bytes)
        {
            (taken.span.end, taken.bytes) = (next.span.end, taken.bytes + next.bytes);
        }
        self.bytes -= taken.bytes;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn holes_do_not_count_toward_the_size_of_a_request() {
        let mut dirty = DirtyRanges::default();
        (0..8).for_each(|number| dirty.add(number << 20..(number << 20) + RANGE_BYTES / 2));
        let expected = DirtyRange { span: 0..(3 << 20) + RANGE_BYTES / 2, bytes: 2 * RANGE_BYTES };
        assert_eq!((dirty.take(2 * RANGE_BYTES), dirty.bytes()), (Some(expected), 2 * RANGE_BYTES));
    }

    #[test]
    fn memory_is_bounded_for_a_file_that_is_never_synced() {
        let mut dirty = DirtyRanges::default();
        (0..2 * MAX_RANGES).for_each(|_| dirty.add(0..100));
        assert_eq!((dirty.ranges.len(), dirty.bytes()), (MAX_RANGES, 100 * MAX_RANGES as u64));
    }

    proptest! {
        #[test]
        fn requests_cover_all_writes_within_their_limit(
            writes in proptest::collection::vec((0..1_000_000u64, 1..300_000u64), 0..20),
            max_bytes in RANGE_BYTES..500_000,
        ) {
            let mut dirty = DirtyRanges::default();
            writes.iter().for_each(|(offset, len)| dirty.add(*offset..offset + len));
            let requests: Vec<_> = std::iter::from_fn(|| dirty.take(max_bytes)).collect();
            prop_assert!(requests.iter().all(|request| request.bytes <= max_bytes));
            let total: u64 = requests.iter().map(|request| request.bytes).sum();
            prop_assert_eq!(total, writes.iter().map(|(_, len)| len).sum::<u64>());
            for position in writes.iter().flat_map(|(offset, len)| [*offset, offset + len / 2, offset + len - 1]) {
                prop_assert!(requests.iter().any(|request| request.span.contains(&position)));
            }
        }
    }
}
