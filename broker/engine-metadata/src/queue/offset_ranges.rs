//! A set of offsets, stored as ranges.

use serde::{Deserialize, Serialize};
use wire::ids::Offset;

use super::packed_table::PackedTable;
use crate::offset_gaps::OffsetGaps;

/// A set of offsets, held as half-open ranges that neither overlap nor touch. Cheap to clone.
///
/// Serialized as a list of pairs: the gap since the end of the previous range, and the length. If both are
/// small, a range takes two bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct OffsetRanges(
    /// The first offset and the length of each range.
    PackedTable<2, 1>,
);

impl FromIterator<(u64, u64)> for OffsetRanges {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|(first, end)| set.add(first, end));
        set
    }
}

impl From<OffsetRanges> for Vec<(u64, u64)> {
    fn from(ranges: OffsetRanges) -> Self {
        let mut previous_end = 0;
        let pair =
            |(first, end): (u64, u64)| (first - std::mem::replace(&mut previous_end, end), end - first);
        ranges.iter().map(pair).collect()
    }
}

impl From<Vec<(u64, u64)>> for OffsetRanges {
    /// Decodes (gap, length) pairs. Invalid input is tolerated: offsets saturate, and empty ranges are
    /// skipped.
    fn from(pairs: Vec<(u64, u64)>) -> Self {
        let (mut ranges, mut previous_end) = (Self::default(), 0u64);
        for (distance, length) in pairs {
            let first = previous_end.saturating_add(distance);
            previous_end = first.saturating_add(length);
            ranges.add(first, previous_end);
        }
        ranges
    }
}

impl OffsetRanges {
    /// Adds the offsets in `first..end`.
    pub fn add(&mut self, first: u64, end: u64) {
        if first >= end {
            return;
        }
        let touching =
            |offset| self.0.at_or_before([offset]).filter(|[start, length]| start + length >= offset);
        let end = touching(end).map_or(end, |[start, length]| start + length);
        let first = touching(first).map_or(first, |[start, _]| start);
        self.0.remove_range([first + 1], [end]);
        self.0.insert([first, end - first]);
    }

    /// The exclusive end of the range that contains `offset`, or `None` if the offset is not in the set.
    #[must_use]
    pub fn range_end(&self, offset: u64) -> Option<u64> {
        self.0.at_or_before([offset]).map(|[first, length]| first + length).filter(|end| *end > offset)
    }

    /// True if the offset is in the set.
    #[must_use]
    pub fn contains(&self, offset: u64) -> bool {
        self.range_end(offset).is_some()
    }

    /// True if all offsets in `first..end` are in the set.
    #[must_use]
    pub fn covers(&self, (first, end): (u64, u64)) -> bool {
        self.range_end(first).unwrap_or(first) >= end
    }

    /// Removes all offsets below `floor`.
    pub fn remove_below(&mut self, floor: u64) {
        if self.0.first().is_none_or(|[first, _]| first >= floor) {
            return;
        }
        if let Some(end) = self.range_end(floor) {
            self.0.insert([floor, end - floor]);
        }
        self.0.remove_range([0], [floor]);
    }

    /// The size on the heap.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    /// Number of offsets.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().map(|[_, length]| length).sum()
    }

    /// Number of offsets in `first..end` that are neither in the set nor in a gap.
    #[must_use]
    pub fn count_missing(&self, (first, end): (u64, u64), gaps: &OffsetGaps) -> u64 {
        let count = |(from, to): (u64, u64)| gaps.count_records(Offset(from.max(first))..Offset(to.min(end)));
        count((first, end)).saturating_sub(self.iter().map(count).sum())
    }

    /// Number of ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if the set contains no offsets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges in ascending order, as (inclusive start, exclusive end).
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.0.iter().map(|[first, length]| (first, first + length))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn adjacent_ranges_are_merged() {
        let mut ranges = OffsetRanges::default();
        ranges.add(5, 6);
        ranges.add(8, 9);
        assert_eq!((ranges.len(), ranges.count()), (2, 2));
        ranges.add(6, 8);
        assert_eq!(ranges.iter().collect::<Vec<_>>(), [(5, 9)]);
        assert_eq!((ranges.range_end(4), ranges.range_end(5), ranges.range_end(9)), (None, Some(9), None));
    }

    proptest! {
        #[test]
        fn offset_ranges_behave_like_a_set(
            added in proptest::collection::vec((0u64..60, 0u64..12), 0..40),
            floor in 0u64..60,
        ) {
            let (mut ranges, mut model) = (OffsetRanges::default(), BTreeSet::new());
            for (first, length) in added {
                ranges.add(first, first + length);
                model.extend(first..first + length);
            }
            ranges.remove_below(floor);
            model.retain(|offset| *offset >= floor);
            prop_assert_eq!(ranges.count(), model.len() as u64);
            prop_assert!((0..80).all(|offset| ranges.contains(offset) == model.contains(&offset)));
            let list: Vec<_> = ranges.iter().collect();
            prop_assert!(list.windows(2).all(|pair| pair[0].1 < pair[1].0), "{:?}", list);
            let stored: Vec<(u64, u64)> = ranges.clone().into();
            prop_assert_eq!(OffsetRanges::from(stored), ranges);
        }
    }
}
