//! Rebuilds the log of one Raft group from its WAL frames during recovery.

use std::collections::BTreeMap;

use mutant::Mutant;

use super::file_format::{FrameHeader, FrameKind};
use super::group_state::{EntrySlot, WalGroup, WalGroupState};
use crate::checkpoint_format::CheckpointedGroupState;
use crate::types::{LogPosition, Vote};

/// The state of one group while its frames are being replayed.
pub(super) struct GroupReplayState {
    pub(super) base: CheckpointedGroupState,
    slots: BTreeMap<u64, EntrySlot>,
    /// Entries that were durable but are no longer readable, as a map from index to term.
    pub(super) lost_entries: BTreeMap<u64, u64>,
    pub(super) vote_lost: bool,
    purged: Option<LogPosition>,
    /// The highest commit hint of each term. Earlier terms are kept because the latest hint may refer to
    /// entries that never reached the disk.
    committed_by_term: BTreeMap<u64, LogPosition>,
}

impl GroupReplayState {
    pub(super) fn new(base: CheckpointedGroupState) -> Self {
        let (purged, committed) = (base.purged, base.committed.map(|upto| (upto.term, upto)));
        Self {
            base,
            slots: BTreeMap::new(),
            lost_entries: BTreeMap::new(),
            vote_lost: false,
            purged,
            committed_by_term: committed.into_iter().collect(),
        }
    }

    pub(super) fn is_purged_in_checkpoint(&self, index: u64) -> bool {
        self.base.purged.is_some_and(|purged| index <= purged.index)
    }

    pub(super) fn truncate(&mut self, from: u64) {
        self.slots.split_off(&from);
        self.lost_entries.split_off(&from);
    }

    pub(super) fn insert(&mut self, frame: &FrameHeader, slot: EntrySlot) {
        if frame.is_relocated() {
            self.lost_entries.remove(&frame.index);
        } else if !mutant::is_active(Mutant::TruncateNotPersisted) {
            // Appends only happen at the end of the log, so any existing entries from this index on must have
            // been truncated.
            self.truncate(frame.index);
        }
        self.slots.insert(frame.index, slot);
    }

    pub(super) fn advance_purged_or_committed(&mut self, kind: FrameKind, upto: LogPosition) {
        if kind != FrameKind::Purge {
            let highest = self.committed_by_term.entry(upto.term).or_insert(upto);
            *highest = upto.max(*highest);
        } else if self.purged.is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(upto);
        }
    }

    /// Returns true if a replayed frame has committed this entry, or a later one of its term.
    pub(super) fn has_committed(&self, entry: LogPosition) -> bool {
        self.committed_by_term.get(&entry.term) >= Some(&entry)
    }

    /// Builds the group's log from the replayed frames. `used_fallback` is `true` if a newer checkpoint was
    /// corrupt.
    pub(super) fn finish(self, corrupt: bool, used_fallback: bool) -> WalGroup {
        let purged = self.purge_point(used_fallback);
        let keep_from = purged.map_or(0, |purged| purged.index.saturating_add(1));
        let mut state = WalGroupState {
            purged,
            flush_mark: self.base.flush_mark,
            created_lsn: self.base.created_lsn,
            out_of_order: true,
            ..WalGroupState::default()
        };
        let mut is_complete = !self.vote_lost && self.lost_entries.range(keep_from..).next().is_none();
        for (index, slot) in self.slots.range(keep_from..) {
            if state.next_index().is_some_and(|next| next != *index) {
                is_complete = false;
                break;
            }
            state.push(*index, slot.clone());
        }
        let committed = self.committed_by_term.into_values();
        state.committed = committed.filter_map(|hint| confirmed_commit(&state, hint, self.purged)).max();
        // A replica must not resume leadership in an old term after a restart (I9), so its own committed vote
        // is downgraded to a candidate's vote.
        state.vote = self.base.vote.map(|vote| Vote {
            committed: vote.committed && vote.leader_id.voted_for != self.base.replica,
            ..vote
        });
        state.corrupt = corrupt || self.base.corrupt || !is_complete;
        WalGroup::new(self.base.group, self.base.replica, self.base.topic, self.base.partition, state)
    }

    /// Returns the position up to which the log is considered purged. It is capped at the replica's flush
    /// mark, provided that the entries after the mark still exist. This allows them to be applied again after
    /// recovery falls back to the older checkpoint, or to no checkpoint.
    fn purge_point(&self, used_fallback: bool) -> Option<LogPosition> {
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let flushed = self.base.flush_mark.map(|flushed| flushed.applied);
        if flushed.is_none() && !used_fallback {
            return self.purged;
        }
        let clamped = if index(flushed) < index(self.base.purged) { self.base.purged } else { flushed };
        if index(self.purged) <= index(clamped) {
            return self.purged;
        }
        let first = clamped.map_or(0, |clamped| clamped.index + 1);
        let indexes = self.slots.range(first..).map(|(index, _)| *index);
        let contiguous = indexes.zip(first..).all(|(index, expected)| index == expected);
        if contiguous && self.slots.contains_key(&first) { clamped } else { self.purged }
    }
}

/// Returns the position up to which `hint` proves that the recovered entries are committed.
///
/// A commit hint may reach the disk before the entries it refers to. The entries at those indexes may then
/// come from an earlier leader that never committed them, so the hint only covers entries of its own term.
/// Purged entries are always known to be committed.
fn confirmed_commit(
    state: &WalGroupState,
    hint: LogPosition,
    purged: Option<LogPosition>,
) -> Option<LogPosition> {
    let last = state.last()?;
    let index = hint.index.min(last.index);
    let has_same_term = state.slot(index).is_some_and(|slot| slot.term == hint.term);
    if has_same_term {
        return Some(LogPosition { term: hint.term, index });
    }
    purged.filter(|purged| purged.index <= last.index).or(state.purged)
}
