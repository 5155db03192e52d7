//! Per-key FIFO ordering of records in keyed queues.

use std::collections::{BTreeSet, HashMap};

/// The unacknowledged records that share one key.
#[derive(Debug, Default)]
struct Line {
    /// The unblocked records: usually one, or several that were leased to a worker together.
    turn: BTreeSet<u64>,
    behind: BTreeSet<u64>,
}

/// The FIFO queues of all keys that have unacknowledged records.
///
/// **Invariant:** every key queue has at least one active record.
#[derive(Debug, Default)]
pub(super) struct Lines(HashMap<u64, Line>);

impl Lines {
    /// Appends a record to the queue of its key. Returns true if it is active immediately.
    pub(super) fn join(&mut self, key: u64, offset: u64) -> bool {
        let line = self.0.entry(key).or_default();
        let is_first = line.turn.is_empty();
        if is_first {
            line.turn.insert(offset)
        } else {
            line.behind.insert(offset)
        };
        is_first
    }

    /// The offsets of the active records with this key.
    pub(super) fn turn(&self, key: Option<u64>) -> impl DoubleEndedIterator<Item = u64> + '_ {
        key.and_then(|key| self.0.get(&key)).into_iter().flat_map(|line| line.turn.iter().copied())
    }

    /// The offset of the first blocked record with this key.
    pub(super) fn next(&self, key: u64) -> Option<u64> {
        self.0.get(&key)?.behind.first().copied()
    }

    /// Moves the first blocked record with this key into the active set.
    pub(super) fn admit_next(&mut self, key: u64) {
        if let Some(line) = self.0.get_mut(&key) {
            line.turn.extend(line.behind.pop_first());
        }
    }

    /// Removes a record from the active set and, if `requeue` is set, blocks it again. Returns true if only
    /// blocked records remain, in which case the caller must admit the next one.
    pub(super) fn step_back(&mut self, key: u64, offset: u64, comes_again: bool) -> bool {
        let Some(line) = self.0.get_mut(&key) else { return false };
        line.turn.remove(&offset);
        if comes_again {
            line.behind.insert(offset);
        }
        if line.turn.is_empty() && line.behind.is_empty() {
            self.0.remove(&key);
            return false;
        }
        line.turn.is_empty()
    }
}
