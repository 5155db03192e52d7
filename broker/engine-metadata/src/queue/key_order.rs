//! Per-key FIFO ordering of records in keyed queues.

use std::collections::{BTreeSet, HashMap};

/// The memory of a key's slot in the map, and of the first node of a set.
const KEY_BYTES: usize = 224;
/// The memory of one more offset in a set.
const BLOCKED_OFFSET_BYTES: usize = 24;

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
pub(super) struct RecordQueuesByKey {
    queues: HashMap<u64, SameKeyRecordQueue>,
    active_len: usize,
    blocked_len: usize,
}

impl RecordQueuesByKey {
    /// Number of records.
    pub(super) fn len(&self) -> usize {
        self.active_len + self.blocked_len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.queues.len() * KEY_BYTES + self.blocked_len * BLOCKED_OFFSET_BYTES
    }

    /// True if exactly one record has this key.
    pub(super) fn is_alone(&self, key: u64) -> bool {
        self.queues.get(&key).is_some_and(|queue| queue.active.len() == 1 && queue.blocked.is_empty())
    }

    /// Undoes the last [`Self::push`] with this key.
    pub(super) fn remove_last(&mut self, key: u64, offset: u64) {
        if self.queues.get_mut(&key).is_some_and(|queue| queue.blocked.remove(&offset)) {
            self.blocked_len -= 1;
        } else {
            self.deactivate(key, offset, false);
        }
    }

    /// Appends a record to the queue of its key. Returns true if it is active immediately.
    pub(super) fn push(&mut self, key: u64, offset: u64) -> bool {
        let queue = self.queues.entry(key).or_default();
        let is_first = queue.active.is_empty();
        if is_first {
            self.active_len += usize::from(queue.active.insert(offset));
        } else {
            self.blocked_len += usize::from(queue.blocked.insert(offset));
        }
        is_first
    }

    /// The offsets of the active records with this key.
    pub(super) fn active(&self, key: Option<u64>) -> impl DoubleEndedIterator<Item = u64> + '_ {
        key.and_then(|key| self.queues.get(&key)).into_iter().flat_map(|queue| queue.active.iter().copied())
    }

    /// The offset of the first blocked record with this key.
    pub(super) fn first_blocked(&self, key: u64) -> Option<u64> {
        self.queues.get(&key)?.blocked.first().copied()
    }

    /// For each key with blocked records, the offset of its first active record and the number of blocked ones.
    pub(super) fn blocking(&self) -> impl Iterator<Item = (u64, usize)> + '_ {
        let queues = self.queues.values().filter(|queue| !queue.blocked.is_empty());
        queues.filter_map(|queue| Some((*queue.active.first()?, queue.blocked.len())))
    }

    /// Moves the first blocked record with this key into the active set.
    pub(super) fn admit_next(&mut self, key: u64) {
        if let Some(queue) = self.queues.get_mut(&key)
            && let Some(offset) = queue.blocked.pop_first()
        {
            self.blocked_len -= 1;
            self.active_len += usize::from(queue.active.insert(offset));
        }
    }

    /// Removes a record from the active set and, if `requeue` is set, blocks it again. Returns true if only
    /// blocked records remain, in which case the caller must admit the next one.
    pub(super) fn deactivate(&mut self, key: u64, offset: u64, requeue: bool) -> bool {
        let Some(queue) = self.queues.get_mut(&key) else { return false };
        self.active_len -= usize::from(queue.active.remove(&offset));
        if requeue {
            self.blocked_len += usize::from(queue.blocked.insert(offset));
        }
        if queue.active.is_empty() && queue.blocked.is_empty() {
            self.queues.remove(&key);
            if self.queues.capacity() > 8 * self.queues.len() + 64 {
                self.queues.shrink_to(2 * self.queues.len());
            }
            return false;
        }
        queue.active.is_empty()
    }
}
