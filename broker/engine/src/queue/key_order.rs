//! Per-key FIFO ordering of records in keyed queues.

use std::collections::{BTreeSet, HashMap};

/// The unacknowledged records that share one key.
#[derive(Debug, Default)]
struct SameKeyRecordQueue {
    /// The unblocked records: usually one, or several that were leased to a worker together.
    active: BTreeSet<u64>,
    blocked: BTreeSet<u64>,
}

/// The FIFO queues of all keys that have unacknowledged records.
///
/// **Invariant:** every key queue has at least one active record.
#[derive(Debug, Default)]
pub(super) struct RecordQueuesByKey(HashMap<u64, SameKeyRecordQueue>);

impl RecordQueuesByKey {
    /// Appends a record to the queue of its key. Returns true if it is active immediately.
    pub(super) fn push(&mut self, key: u64, offset: u64) -> bool {
        let queue = self.0.entry(key).or_default();
        let is_first = queue.active.is_empty();
        if is_first {
            queue.active.insert(offset)
        } else {
            queue.blocked.insert(offset)
        };
        is_first
    }

    /// The offsets of the active records with this key.
    pub(super) fn active(&self, key: Option<u64>) -> impl DoubleEndedIterator<Item = u64> + '_ {
        key.and_then(|key| self.0.get(&key)).into_iter().flat_map(|queue| queue.active.iter().copied())
    }

    /// The offset of the first blocked record with this key.
    pub(super) fn first_blocked(&self, key: u64) -> Option<u64> {
        self.0.get(&key)?.blocked.first().copied()
    }

    /// For each key with blocked records, the offset of its first active record and the number of blocked ones.
    pub(super) fn blocking(&self) -> impl Iterator<Item = (u64, usize)> + '_ {
        let queues = self.0.values().filter(|queue| !queue.blocked.is_empty());
        queues.filter_map(|queue| Some((*queue.active.first()?, queue.blocked.len())))
    }

    /// Moves the first blocked record with this key into the active set.
    pub(super) fn admit_next(&mut self, key: u64) {
        if let Some(queue) = self.0.get_mut(&key) {
            queue.active.extend(queue.blocked.pop_first());
        }
    }

    /// Removes a record from the active set and, if `requeue` is set, blocks it again. Returns true if only
    /// blocked records remain, in which case the caller must admit the next one.
    pub(super) fn deactivate(&mut self, key: u64, offset: u64, requeue: bool) -> bool {
        let Some(queue) = self.0.get_mut(&key) else { return false };
        queue.active.remove(&offset);
        if requeue {
            queue.blocked.insert(offset);
        }
        if queue.active.is_empty() && queue.blocked.is_empty() {
            self.0.remove(&key);
            return false;
        }
        queue.active.is_empty()
    }
}
