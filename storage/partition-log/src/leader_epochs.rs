//! The leader epoch history: maps each leader epoch to the offsets written in it.

use std::ops::Range;

use wire::ids::{LeaderEpoch, Offset};
use wire::record::BatchHeader;

use crate::LogError;

/// A leader epoch and its start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochStart {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The first offset written in this epoch.
    pub start: Offset,
}

/// The leader epochs of a partition, sorted by both epoch and start offset.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaderEpochs {
    entries: Vec<EpochStart>,
}

impl LeaderEpochs {
    /// Returns true if a batch has the epoch of its last record. The checksum of a batch does not cover its epoch.
    pub(crate) fn matches(&self, header: &BatchHeader) -> bool {
        self.epoch_at(header.last_offset())
            .is_some_and(|epoch| i64::from(epoch.0) == i64::from(header.leader_epoch))
    }

    /// Creates a history from `entries`. Returns `None` unless both epochs and offsets strictly increase.
    #[must_use]
    pub fn from_entries(entries: Vec<EpochStart>) -> Option<Self> {
        let is_ascending = |pair: &[EpochStart]| match pair {
            [a, b] => a.epoch < b.epoch && a.start < b.start,
            _ => true,
        };
        entries.windows(2).all(is_ascending).then_some(Self { entries })
    }

    /// Returns the epochs, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[EpochStart] {
        &self.entries
    }

    /// Returns the epoch of the last append.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.epoch)
    }

    /// Returns the epoch in which the record at `offset` was written, if it is still known.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start <= offset);
        self.entries.get(after.checked_sub(1)?).map(|entry| entry.epoch)
    }

    /// Returns the largest known epoch that is not above `epoch`, and its end offset. `log` is the stored
    /// offset range. A client compares the result with its own position to detect log divergence (KIP-101).
    /// An epoch older than all known epochs has no remaining records, so it ends at the log start offset.
    #[must_use]
    pub fn end_offset_for(&self, epoch: LeaderEpoch, log: Range<Offset>) -> (LeaderEpoch, Offset) {
        let after = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let found = after.checked_sub(1).and_then(|index| self.entries.get(index));
        // The oldest entry may start before the log start offset.
        let end = self.entries.get(after).map_or(log.end, |next| next.start.max(log.start));
        (found.map_or(epoch, |entry| entry.epoch), end)
    }

    /// Records that offset `start` is written in `epoch`. Returns true if the epoch is new.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<bool, LogError> {
        match self.latest() {
            Some(current) if current == epoch => Ok(false),
            Some(current) if current > epoch => Err(LogError::StaleEpoch { epoch, current }),
            _ => {
                self.entries.push(EpochStart { epoch, start });
                Ok(true)
            }
        }
    }

    /// Removes the epochs that ended at or below the log start offset. Keeps the epoch that covers the log
    /// start, and the latest epoch.
    pub(crate) fn truncate_from_start(&mut self, log_start: Offset) {
        let covering = self.entries.partition_point(|entry| entry.start <= log_start).saturating_sub(1);
        self.entries.drain(..covering);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(entries: &[(u32, u64)]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::default();
        for &(epoch, start) in entries {
            assert!(epochs.assign(LeaderEpoch(epoch), Offset(start)).unwrap());
        }
        epochs
    }

    #[test]
    fn offset_maps_to_last_epoch_starting_at_or_before_it() {
        let epochs = epochs(&[(2, 10), (5, 20)]);
        let found: Vec<_> =
            [9, 10, 19, 20, 99].map(|offset| epochs.epoch_at(Offset(offset)).map(|e| e.0)).to_vec();
        assert_eq!(found, [None, Some(2), Some(2), Some(5), Some(5)]);
    }

    #[test]
    fn epoch_ends_where_the_next_begins() {
        let epochs = epochs(&[(2, 10), (5, 20)]);
        let end = |epoch| {
            let (epoch, end) = epochs.end_offset_for(LeaderEpoch(epoch), Offset(12)..Offset(30));
            (epoch.0, end.0)
        };
        assert_eq!([end(2), end(4), end(5), end(9)], [(2, 20), (2, 20), (5, 30), (5, 30)]);
        assert_eq!(end(1), (1, 12), "an epoch without remaining records should end at the log start");
    }

    #[test]
    fn epoch_without_records_ends_at_log_start() {
        let end =
            |epochs: LeaderEpochs, offset| epochs.end_offset_for(LeaderEpoch(3), Offset(7)..Offset(offset));
        assert_eq!(end(LeaderEpochs::default(), 7), (LeaderEpoch(3), Offset(7)));
        assert_eq!(
            end(epochs(&[(4, 7)]), 9),
            (LeaderEpoch(3), Offset(7)),
            "a later leader wrote the first record"
        );
    }

    #[test]
    fn epochs_must_increase() {
        let mut epochs = epochs(&[(5, 20)]);
        assert!(!epochs.assign(LeaderEpoch(5), Offset(30)).unwrap());
        assert!(matches!(epochs.assign(LeaderEpoch(4), Offset(30)), Err(LogError::StaleEpoch { .. })));
        let repeated_epoch =
            [(3, 9), (3, 10)].map(|(e, s)| EpochStart { epoch: LeaderEpoch(e), start: Offset(s) });
        assert_eq!(LeaderEpochs::from_entries(repeated_epoch.to_vec()), None);
    }

    #[test]
    fn truncation_keeps_the_epoch_covering_the_log_start() {
        let mut trimmed = epochs(&[(2, 10), (5, 20), (6, 30)]);
        trimmed.truncate_from_start(Offset(25));
        assert_eq!(trimmed, epochs(&[(5, 20), (6, 30)]));
        trimmed.truncate_from_start(Offset(99));
        assert_eq!(trimmed, epochs(&[(6, 30)]));
    }
}
