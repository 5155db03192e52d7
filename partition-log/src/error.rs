//! Errors of a partition log.

use disk::DiskError;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::RecordError;

/// Why an operation on a partition log failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The offset is not stored: below the log start or above the log end.
    #[error("offset {wanted} is out of range [{start}, {end})")]
    OffsetOutOfRange {
        /// Offset asked for.
        wanted: Offset,
        /// First offset stored.
        start: Offset,
        /// Offset after the last one stored.
        end: Offset,
    },
    /// Stored bytes differ from what was written. The replica must be repaired from its peers.
    #[error("segment {segment} is corrupt at offset {at}: {what}")]
    Corrupt {
        /// First offset of the segment.
        segment: Offset,
        /// Offset of the batch that was expected there.
        at: Offset,
        /// The check that failed.
        what: &'static str,
    },
    /// The bytes to append are not one whole batch.
    #[error("invalid record batch")]
    BadBatch(#[source] RecordError),
    /// The epoch of the append is older than the last one: entries came out of order.
    #[error("leader epoch {epoch} is older than the current epoch {current}")]
    StaleEpoch {
        /// Epoch of the append.
        epoch: LeaderEpoch,
        /// Epoch of the last append.
        current: LeaderEpoch,
    },
    /// The files do not contain everything that the restored state names. The replica must be rebuilt from
    /// its peers (I4).
    #[error("cannot restore segment {segment}: {what}")]
    Unrestorable {
        /// First offset of the segment.
        segment: Offset,
        /// What does not fit.
        what: &'static str,
    },
    /// The segment does not exist, or is shorter.
    #[error("segment {segment} does not exist or does not contain the requested range")]
    NoSuchRange {
        /// First offset of the segment.
        segment: Offset,
    },
    /// An earlier write or sync failed. The content of the disk is unknown, so nothing more is written (I3).
    #[error("the log rejects writes because an earlier write or sync failed")]
    Failed,
    /// The disk failed.
    #[error("disk operation failed")]
    Disk(#[from] DiskError),
}

impl LogError {
    /// True if something ran out and nothing else is wrong: the log is unchanged, and the same call may
    /// succeed later.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_shortage())
    }
}
