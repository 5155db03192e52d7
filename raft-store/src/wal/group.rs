//! The in-memory state of one group's log: the WAL location of each entry, plus as many payloads as the cache
//! limit allows.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use disk::{locked, memory_len};
use uuid::Uuid;

use crate::checkpoint::GroupMark;
use crate::entry;
use crate::observe::{GroupReplica, RecoveredEntry, WalEvent};
use crate::types::{LogPosition, Payload, Vote};

/// Memory overhead per entry in bytes, in addition to its body. It counts against the tail cache limit.
const SLOT_COST: u64 = 64;

/// The location of a frame: the sequence number of its WAL file and its byte offset in that file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) file: u64,
    pub(crate) offset: u64,
}

/// The in-memory record of one log entry.
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    pub(crate) term: u64,
    /// An ID of the append that is unique for the lifetime of the process. An entry that is truncated and
    /// appended again at the same index gets a new ID.
    pub(crate) ticket: u64,
    /// The location of the entry's frame, or `None` until the entry has been written.
    pub(crate) place: Option<Place>,
    /// The cached payload, or `None` if it must be read from disk.
    pub(crate) payload: Option<Payload>,
    pub(crate) kind: u8,
    pub(crate) body_len: u32,
    pub(crate) body_crc: u32,
}

impl Slot {
    pub(crate) fn cost(&self) -> u64 {
        u64::from(self.body_len) + SLOT_COST
    }
}

/// A Raft group that has a log in this WAL.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) topic: Uuid,
    pub(crate) partition: u32,
    state: Mutex<GroupState>,
}

/// The mutable state of a [`WalGroup`].
#[derive(Debug, Default)]
pub(crate) struct GroupState {
    /// The entries of the log, starting at `first_index`, without gaps.
    pub(crate) slots: VecDeque<Slot>,
    pub(crate) first: u64,
    pub(crate) purged: Option<LogPosition>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogPosition>,
    /// Whether `committed` is newer than the commit index recorded in the WAL.
    pub(crate) hint_owed: bool,
    pub(crate) mark: Option<GroupMark>,
    /// The LSN of the group's `GroupCreate` frame, or 0 until that frame is written.
    pub(crate) created_lsn: u64,
    pub(crate) deleted: bool,
    pub(crate) damaged: bool,
    /// Whether the frames on disk may be out of index order because of relocation.
    pub(crate) scattered: bool,
    /// The number of leading slots whose payload is not in memory.
    pub(crate) evicted: usize,
}

/// The result of looking up an entry: either its cached payload or its location on disk.
#[derive(Debug, Clone)]
pub(crate) enum Found {
    Memory { index: u64, term: u64, payload: Payload },
    Disk { index: u64, slot: Slot, place: Place },
}

impl Group {
    pub(crate) fn new(group: u64, replica: u64, topic: Uuid, partition: u32, state: GroupState) -> Self {
        Self { group, replica, topic, partition, state: Mutex::new(state) }
    }

    /// Returns the replica that owns this log.
    pub(crate) fn of(&self) -> GroupReplica {
        GroupReplica { group: self.group, replica: self.replica }
    }

    /// Builds the observer's `Recovered` event for this log.
    pub(crate) fn recovered(&self) -> WalEvent {
        let state = self.lock();
        let found = |(index, slot): (u64, &Slot)| RecoveredEntry {
            position: LogPosition { term: slot.term, index },
            digest: entry::digest(slot.kind, slot.body_crc),
            file: slot.place.map_or(0, |place| place.file),
        };
        WalEvent::Recovered {
            of: self.of(),
            vote: state.vote,
            purged: state.purged,
            committed: state.committed,
            applied: state.mark.map(|mark| mark.applied),
            damaged: state.damaged,
            entries: (state.first..).zip(&state.slots).map(found).collect(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, GroupState> {
        locked(&self.state)
    }
}

impl GroupState {
    /// Returns the index that the next entry must have, or `None` if the log has never had an entry and any
    /// index is allowed.
    pub(crate) fn next_index(&self) -> Option<u64> {
        if self.slots.is_empty() {
            self.purged.map(|purged| purged.index.saturating_add(1))
        } else {
            Some(self.first.saturating_add(self.slots.len() as u64))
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
        (self.first + self.slots.len() as u64).saturating_sub(1)
    }

    pub(crate) fn push(&mut self, index: u64, slot: Slot) {
        assert!(self.next_index().is_none_or(|next| next == index), "log indexes must be contiguous");
        if self.slots.is_empty() {
            self.first = index;
            self.evicted = 0;
        }
        if slot.payload.is_none() && self.evicted == self.slots.len() {
            self.evicted += 1;
        }
        self.slots.push_back(slot);
    }

    pub(crate) fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(crate) fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        self.slots.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Removes the entries at and after index `from`. Returns the number of cache bytes freed.
    pub(crate) fn truncate(&mut self, from: u64) -> u64 {
        let keep = memory_len(from.saturating_sub(self.first));
        let mut freed = 0;
        while self.slots.len() > keep {
            freed += self.slots.pop_back().map_or(0, |slot| cached_cost(&slot));
        }
        self.evicted = self.evicted.min(self.slots.len());
        freed
    }

    /// Removes the entries up to and including `upto`. Returns the number of cache bytes freed.
    pub(crate) fn purge(&mut self, upto: LogPosition) -> u64 {
        let mut freed = 0;
        while !self.slots.is_empty() && self.first <= upto.index {
            freed += self.slots.pop_front().map_or(0, |slot| cached_cost(&slot));
            self.first += 1;
            self.evicted = self.evicted.saturating_sub(1);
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
        if self.scattered {
            let mut files = self.slots.iter().filter_map(|slot| slot.place).map(|place| place.file);
            self.scattered = !files.clone().is_sorted();
            return files.by_ref().min();
        }
        self.slots.front().and_then(|slot| slot.place).map(|place| place.file)
    }

    /// Returns the total size of all entries, including the per-entry overhead.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.slots.iter().map(Slot::cost).sum()
    }

    /// Returns the total size of the entries whose payload is cached in memory.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.slots.iter().map(cached_cost).sum()
    }

    /// Evicts the payloads of entries that are located before `end`. Returns the number of cache bytes freed.
    pub(crate) fn evict(&mut self, end: Place) -> u64 {
        assert!(self.evicted <= self.slots.len(), "the evicted count must not exceed the number of entries");
        let mut freed = 0;
        while let Some(slot) = self.slots.get_mut(self.evicted) {
            if slot.place.is_none_or(|place| place >= end) {
                break;
            }
            freed += cached_cost(slot);
            slot.payload = None;
            self.evicted += 1;
        }
        freed
    }

    /// Looks up the entries in `start..end` that exist in the log. Stops at `max_bytes`, but returns at least
    /// one entry if there is any.
    pub(crate) fn find(&self, start: u64, end: u64, max_bytes: u64) -> Vec<Found> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for index in start.max(self.first)..end {
            let Some(slot) = self.slot(index) else { break };
            bytes += slot.cost();
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(match (&slot.payload, slot.place) {
                (Some(payload), _) => Found::Memory { index, term: slot.term, payload: payload.clone() },
                (None, Some(place)) => Found::Disk { index, slot: slot.clone(), place },
                // Cannot happen: a payload is only evicted after its location is known.
                (None, None) => break,
            });
        }
        found
    }
}

/// Returns the number of bytes that evicting this slot's payload would free.
fn cached_cost(slot: &Slot) -> u64 {
    if slot.payload.is_some() { slot.cost() } else { 0 }
}

/// Encodes a payload into the kind byte and body that are written to its frame.
pub(crate) fn body_of(payload: &Payload) -> (u8, Bytes) {
    crate::entry::encode_payload(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(indexes: std::ops::Range<u64>) -> GroupState {
        let mut state = GroupState::default();
        for index in indexes {
            let place = Some(Place { file: index / 10, offset: 4096 });
            let payload = Some(Payload::Blank);
            state.push(
                index,
                Slot { term: 1, ticket: index, place, payload, kind: 0, body_len: 36, body_crc: 0 },
            );
        }
        state
    }

    #[test]
    fn purge_beyond_the_end_leaves_an_empty_log_that_goes_on_after_it() {
        let mut state = state(0..5);
        assert_eq!(state.purge(LogPosition { term: 2, index: 9 }), 500);
        assert_eq!(state.next_index(), Some(10));
        assert_eq!(state.last(), Some(LogPosition { term: 2, index: 9 }));
    }

    #[test]
    fn evicted_entries_are_found_on_disk_and_counted_once() {
        let mut state = state(0..20);
        let begin_of = |file| Place { file, offset: 0 };
        assert_eq!(state.evict(begin_of(1)), 1000);
        assert_eq!(state.evict(Place { file: 1, offset: 4096 }), 0);
        let found = state.find(8, 12, u64::MAX);
        assert!(matches!(
            found[..],
            [Found::Disk { .. }, Found::Disk { .. }, Found::Memory { .. }, Found::Memory { .. }]
        ));
        assert_eq!(state.purge(LogPosition { term: 1, index: 4 }), 0);
        assert_eq!(state.evict(begin_of(2)), 1000);
        assert_eq!(state.truncate(0), 0);
    }

    #[test]
    fn find_gives_at_least_one_entry_and_stops_at_the_bound() {
        let state = state(0..5);
        assert_eq!(state.find(1, 5, 0).len(), 1);
        assert_eq!(state.find(1, 5, 250).len(), 2);
        assert_eq!(state.find(7, 9, 250).len(), 0);
    }
}
