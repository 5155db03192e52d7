//! The in-memory state of one group's log: the WAL location of each entry, plus as many payloads as the cache
//! limit allows.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use disk::{locked, saturating_usize};
use uuid::Uuid;

use crate::checkpoint_format::ReplicaFlushPosition;
use crate::raft_type_codec;
use crate::types::{LogPosition, Payload, Vote};
use crate::wal_event_observer::{GroupReplicaId, RecoveredEntry, WalEvent};

/// Memory overhead per entry in bytes, in addition to its body. It counts against the tail cache limit.
const SLOT_OVERHEAD_BYTES: u64 = 64;
/// A queue of up to this many slots is never shrunk.
const MIN_SLOTS: usize = 256;

/// The location of a frame: the sequence number of its WAL file and its byte offset in that file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FrameLocation {
    pub(crate) file: u64,
    pub(crate) offset: u64,
}

/// The in-memory record of one log entry.
#[derive(Debug, Clone)]
pub(crate) struct EntrySlot {
    pub(crate) term: u64,
    /// An ID of the append that is unique for the lifetime of the process. An entry that is truncated and
    /// appended again at the same index gets a new ID.
    pub(crate) append_id: u64,
    /// The location of the entry's frame, or `None` until the entry has been written.
    pub(crate) location: Option<FrameLocation>,
    /// The cached payload, or `None` if it must be read from disk.
    pub(crate) payload: Option<Payload>,
    pub(crate) kind: u8,
    pub(crate) body_len: u32,
    pub(crate) body_crc: u32,
}

impl EntrySlot {
    pub(crate) fn memory_size(&self) -> u64 {
        u64::from(self.body_len) + SLOT_OVERHEAD_BYTES
    }
}

/// A Raft group that has a log in this WAL.
#[derive(Debug)]
pub(crate) struct WalGroup {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) topic: Uuid,
    pub(crate) partition: u32,
    state: Mutex<WalGroupState>,
}

/// The mutable state of a [`WalGroup`].
#[derive(Debug, Default)]
pub(crate) struct WalGroupState {
    /// The entries of the log, starting at `first_index`, without gaps.
    pub(crate) slots: VecDeque<EntrySlot>,
    pub(crate) first_index: u64,
    pub(crate) purged: Option<LogPosition>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogPosition>,
    pub(crate) flush_mark: Option<ReplicaFlushPosition>,
    /// Whether no checkpoint has recorded `flush_mark` yet. Raft purges the flushed entries after that checkpoint.
    pub(crate) has_new_flush_mark: bool,
    /// The LSN of the group's `GroupCreate` frame, or 0 until that frame is written.
    pub(crate) created_lsn: u64,
    pub(crate) deleted: bool,
    pub(crate) corrupt: bool,
    /// Whether the frames on disk may be out of index order because of relocation.
    pub(crate) out_of_order: bool,
    /// The number of leading slots whose payload is not in memory.
    pub(crate) evicted: usize,
}

/// The result of looking up an entry: either its cached payload or its location on disk.
#[derive(Debug, Clone)]
pub(crate) enum EntryLookupResult {
    Memory { index: u64, term: u64, payload: Payload },
    Disk { index: u64, slot: EntrySlot, location: FrameLocation },
}

impl WalGroup {
    pub(crate) fn new(group: u64, replica: u64, topic: Uuid, partition: u32, state: WalGroupState) -> Self {
        Self { group, replica, topic, partition, state: Mutex::new(state) }
    }

    /// Returns the replica that owns this log.
    pub(crate) fn owner(&self) -> GroupReplicaId {
        GroupReplicaId { group: self.group, replica: self.replica }
    }

    /// Builds the observer's `Recovered` event for this log.
    pub(crate) fn recovered_event(&self) -> WalEvent {
        let state = self.lock();
        let to_entry = |(index, slot): (u64, &EntrySlot)| RecoveredEntry {
            position: LogPosition { term: slot.term, index },
            digest: raft_type_codec::digest(slot.kind, slot.body_crc),
            file: slot.location.map_or(0, |location| location.file),
        };
        WalEvent::Recovered {
            owner: self.owner(),
            vote: state.vote,
            purged: state.purged,
            committed: state.committed,
            applied: state.flush_mark.map(|mark| mark.applied),
            corrupt: state.corrupt,
            entries: (state.first_index..).zip(&state.slots).map(to_entry).collect(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WalGroupState> {
        locked(&self.state)
    }
}

impl WalGroupState {
    /// Returns the index that the next entry must have, or `None` if the log is empty and has never been
    /// purged, in which case any index is allowed.
    pub(crate) fn next_index(&self) -> Option<u64> {
        if self.slots.is_empty() {
            self.purged.map(|purged| purged.index.saturating_add(1))
        } else {
            Some(self.first_index.saturating_add(self.slots.len() as u64))
        }
    }

    /// Returns the position of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<LogPosition> {
        match self.slots.back() {
            Some(slot) => Some(LogPosition { term: slot.term, index: self.last_index() }),
            None => self.purged,
        }
    }

    fn last_index(&self) -> u64 {
        (self.first_index + self.slots.len() as u64).saturating_sub(1)
    }

    pub(crate) fn push(&mut self, index: u64, slot: EntrySlot) {
        assert!(self.next_index().is_none_or(|next| next == index), "log indexes must be contiguous");
        if self.slots.is_empty() {
            self.first_index = index;
            self.evicted = 0;
        }
        if slot.payload.is_none() && self.evicted == self.slots.len() {
            self.evicted += 1;
        }
        self.slots.push_back(slot);
    }

    pub(crate) fn slot(&self, index: u64) -> Option<&EntrySlot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    pub(crate) fn slot_mut(&mut self, index: u64) -> Option<&mut EntrySlot> {
        self.slots.get_mut(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    /// Removes the entries at and after index `from`. Returns the number of cache bytes freed.
    pub(crate) fn truncate(&mut self, from: u64) -> u64 {
        let keep = saturating_usize(from.saturating_sub(self.first_index));
        let mut freed = 0;
        while self.slots.len() > keep {
            freed += self.slots.pop_back().map_or(0, |slot| cached_size(&slot));
        }
        self.evicted = self.evicted.min(self.slots.len());
        freed
    }

    /// Removes the entries up to and including `upto`. Returns the number of cache bytes freed.
    pub(crate) fn purge(&mut self, upto: LogPosition) -> u64 {
        let mut freed = 0;
        while !self.slots.is_empty() && self.first_index <= upto.index {
            freed += self.slots.pop_front().map_or(0, |slot| cached_size(&slot));
            self.first_index += 1;
            self.evicted = self.evicted.saturating_sub(1);
        }
        // A group must not keep the memory of its longest backlog.
        if self.slots.capacity() > MIN_SLOTS.max(4 * self.slots.len()) {
            self.slots.shrink_to(MIN_SLOTS.max(2 * self.slots.len()));
        }
        if self.purged.is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(upto);
        }
        freed
    }

    /// Removes all entries. Returns the number of cache bytes freed.
    pub(crate) fn clear(&mut self) -> u64 {
        self.truncate(0)
    }

    /// Returns the oldest WAL file that contains a live entry of this group.
    ///
    /// Frames are normally in index order, so this is the file of the first entry. Only relocation breaks
    /// that order: a relocated entry may be written after one that was appended concurrently, or a crash may
    /// interrupt the relocation. In that case all entries are scanned, until they are in order again.
    pub(crate) fn oldest_file(&mut self) -> Option<u64> {
        if self.out_of_order {
            let mut files = self.slots.iter().filter_map(|slot| slot.location).map(|location| location.file);
            self.out_of_order = !files.clone().is_sorted();
            return files.by_ref().min();
        }
        self.slots.front().and_then(|slot| slot.location).map(|location| location.file)
    }

    /// Returns the index of the first entry in the log that the flush mark does not cover.
    pub(crate) fn first_unflushed_index(&self) -> u64 {
        self.flush_mark.map_or(0, |mark| mark.applied.index + 1).max(self.first_index)
    }

    /// Returns the total size of all entries, including the per-entry overhead.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.slots.iter().map(EntrySlot::memory_size).sum()
    }

    /// Returns the total size of the entries whose payload is cached in memory.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.slots.iter().map(cached_size).sum()
    }

    /// Evicts the payloads of entries that are located before `end`. Returns the number of cache bytes freed.
    pub(crate) fn evict(&mut self, end: FrameLocation) -> u64 {
        assert!(self.evicted <= self.slots.len(), "the evicted count must not exceed the number of entries");
        let mut freed = 0;
        while let Some(slot) = self.slots.get_mut(self.evicted) {
            if slot.location.is_none_or(|location| location >= end) {
                break;
            }
            freed += cached_size(slot);
            slot.payload = None;
            self.evicted += 1;
        }
        freed
    }

    /// Looks up the entries in `start..end` that exist in the log. Stops at `max_bytes`, but returns at least
    /// one entry if there is any.
    pub(crate) fn lookup(&self, start: u64, end: u64, max_bytes: u64) -> Vec<EntryLookupResult> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in start.max(self.first_index)..end {
            let Some(slot) = self.slot(index) else { break };
            bytes += slot.memory_size();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(match (&slot.payload, slot.location) {
                (Some(payload), _) => {
                    EntryLookupResult::Memory { index, term: slot.term, payload: payload.clone() }
                }
                (None, Some(location)) => EntryLookupResult::Disk { index, slot: slot.clone(), location },
                // Cannot happen: a payload is only evicted after its location is known.
                (None, None) => break,
            });
        }
        entries
    }
}

/// Returns the number of bytes that evicting this slot's payload would free.
fn cached_size(slot: &EntrySlot) -> u64 {
    if slot.payload.is_some() { slot.memory_size() } else { 0 }
}

/// Encodes a payload into the kind byte and body that are written to its frame.
pub(crate) fn encode_body(payload: &Payload) -> (u8, Bytes) {
    crate::raft_type_codec::encode_payload(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_with_entries(indexes: std::ops::Range<u64>) -> WalGroupState {
        let mut state = WalGroupState::default();
        for index in indexes {
            let location = Some(FrameLocation { file: index / 10, offset: 4096 });
            let payload = Some(Payload::Blank);
            state.push(
                index,
                EntrySlot {
                    term: 1,
                    append_id: index,
                    location,
                    payload,
                    kind: 0,
                    body_len: 36,
                    body_crc: 0,
                },
            );
        }
        state
    }

    #[test]
    fn purge_past_end_empties_log_and_advances_next_index() {
        let mut state = state_with_entries(0..5);
        assert_eq!(state.purge(LogPosition { term: 2, index: 9 }), 500);
        assert_eq!(state.next_index(), Some(10));
        assert_eq!(state.last(), Some(LogPosition { term: 2, index: 9 }));
    }

    #[test]
    fn evicted_entries_resolve_to_disk_and_are_freed_once() {
        let mut state = state_with_entries(0..20);
        let file_start = |file| FrameLocation { file, offset: 0 };
        assert_eq!(state.evict(file_start(1)), 1000);
        assert_eq!(state.evict(FrameLocation { file: 1, offset: 4096 }), 0);
        let entries = state.lookup(8, 12, u64::MAX);
        assert!(matches!(
            entries[..],
            [
                EntryLookupResult::Disk { .. },
                EntryLookupResult::Disk { .. },
                EntryLookupResult::Memory { .. },
                EntryLookupResult::Memory { .. }
            ]
        ));
        assert_eq!(state.purge(LogPosition { term: 1, index: 4 }), 0);
        assert_eq!(state.evict(file_start(2)), 1000);
        assert_eq!(state.truncate(0), 0);
    }

    #[test]
    fn lookup_returns_at_least_one_entry_and_respects_byte_limit() {
        let state = state_with_entries(0..5);
        assert_eq!(state.lookup(1, 5, 0).len(), 1);
        assert_eq!(state.lookup(1, 5, 250).len(), 2);
        assert_eq!(state.lookup(7, 9, 250).len(), 0);
    }

    #[test]
    fn purge_frees_the_slots_of_a_backlog() {
        let mut state = state_with_entries(0..10_000);
        state.purge(LogPosition { term: 1, index: 9_990 });
        assert!(state.slots.capacity() <= MIN_SLOTS);
    }
}
