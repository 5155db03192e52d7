//! The error type of the write-ahead log.

use std::io;
use std::path::PathBuf;

use disk::DiskError;

/// An error returned by a WAL operation.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An earlier write or fsync failed. Nothing more is written or acknowledged, and the broker must stop
    /// (I3).
    #[error("the write-ahead log has failed: {reason}")]
    Failed {
        /// The error that caused the failure.
        reason: String,
    },
    /// The WAL was closed.
    #[error("the write-ahead log is closed")]
    Closed,
    /// The group has no log on this broker.
    #[error("group {group} has no log on this broker")]
    UnknownGroup {
        /// The Raft group ID.
        group: u64,
    },
    /// The log of this group belongs to a different replica.
    #[error("the log of group {group} belongs to replica {replica}")]
    ReplicaMismatch {
        /// The Raft group ID.
        group: u64,
        /// The ID of the replica that owns the log.
        replica: u64,
    },
    /// The group's log lost durable frames, so this replica must not rejoin the group (I4).
    #[error("the log of group {group} lost durable entries; its replica must be replaced")]
    Corrupt {
        /// The Raft group ID.
        group: u64,
    },
    /// An entry is too large to fit into a WAL file.
    #[error("entry of {bytes} bytes exceeds the maximum of {max} bytes")]
    EntryTooLarge {
        /// The size of the entry in bytes.
        bytes: u64,
        /// The maximum entry size in bytes.
        max: u64,
    },
    /// An appended entry does not directly follow the last entry in the log.
    #[error("cannot append entry {index} to the log of group {group}: expected index {expected}")]
    NonContiguousAppend {
        /// The Raft group ID.
        group: u64,
        /// The index of the rejected entry.
        index: u64,
        /// The index that the next entry must have.
        expected: u64,
    },
    /// A requested entry is not in the log.
    #[error("entry {index} of group {group} is not in the log")]
    MissingEntry {
        /// The Raft group ID.
        group: u64,
        /// The index of the missing entry.
        index: u64,
    },
    /// An entry that was read from disk failed checksum validation.
    #[error("entry {index} of group {group} is corrupt in WAL file {file}")]
    CorruptEntry {
        /// The Raft group ID.
        group: u64,
        /// The index of the corrupt entry.
        index: u64,
        /// The sequence number of the WAL file.
        file: u64,
    },
    /// The WAL cannot be opened without losing votes, because both checkpoints are lost and WAL files have
    /// already been released.
    #[error("the write-ahead log cannot be recovered: {reason}")]
    Unrecoverable {
        /// A description of the missing data.
        reason: &'static str,
    },
    /// The newest WAL file lacks data that was durable, so the broker may have lost votes and entries (I15).
    #[error(
        "{} {problem}, so this broker may have lost writes that it acknowledged. Restore the file, or see \
         \"Replace a disk or a machine\" in docs/recovery.md",
        file.display()
    )]
    MissingEnd {
        /// The newest file of the WAL.
        file: PathBuf,
        /// The evidence of the loss.
        problem: String,
    },
    /// An earlier run found that this broker has committed entries that its cluster has lost (I17).
    #[error("{} records an unresolved conflict: {reason}", marker.display())]
    Conflict {
        /// The conflict marker.
        marker: PathBuf,
        /// The recorded description of the conflict.
        reason: String,
    },
    /// The WAL configuration is invalid.
    #[error("invalid WAL configuration: {reason}")]
    Config {
        /// The constraint that the configuration violates.
        reason: &'static str,
    },
    /// A disk operation failed while opening or reading the WAL or removing spare files, or a checkpoint ran
    /// out of disk space or file descriptors.
    #[error("failed to access the write-ahead log")]
    Disk(#[from] DiskError),
}

impl WalError {
    /// Returns `true` if the operation only failed because disk space or file descriptors ran out. A retry
    /// may succeed.
    #[must_use]
    pub fn is_resource_exhausted(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_resource_exhausted())
    }
}

impl From<WalError> for io::Error {
    fn from(error: WalError) -> Self {
        Self::other(error)
    }
}
