//! The replicated commands of tiered storage, and their effect on a log.
//!
//! ```text
//! log start          local start      remote end           log end
//!     |------ remote only ---|---- both ----|---- local only ---|
//! ```
//!
//! - **Invariant:** a command never moves the local start beyond the remote end, so local files are deleted
//!   only after their upload is committed (I11).
//! - **Invariant:** the revision depends only on the commands. An upload names the revision at which it began,
//!   so once the revision has changed, an upload that is not listed never will be, and may be deleted.
//!
//! Recovery and a full disk can put a replica's two start offsets ahead of the commands that it has applied.
//! Its local start may then exceed its remote end until it catches up. No command reads that local start, and
//! an early log start only drops segments that a later command drops on every replica.

use std::sync::Arc;

use mutant::Mutant;
use wire::ids::Offset;

use crate::remote_segment_list::RemoteSegment;
use crate::{LogError, PartitionLog};

/// A change to the remote segments or the local start offset.
///
/// | first byte | change | following fields, little endian |
/// |---|---|---|
/// | 1 | add remote segment | revision (u64), [`RemoteSegment`] |
/// | 2 | set local start | offset (u64) |
/// | 3 | fence uploads | |
/// | 4 | discard remote segments | revision (u64), log start offset (u64) |
/// | 5 | skip remote offsets | first offset (u64), offset after the last (u64) |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TieringChange {
    /// Appends a segment that starts at the remote end, or contains the log start if the list is empty.
    /// Increments the revision.
    AddRemoteSegment {
        /// The change has no effect at any other revision.
        revision: u64,
        /// The segment, whose objects are all stored.
        segment: RemoteSegment,
    },
    /// Advances the local start offset, at most to the remote end.
    SetLocalStart(Offset),
    /// Increments the revision, so that no upload that has already begun can be added.
    FenceUploads,
    /// Deletes the records that are only in remote storage, empties the list and increments the revision.
    DiscardRemoteSegments {
        /// The change has no effect at any other revision.
        revision: u64,
        /// The proposer's local start offset. If a command has set a higher one since, that one applies.
        log_start: Offset,
    },
    /// Makes reads pass over offsets whose objects are lost. Deletes nothing. Requires feature level 14.
    SkipRemoteOffsets {
        /// The first offset.
        start: Offset,
        /// The offset after the last.
        end: Offset,
    },
}

impl TieringChange {
    /// Encodes the change.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::AddRemoteSegment { revision, segment } => {
                let mut out = [&[1][..], &revision.to_le_bytes()].concat();
                segment.encode(&mut out);
                out
            }
            Self::SetLocalStart(offset) => [&[2][..], &offset.0.to_le_bytes()].concat(),
            Self::FenceUploads => vec![3],
            Self::SkipRemoteOffsets { start, end } => {
                [&[5][..], &start.0.to_le_bytes(), &end.0.to_le_bytes()].concat()
            }
            Self::DiscardRemoteSegments { revision, log_start } => {
                [&[4][..], &revision.to_le_bytes(), &log_start.0.to_le_bytes()].concat()
            }
        }
    }

    /// Decodes a change. Returns `None` if its kind is unknown or its length is wrong.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if matches!(bytes, [3]) {
            return Some(Self::FenceUploads);
        }
        let (kind, fields) = bytes.split_first()?;
        let (first, rest) = fields.split_first_chunk::<8>()?;
        let first = u64::from_le_bytes(*first);
        match *kind {
            1 => {
                let segment = RemoteSegment::decode(rest.try_into().ok()?);
                Some(Self::AddRemoteSegment { revision: first, segment })
            }
            2 if rest.is_empty() => Some(Self::SetLocalStart(Offset(first))),
            4 => {
                let log_start = Offset(u64::from_le_bytes(rest.try_into().ok()?));
                Some(Self::DiscardRemoteSegments { revision: first, log_start })
            }
            5 => Some(Self::SkipRemoteOffsets {
                start: Offset(first),
                end: Offset(u64::from_le_bytes(rest.try_into().ok()?)),
            }),
            _ => None,
        }
    }
}

impl PartitionLog {
    /// Applies a committed change. Returns the log start offset that it sets, if any.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    pub fn apply_tiering_change(&mut self, change: TieringChange) -> Result<Option<Offset>, LogError> {
        self.shared.check_not_failed()?;
        let mut view = self.shared.view();
        let (log_start, log_end) = (Offset(view.log_start), Offset(view.next_offset));
        let list = Arc::make_mut(&mut view.remote);
        let mut new_log_start = None;
        match change {
            TieringChange::AddRemoteSegment { segment, .. }
                if mutant::is_active(Mutant::StaleRemoteSegmentAccepted) =>
            {
                list.push(segment);
            }
            TieringChange::AddRemoteSegment { revision, segment } if revision == list.revision => {
                list.revision += 1;
                let is_adjacent = list.end().map_or(segment.base <= log_start, |end| segment.base == end);
                if is_adjacent && segment.base.max(log_start) < segment.next && segment.next <= log_end {
                    list.push(segment);
                }
            }
            TieringChange::SetLocalStart(offset) => {
                let limit = match mutant::is_active(Mutant::LocalDeleteBeforeUpload) {
                    true => log_end,
                    false => list.end().unwrap_or_default(),
                };
                list.applied_local_start = list.applied_local_start.max(offset.min(limit));
            }
            TieringChange::FenceUploads => list.revision += 1,
            TieringChange::SkipRemoteOffsets { start, end } if start < end && Some(end) <= list.end() => {
                list.skip(start..end)
            }
            TieringChange::DiscardRemoteSegments { revision, log_start: proposed }
                if revision == list.revision =>
            {
                list.revision += 1;
                list.remove_below(log_end);
                new_log_start = Some(proposed.max(list.applied_local_start));
            }
            TieringChange::AddRemoteSegment { .. }
            | TieringChange::SkipRemoteOffsets { .. }
            | TieringChange::DiscardRemoteSegments { .. } => {}
        }
        let local_start = list.applied_local_start;
        drop(view);
        self.delete_local_below(local_start);
        self.set_log_start(new_log_start.unwrap_or(log_start))?;
        Ok(new_log_start)
    }
}
