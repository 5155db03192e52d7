//! Relocation: rewrites entries that pin old WAL files into the active file, so that the old files can be
//! released.

use std::sync::Arc;

use super::error::WalError;
use super::group::{self, Group};
use super::queue::{Done, Op, Request};
use super::shared::Shared;
use crate::types::LogPosition;

/// A group with more live bytes than this is not relocated. Its entries must be applied and purged instead.
const RELOCATE_BYTES_MAX: u64 = 4 << 20;
/// Nearly empty groups are relocated once they are this many files behind, so that a busy WAL can recycle its
/// files early. The two divisors below express the size limits as fractions of a file: one per group, and one
/// for all such groups together.
const SOON_AFTER_FILES: u64 = 2;
const LITTLE_OF_ONE: u64 = 1024;
const LITTLE_OF_ALL: u64 = 64;

impl Shared {
    /// Rewrites the live entries of groups that pin old files into the active file, and returns the number of
    /// entries. They are durable once the next submitted request is durable.
    pub(super) async fn relocate_stragglers(self: &Arc<Self>) -> Result<u64, WalError> {
        let (mut moved, mut unwritten) = (0, 0);
        for straggler in self.stragglers() {
            moved += self.relocate(&straggler.group).await?;
            unwritten += straggler.bytes;
            if unwritten > self.config.write_max {
                self.written().await?;
                unwritten = 0;
            }
        }
        Ok(moved)
    }

    /// Returns the groups that pin old files and are cheap to relocate. For nearly empty groups, a file
    /// counts as old when it is two files behind, provided that their combined size is small. If the WAL is
    /// half full or cannot create more files, every file except the newest counts as old for all groups,
    /// because a single entry must not block a WAL that has only a few files.
    fn stragglers(&self) -> Vec<Straggler> {
        let newest = self.files.newest();
        let half_full = self.budget.outstanding() > (self.config.outstanding_max - self.config.reserve) / 2;
        let patience =
            if half_full || self.files.counts().full { 1 } else { self.config.relocate_after_files };
        let mut held: Vec<Straggler> =
            self.lock_groups().values().filter_map(|group| Straggler::of(group, newest)).collect();
        let is_little = |held: &Straggler| {
            held.files_back >= SOON_AFTER_FILES && held.bytes <= self.config.file_bytes / LITTLE_OF_ONE
        };
        let little: u64 = held.iter().filter(|held| is_little(held)).map(|held| held.bytes).sum();
        let soon = little <= self.config.file_bytes / LITTLE_OF_ALL;
        held.retain(|held| {
            (held.files_back >= patience && held.bytes <= RELOCATE_BYTES_MAX) || (soon && is_little(held))
        });
        held
    }

    /// Resubmits the live entries of a group to the writer. Returns the number of entries.
    async fn relocate(self: &Arc<Self>, group: &Arc<Group>) -> Result<u64, WalError> {
        let (start, end) = {
            let state = group.lock();
            (state.first, state.next_index().unwrap_or(state.first))
        };
        let mut requests = Vec::new();
        for entry in self.read(group, start, end, u64::MAX).await? {
            let position = LogPosition::of(&entry.log_id);
            let (kind, body) = group::body_of(&entry.payload);
            let state = group.lock();
            let Some(slot) = state.slot(position.index).filter(|slot| slot.term == position.term) else {
                continue;
            };
            requests.push(Request {
                op: Op::Entry {
                    group: Arc::clone(group),
                    index: position.index,
                    term: position.term,
                    kind,
                    ticket: slot.ticket,
                    body,
                    crc: slot.body_crc,
                    relocated: true,
                    is_own: false,
                },
                done: Done::Nobody,
            });
        }
        assert!(
            requests.len() as u64 <= end.saturating_sub(start),
            "each entry must be relocated at most once"
        );
        let moved = requests.len() as u64;
        self.queue.push(requests)?;
        self.metrics.relocated.inc_by(moved);
        Ok(moved)
    }
}

/// A group that still has entries in a file older than the newest one.
struct Straggler {
    group: Arc<Group>,
    files_back: u64,
    /// The total size of the group's live entries.
    bytes: u64,
}

impl Straggler {
    fn of(group: &Arc<Group>, newest: u64) -> Option<Self> {
        let mut state = group.lock();
        let files_back = newest.checked_sub(state.oldest_file()?).filter(|back| *back > 0)?;
        Some(Self { files_back, bytes: state.live_bytes(), group: Arc::clone(group) })
    }
}
