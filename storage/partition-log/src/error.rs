//! Errors of a partition log.

use disk::DiskError;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::RecordError;

/// An error from a partition log operation.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The offset is below the log start offset or above the log end offset.
    #[error("offset {requested} is out of range [{start}, {end})")]
    OffsetOutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// The offset is in the log, but only remote storage has its record.
    #[error("offset {requested} is in remote storage: the local start offset is {local_start}")]
    BelowLocalStart {
        /// The requested offset.
        requested: Offset,
        /// The first offset that is readable from local segments.
        local_start: Offset,
    },
    /// Stored bytes differ from what was written. The replica must be repaired from its peers.
    #[error("segment {segment} is corrupt at offset {offset}: {reason}")]
    Corrupt {
        /// Base offset of the segment.
        segment: Offset,
        /// Offset of the batch that was expected at the corrupt position.
        offset: Offset,
        /// The check that failed.
        reason: &'static str,
    },
    /// The disk failed to read a segment. The error may be transient.
    #[error("failed to read segment {segment}")]
    Unreadable {
        /// Base offset of the segment.
        segment: Offset,
        /// The error of the disk.
        source: DiskError,
    },
    /// The bytes to append are not exactly one complete batch.
    #[error("invalid record batch")]
    BadBatch(#[source] RecordError),
    /// The leader epoch of the append is older than the latest one, so entries were applied out of order.
    #[error("leader epoch {epoch} is older than the current epoch {current}")]
    StaleEpoch {
        /// Epoch of the append.
        epoch: LeaderEpoch,
        /// Epoch of the last append.
        current: LeaderEpoch,
    },
    /// The files do not contain everything that the restored state references. The replica must be rebuilt
    /// from its peers (I4).
    #[error("cannot restore segment {segment}: {reason}")]
    Unrestorable {
        /// Base offset of the segment.
        segment: Offset,
        /// The mismatch between the files and the state.
        reason: &'static str,
    },
    /// The segment does not exist, or is shorter than the requested position.
    #[error("segment {segment} does not exist or does not contain the requested range")]
    NoSuchRange {
        /// Base offset of the segment.
        segment: Offset,
    },
    /// An earlier write or sync failed. The state on disk is unknown, so the log rejects all further writes
    /// (I3).
    #[error("the log rejects writes because an earlier write or sync failed")]
    Failed,
    /// A disk operation failed.
    #[error("disk operation failed")]
    Disk(#[from] DiskError),
}

impl LogError {
    /// Classifies the failed read of a segment. Missing bytes are treated like corrupt ones (I15).
    pub(crate) fn from_read(segment: Offset, error: DiskError) -> Self {
        match error {
            DiskError::NotFound { .. } | DiskError::ShortRead { .. } => {
                Self::Corrupt { segment, offset: segment, reason: "the log file is missing or too short" }
            }
            error if error.is_resource_exhausted() => error.into(),
            source => Self::Unreadable { segment, source },
        }
    }

    /// Returns the base offset of the segment that this error shows to be missing, corrupt or unreadable.
    #[must_use]
    pub fn damaged_segment(&self) -> Option<Offset> {
        match self {
            Self::Corrupt { segment, .. }
            | Self::Unreadable { segment, .. }
            | Self::Unrestorable { segment, .. } => Some(*segment),
            _ => None,
        }
    }

    /// Returns true if the operation failed only because disk space or file descriptors ran out. The log is
    /// unchanged, and the same call may succeed later.
    #[must_use]
    pub fn is_resource_exhausted(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_resource_exhausted())
    }
}
