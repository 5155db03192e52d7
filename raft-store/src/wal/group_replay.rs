//! Rebuilds the log of one Raft group from its WAL frames during recovery.

use std::collections::BTreeMap;

use disk::mutant::{self, Mutant};

use super::frame::{FrameHeader, FrameKind};
use super::group::{Group, GroupState, Slot};
use crate::checkpoint::CheckpointGroup;
use crate::types::{LogPosition, Vote};

/// The state of one group while its frames are being replayed.
pub(super) struct GroupReplay {
    pub(super) base: CheckpointGroup,
    slots: BTreeMap<u64, Slot>,
    /// Entries that were durable but are no longer readable, as a map from index to term.
    pub(super) lost: BTreeMap<u64, u64>,
    pub(super) vote_lost: bool,
    purged: Option<LogPosition>,
    /// The highest commit hint of each term. Earlier terms are kept because the latest hint may refer to
    /// entries that never reached the disk.
    committed: BTreeMap<u64, LogPosition>,
}

impl GroupReplay {
    pub(super) fn new(base: CheckpointGroup) -> Self {
        let (purged, committed) = (base.purged, base.committed.map(|upto| (upto.term, upto)));
        Self {
            base,
            slots: BTreeMap::new(),
            lost: BTreeMap::new(),
            vote_lost: false,
            purged,
            committed: committed.into_iter().collect(),
        }
    }

    pub(super) fn behind_base(&self, index: u64) -> bool {
        self.base.purged.is_some_and(|purged| index <= purged.index)
    }

    pub(super) fn truncate(&mut self, from: u64) {
        self.slots.split_off(&from);
        self.lost.split_off(&from);
    }

    pub(super) fn insert(&mut self, frame: &FrameHeader, slot: Slot) {
        if frame.relocated() {
            self.lost.remove(&frame.index);
        } else if !mutant::on(Mutant::TruncateNotPersisted) {
            // Appends only happen at the end of the log, so any existing entries from this index on must have
            // been truncated.
            self.truncate(frame.index);
        }
        self.slots.insert(frame.index, slot);
    }

    pub(super) fn advance(&mut self, kind: FrameKind, upto: LogPosition) {
        if kind != FrameKind::Purge {
            let known = self.committed.entry(upto.term).or_insert(upto);
            *known = upto.max(*known);
        } else if self.purged.is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(upto);
        }
    }

    /// Builds the group's log from the replayed frames. `used_fallback` is `true` if a newer checkpoint was
    /// corrupt.
    pub(super) fn finish(self, damaged: bool, fell_back: bool) -> Group {
        let purged = self.purge_point(fell_back);
        let keep_from = purged.map_or(0, |purged| purged.index.saturating_add(1));
        let mut state = GroupState {
            purged,
            mark: self.base.mark,
            created_lsn: self.base.created_lsn,
            scattered: true,
            ..GroupState::default()
        };
        let mut whole = !self.vote_lost && self.lost.range(keep_from..).next().is_none();
        for (index, slot) in self.slots.range(keep_from..) {
            if state.next_index().is_some_and(|next| next != *index) {
                whole = false;
                break;
            }
            state.push(*index, slot.clone());
        }
        let committed = self.committed.into_values();
        state.committed = committed.filter_map(|hint| confirmed(&state, hint, self.purged)).max();
        // A replica must not resume leadership in an old term after a restart (I9), so its own committed vote
        // is downgraded to a candidate's vote.
        state.vote = self.base.vote.map(|vote| Vote {
            committed: vote.committed
                && (vote.leader_id.voted_for != self.base.replica || mutant::on(Mutant::ResumeAsLeader)),
            ..vote
        });
        state.damaged = damaged || self.base.damaged || !whole;
        Group::new(self.base.group, self.base.replica, self.base.topic, self.base.partition, state)
    }

    /// Returns the position up to which the log is considered purged. It is capped at the replica's flush
    /// mark, provided that the entries after the mark still exist. This allows them to be applied again after
    /// recovery falls back to the older checkpoint, or to no checkpoint.
    fn purge_point(&self, fell_back: bool) -> Option<LogPosition> {
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let mark = self.base.mark.map(|mark| mark.applied);
        if mark.is_none() && !fell_back {
            return self.purged;
        }
        let clamped = if index(mark) < index(self.base.purged) { self.base.purged } else { mark };
        if index(self.purged) <= index(clamped) {
            return self.purged;
        }
        let first = clamped.map_or(0, |clamped| clamped.index + 1);
        let kept = self.slots.range(first..).map(|(index, _)| *index);
        let contiguous = kept.zip(first..).all(|(index, wanted)| index == wanted);
        if contiguous && self.slots.contains_key(&first) { clamped } else { self.purged }
    }
}

/// Returns the position up to which `hint` proves that the recovered entries are committed.
///
/// A commit hint may reach the disk before the entries it refers to. The entries at those indexes may then
/// come from an earlier leader that never committed them, so the hint only covers entries of its own term.
/// Purged entries are always known to be committed.
fn confirmed(state: &GroupState, hint: LogPosition, purged: Option<LogPosition>) -> Option<LogPosition> {
    let last = state.last()?;
    let index = hint.index.min(last.index);
    let is_of_its_leader = state.slot(index).is_some_and(|slot| slot.term == hint.term);
    if is_of_its_leader {
        return Some(LogPosition { term: hint.term, index });
    }
    purged.filter(|purged| purged.index <= last.index).or(state.purged)
}
