//! Whose turn it is among the records of one key.

use std::collections::{BTreeSet, HashMap};

/// The records of a key that are not done.
#[derive(Debug, Default)]
struct Line {
    /// Those whose turn it is: one, or some that a worker got together.
    turn: BTreeSet<u64>,
    behind: BTreeSet<u64>,
}

/// The lines of all keys that have open records.
///
/// **Invariant:** in each line it is somebody's turn.
#[derive(Debug, Default)]
pub(super) struct Lines(HashMap<u64, Line>);

impl Lines {
    /// A record joins the line of its key. True if it is its turn.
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

    /// Those whose turn it is together.
    pub(super) fn turn(&self, key: Option<u64>) -> impl DoubleEndedIterator<Item = u64> + '_ {
        key.and_then(|key| self.0.get(&key)).into_iter().flat_map(|line| line.turn.iter().copied())
    }

    /// The first one behind those.
    pub(super) fn next(&self, key: u64) -> Option<u64> {
        self.0.get(&key)?.behind.first().copied()
    }

    /// It is the turn of the first one behind as well.
    pub(super) fn admit_next(&mut self, key: u64) {
        if let Some(line) = self.0.get_mut(&key) {
            line.turn.extend(line.behind.pop_first());
        }
    }

    /// The turn of a record is over; if it comes again, it waits behind those whose turn it still is. True if it was the last: then the
    /// next one has to be admitted.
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
