//! The users of the disk, and their classes.

/// A priority class, highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskClass {
    /// Writes that producers wait for.
    Wal,
    /// Work without which the WAL fills up, or a follower stays behind.
    Flush,
    /// Consumers of data that is not in memory.
    Read,
    /// Work that no client waits for.
    Background,
}

/// A user of the disk. Each has its own queue, and can always run one job, so that none waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskWork {
    /// Appends to the WAL.
    Wal,
    /// Write-back and syncs of segments and state files.
    Flush,
    /// Filling new WAL files with zeros.
    WalPreparation,
    /// Raft entries that are no longer in memory, and the records that arrived during a copy.
    CatchUp,
    /// A read that a consumer waits for.
    ColdRead,
    /// Records that a consumer is about to fetch.
    ReadAhead,
    /// The copy of a replica's backlog, at its source or destination, and repairs.
    ReplicaCopy,
    /// Verification of stored data.
    Scrub,
    /// Log compaction.
    Compaction,
    /// Rewrites that free or erase removed records.
    Cleanup,
    /// Reads for tiered storage.
    Upload,
}

impl DiskClass {
    /// Returns the label in metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Wal => "wal",
            Self::Flush => "flush",
            Self::Read => "read",
            Self::Background => "background",
        }
    }

    /// Returns the relative share of a saturated disk. Flushes get more than the WAL, because they must keep up with it
    /// even if every batch is written twice.
    pub(crate) fn weight(self) -> u64 {
        match self {
            Self::Wal => 8,
            Self::Flush => 12,
            Self::Read => 3,
            Self::Background => 1,
        }
    }
}

impl DiskWork {
    /// All users, in the order of their discriminants.
    pub const ALL: [Self; 11] = [
        Self::Wal,
        Self::Flush,
        Self::WalPreparation,
        Self::CatchUp,
        Self::ColdRead,
        Self::ReadAhead,
        Self::ReplicaCopy,
        Self::Scrub,
        Self::Compaction,
        Self::Cleanup,
        Self::Upload,
    ];

    /// Returns the priority class.
    #[must_use]
    pub fn class(self) -> DiskClass {
        match self {
            Self::Wal => DiskClass::Wal,
            Self::Flush | Self::WalPreparation | Self::CatchUp => DiskClass::Flush,
            Self::ColdRead | Self::ReadAhead => DiskClass::Read,
            Self::ReplicaCopy | Self::Scrub | Self::Compaction | Self::Cleanup | Self::Upload => {
                DiskClass::Background
            }
        }
    }

    /// Returns the label in metrics and in the facts of `explain`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Wal => "wal",
            Self::Flush => "flush",
            Self::WalPreparation => "wal_preparation",
            Self::CatchUp => "catch_up",
            Self::ColdRead => "cold_read",
            Self::ReadAhead => "read_ahead",
            Self::ReplicaCopy => "replica_copy",
            Self::Scrub => "scrub",
            Self::Compaction => "compaction",
            Self::Cleanup => "cleanup",
            Self::Upload => "upload",
        }
    }
}

/// One value for each [`DiskWork`], indexed by its discriminant.
pub(crate) type PerWork<T> = [T; DiskWork::ALL.len()];
