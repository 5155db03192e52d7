//! Relocation: rewrites entries that pin old WAL files into the active file, so that the old files can be
//! released.

use std::sync::Arc;

use super::Wal;
use super::error::WalError;
use super::group_state::{self, WalGroup};
use super::request::{CompletionNotifier, WalOp, WalRequest};
use super::shared_state::WalShared;
use crate::types::LogPosition;

/// A group with more live bytes than this is not relocated. Its entries must be applied and purged instead. It is also
/// the most that one checkpoint relocates, so that a WAL under pressure does not rewrite itself.
const RELOCATE_BYTES_MAX: u64 = 4 << 20;
/// Nearly empty groups are relocated once they are this many files behind, so that a busy WAL can recycle its
/// files early. The two divisors below express the size limits as fractions of a file: one per group, and one
/// for all such groups together.
const EARLY_RELOCATION_FILES: u64 = 2;
const SMALL_GROUP_DIVISOR: u64 = 1024;
const SMALL_GROUPS_TOTAL_DIVISOR: u64 = 64;

impl Wal {
    /// Relocates every group of moderate size that still has entries in a file below `file`, and returns the number of
    /// entries. The caller has flushed and purged what it could since that file was started, so these groups cannot
    /// make progress: they lack a majority, for example.
    ///
    /// # Errors
    /// Fails if the WAL has failed, or as a read of its entries.
    pub async fn relocate_stalled_groups(&self, file: u64) -> Result<u64, WalError> {
        let _no_checkpoint = self.shared.checkpoints.lock().await;
        let mut stalled = self.shared.list_groups_by_oldest_file();
        stalled.retain(|group| group.oldest_file < file && group.bytes <= RELOCATE_BYTES_MAX);
        self.shared.relocate_groups(stalled).await
    }
}

impl WalShared {
    /// Rewrites the live entries of a few groups that pin old files into the active file, and returns the number of
    /// entries. They are durable once the next submitted request is durable.
    pub(super) async fn relocate_stragglers(self: &Arc<Self>) -> Result<u64, WalError> {
        self.relocate_groups(self.find_stragglers()).await
    }

    async fn relocate_groups(self: &Arc<Self>, groups: Vec<GroupPinningOldFiles>) -> Result<u64, WalError> {
        let (mut relocated_count, mut pending_bytes) = (0, 0);
        for straggler in groups {
            match self.relocate(&straggler.group).await {
                // The file stays until the group has purged the entry.
                Err(error @ WalError::CorruptEntry { .. }) => {
                    tracing::error!(%error, "failed to relocate entries")
                }
                relocated => relocated_count += relocated?,
            }
            pending_bytes += straggler.bytes;
            if pending_bytes > self.config.max_write_bytes {
                self.wait_durable().await?;
                pending_bytes = 0;
            }
        }
        Ok(relocated_count)
    }

    /// Returns the groups that pin old files and are cheap to relocate. For nearly empty groups, a file
    /// counts as old when it is two files behind, provided that their combined size is small. If the WAL is
    /// half full or cannot create more files, every file except the newest counts as old for all groups,
    /// because a single entry must not block a WAL that has only a few files.
    fn find_stragglers(&self) -> Vec<GroupPinningOldFiles> {
        let newest = self.files.newest();
        let half_full =
            self.budget.outstanding() > (self.config.max_outstanding_bytes - self.config.reserved_bytes) / 2;
        let min_files_behind =
            if half_full || self.files.counts().exhausted { 1 } else { self.config.relocate_after_files };
        let mut candidates = self.list_groups_by_oldest_file();
        self.lock_groups().values().for_each(|group| group.lock().has_new_flush_mark = false);
        candidates.retain(|candidate| !candidate.awaits_purge);
        let is_behind = |candidate: &GroupPinningOldFiles, files| candidate.oldest_file + files <= newest;
        // A file is released only if all groups leave it, so relocating some of them would gain nothing.
        let (mut affordable, mut bytes) = (0, 0);
        for groups in candidates.chunk_by(|a, b| a.oldest_file == b.oldest_file) {
            bytes += groups.iter().map(|group| group.bytes).sum::<u64>();
            if bytes > RELOCATE_BYTES_MAX || !is_behind(&groups[0], min_files_behind) {
                break;
            }
            affordable += groups.len();
        }
        let mut small = candidates.split_off(affordable);
        small.retain(|candidate| {
            is_behind(candidate, EARLY_RELOCATION_FILES)
                && candidate.bytes <= self.config.file_bytes / SMALL_GROUP_DIVISOR
        });
        if small.iter().map(|group| group.bytes).sum::<u64>()
            <= self.config.file_bytes / SMALL_GROUPS_TOTAL_DIVISOR
        {
            candidates.append(&mut small);
        }
        candidates
    }

    /// Returns the groups that have entries in a file other than the newest, oldest first.
    pub(super) fn list_groups_by_oldest_file(&self) -> Vec<GroupPinningOldFiles> {
        let newest = self.files.newest();
        let mut groups: Vec<_> = self
            .lock_groups()
            .values()
            .filter_map(|group| GroupPinningOldFiles::from_group(group, newest))
            .collect();
        groups.sort_unstable_by_key(|group| (group.oldest_file, group.group.group));
        groups
    }

    /// Resubmits the live entries of a group to the writer. Returns the number of entries.
    pub(super) async fn relocate(self: &Arc<Self>, group: &Arc<WalGroup>) -> Result<u64, WalError> {
        let (start, end) = {
            let state = group.lock();
            (state.first_index, state.next_index().unwrap_or(state.first_index))
        };
        let mut requests = Vec::new();
        for entry in self.read(group, start, end, u64::MAX).await? {
            let position = LogPosition::from_log_id(&entry.log_id);
            let (kind, body) = group_state::encode_body(&entry.payload);
            let state = group.lock();
            let Some(slot) = state.slot(position.index).filter(|slot| slot.term == position.term) else {
                continue;
            };
            requests.push(WalRequest {
                op: WalOp::Entry {
                    group: Arc::clone(group),
                    index: position.index,
                    term: position.term,
                    kind,
                    append_id: slot.append_id,
                    body,
                    crc: slot.body_crc,
                    relocated: true,
                    proposed_locally: false,
                },
                completion: CompletionNotifier::Ignore,
            });
        }
        assert!(
            requests.len() as u64 <= end.saturating_sub(start),
            "each entry must be relocated at most once"
        );
        let relocated_count = requests.len() as u64;
        self.queue.push(requests)?;
        self.metrics.relocated.inc_by(relocated_count);
        Ok(relocated_count)
    }
}

/// A group that still has entries in a file older than the newest one.
pub(super) struct GroupPinningOldFiles {
    group: Arc<WalGroup>,
    pub(super) oldest_file: u64,
    /// The total size of the group's live entries.
    bytes: u64,
    /// Whether a flush that has just finished covers the oldest entry, so that a copy would be obsolete at once.
    awaits_purge: bool,
}

impl GroupPinningOldFiles {
    fn from_group(group: &Arc<WalGroup>, newest: u64) -> Option<Self> {
        let mut state = group.lock();
        let oldest_file = state.oldest_file().filter(|file| *file < newest)?;
        let awaits_purge = state.has_new_flush_mark && state.first_unflushed_index() > state.first_index;
        Some(Self { oldest_file, bytes: state.live_bytes(), awaits_purge, group: Arc::clone(group) })
    }
}
