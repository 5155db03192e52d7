//! The offsets of a partition that a recovery has skipped, so that new records do not reuse those of lost ones (I6).
//!
//! The log has empty batches in their place. The metadata lists them so that they count neither as records nor as
//! expired records, and so that the next gap ends beyond them.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use wire::ids::Offset;

/// A recovery skips this many offsets after the highest one that the cluster knows.
pub const DEFAULT_GAP: u64 = 1 << 31;
/// The largest gap that an operator can choose. A segment spans fewer than 2³² offsets, so this one takes 512 small segments.
pub const MAX_GAP: u64 = 1 << 40;
/// Older gaps of a partition count as records again.
const MAX_LISTED_GAPS: usize = 32;

/// Ascending ranges of offsets without records, which neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetGaps(Vec<Range<Offset>>);

impl OffsetGaps {
    /// Returns the gaps, oldest first.
    #[must_use]
    pub fn ranges(&self) -> &[Range<Offset>] {
        &self.0
    }

    /// Returns the end of the newest gap.
    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        self.0.last().map(|gap| gap.end)
    }

    /// Returns the number of `offsets` that are outside the gaps.
    #[must_use]
    pub fn count_records(&self, offsets: Range<Offset>) -> u64 {
        let overlap =
            |gap: &Range<Offset>| gap.end.min(offsets.end).0.saturating_sub(gap.start.max(offsets.start).0);
        overlap(&offsets).saturating_sub(self.0.iter().map(overlap).sum())
    }

    /// Returns the end of the gap that contains `offset`, or else `offset`.
    #[must_use]
    pub fn skip(&self, offset: Offset) -> Offset {
        self.0.iter().find(|gap| gap.contains(&offset)).map_or(offset, |gap| gap.end)
    }

    /// Forgets the gaps that extend beyond `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.0.retain(|gap| gap.end <= end);
    }

    /// Returns the offset that is `count` records before `offset`, or 0.
    #[must_use]
    pub fn rewind(&self, offset: Offset, count: u64) -> Offset {
        let earlier = self.0.iter().rev().filter(|gap| gap.start < offset);
        Offset(earlier.fold(offset.0.saturating_sub(count), |target, gap| {
            let end = gap.end.min(offset).0;
            if target < end { target.saturating_sub(end - gap.start.0) } else { target }
        }))
    }

    /// Returns the offset that is `count` records after `offset`.
    #[must_use]
    pub fn advance(&self, offset: Offset, count: u64) -> Offset {
        let later = self.0.iter().filter(|gap| gap.end > offset);
        Offset(later.fold(offset.0.saturating_add(count), |target, gap| {
            let start = gap.start.max(offset).0;
            if target > start { target.saturating_add(gap.end.0 - start) } else { target }
        }))
    }

    /// Adds a gap, and merges it with those that it overlaps or touches.
    pub fn insert(&mut self, new: Range<Offset>) {
        if new.is_empty() {
            return;
        }
        let touching = self.0.extract_if(.., |gap| gap.start <= new.end && new.start <= gap.end);
        let merged = touching.fold(new.clone(), |all, gap| all.start.min(gap.start)..all.end.max(gap.end));
        self.0.insert(self.0.partition_point(|gap| gap.start < merged.start), merged);
        self.0.drain(..self.0.len().saturating_sub(MAX_LISTED_GAPS));
    }
}

pub(crate) static NO_GAPS: OffsetGaps = OffsetGaps(Vec::new());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Random;

    #[test]
    fn gaps_behave_like_a_set_of_offsets() {
        for seed in 0..200 {
            let (random, mut gaps, mut skipped) =
                (Random::from_seed(seed), OffsetGaps::default(), [false; 80]);
            for _ in 0..8 {
                let start = random.range(0..60);
                let end = start + random.range(0..8);
                gaps.insert(Offset(start)..Offset(end));
                (0..).zip(&mut skipped).for_each(|(offset, slot)| *slot |= (start..end).contains(&offset));
                let (from, to) = (random.range(0..70), random.range(0..70));
                let records =
                    (0..).zip(skipped).filter(|(offset, is_skipped)| *offset >= from && !is_skipped);
                let records: Vec<u64> = records.map(|(offset, _)| offset).collect();
                assert_eq!(gaps.skip(Offset(from)), Offset(records[0]));
                let count = records.partition_point(|offset| *offset < to) as u64;
                assert_eq!(gaps.count_records(Offset(from)..Offset(to)), count);
                if let Some(last) = records.iter().rfind(|offset| **offset < to) {
                    assert_eq!(gaps.rewind(Offset(to), count), Offset(records[0]));
                    assert_eq!(gaps.advance(Offset(from), count), Offset(last + 1));
                }
            }
        }
    }

    #[test]
    fn only_the_newest_gaps_are_listed() {
        let mut gaps = OffsetGaps::default();
        (0..100).for_each(|number| gaps.insert(Offset(number * 10)..Offset(number * 10 + 5)));
        assert_eq!((gaps.ranges().len(), gaps.skip(Offset(990))), (MAX_LISTED_GAPS, Offset(995)));
    }
}
