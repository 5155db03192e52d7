//! Remembers the names of topics that had a key index, so that a new topic with such a name starts at higher offsets.
//!
//! Clients keep the offsets of an indexed topic as `ETag`s, write conditions and fencing tokens. The metadata does
//! not know where the old partitions ended, so the new ones start at their creation time in microseconds. That is
//! beyond any partition that has averaged less than a million records per second, and exact in a JavaScript number.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use wire::ids::Offset;

/// Maximum number of names. The oldest is dropped first.
const MAX_NAMES: usize = 100_000;
/// Minimum distance between the initial offsets of two topics with one name, in case the clocks were set back.
const MIN_DISTANCE: u64 = 1 << 32;

/// The CRC-32C of each name with the highest initial offset of its topics, oldest first. A collision only makes an
/// unrelated topic start above 0. The layout is part of the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedNames(VecDeque<(u32, u64)>);

impl IndexedNames {
    /// Records that a topic which started at `initial_offset` was deleted or has lost its key index.
    pub(crate) fn insert(&mut self, name: &str, initial_offset: Offset) {
        let previous = self.position(name).and_then(|index| self.0.remove(index));
        let highest = previous.map_or(0, |(_, offset)| offset).max(initial_offset.0);
        self.0.push_back((crc32c::crc32c(name.as_bytes()), highest));
        if self.0.len() > MAX_NAMES {
            self.0.pop_front();
        }
    }

    /// Returns the initial offset for a new topic.
    pub(crate) fn initial_offset(&self, name: &str, created_ms: i64) -> Offset {
        let created_us = u64::try_from(created_ms.saturating_mul(1_000)).unwrap_or(0);
        Offset(self.position(name).map_or(0, |index| created_us.max(self.0[index].1 + MIN_DISTANCE)))
    }

    fn position(&self, name: &str) -> Option<usize> {
        let hash = crc32c::crc32c(name.as_bytes());
        self.0.iter().position(|(stored, _)| *stored == hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_drops_only_its_oldest_name() {
        let mut names = IndexedNames::default();
        ["a", "b", "a"].into_iter().for_each(|name| names.insert(name, Offset(0)));
        names.0.resize(MAX_NAMES, (0, 0));
        names.insert("c", Offset(0));
        assert_eq!(
            ["a", "b", "c"].map(|name| names.initial_offset(name, 0).0),
            [MIN_DISTANCE, 0, MIN_DISTANCE]
        );
    }
}
