//! What can go wrong with the WAL.

use std::io;

use disk::DiskError;

/// Why the WAL did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An earlier write or fsync failed: nothing is written or acknowledged any more, the broker must stop
    /// (I3).
    #[error("the write-ahead log has failed: {reason}")]
    Failed {
        /// The error that stopped it.
        reason: String,
    },
    /// The WAL was closed.
    #[error("the write-ahead log is closed")]
    Closed,
    /// No such group has a log here.
    #[error("group {group} has no log on this broker")]
    UnknownGroup {
        /// The group.
        group: u64,
    },
    /// The log of this group belongs to another replica.
    #[error("the log of group {group} belongs to replica {replica}")]
    OtherReplica {
        /// The group.
        group: u64,
        /// The replica that has the log.
        replica: u64,
    },
    /// The group lost durable frames: this replica must not take part again (I4).
    #[error("the log of group {group} lost durable entries; its replica must be replaced")]
    Damaged {
        /// The group.
        group: u64,
    },
    /// An entry is longer than a WAL file can take.
    #[error("entry of {bytes} bytes exceeds the maximum of {max} bytes")]
    EntryTooLarge {
        /// Its length.
        bytes: u64,
        /// The longest.
        max: u64,
    },
    /// An entry does not follow the last one.
    #[error("cannot append entry {index} to the log of group {group}: expected index {next}")]
    Gap {
        /// The group.
        group: u64,
        /// Index of the entry.
        index: u64,
        /// Expected index.
        next: u64,
    },
    /// Entries are missing.
    #[error("entry {index} of group {group} is not in the log")]
    Missing {
        /// The group.
        group: u64,
        /// Index of the entry.
        index: u64,
    },
    /// An entry that was read back fails its checksum.
    #[error("entry {index} of group {group} is corrupt in WAL file {file}")]
    DamagedEntry {
        /// The group.
        group: u64,
        /// Index of the entry.
        index: u64,
        /// The file.
        file: u64,
    },
    /// The directory cannot be opened without losing votes: both checkpoints are gone, and WAL files were
    /// already released.
    #[error("the write-ahead log cannot be recovered: {reason}")]
    Unrecoverable {
        /// What is missing.
        reason: &'static str,
    },
    /// The configuration makes no sense.
    #[error("invalid WAL configuration: {reason}")]
    Config {
        /// What is wrong.
        reason: &'static str,
    },
    /// The disk failed while the WAL was being opened or read.
    #[error("failed to access the write-ahead log")]
    Disk(#[from] DiskError),
}

impl WalError {
    /// True if something ran out and nothing else is wrong: the same call may succeed later.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_shortage())
    }
}

impl From<WalError> for io::Error {
    fn from(error: WalError) -> Self {
        Self::other(error)
    }
}
