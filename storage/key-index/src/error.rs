//! The error type of the key index.

/// A failure of the key index. The index must be discarded if [`crate::KeyIndex::has_failed`] is true afterwards.
#[derive(Debug, thiserror::Error)]
pub enum KeyIndexError {
    /// The table was dropped or is not confirmed yet, or the index was closed or has failed before.
    #[error("the key index of the replica was dropped")]
    Dropped,
    /// The stored data is invalid.
    #[error("the key index is corrupt: {0}")]
    Corrupt(&'static str),
    /// sled returned an error or panicked.
    #[error("the key index database failed: {0}")]
    Database(String),
    /// The directory, the manifest or the file of a run could not be accessed.
    #[error("failed to access the key index directory")]
    Disk(#[from] disk::DiskError),
}

impl KeyIndexError {
    /// True if disk space or file descriptors ran out. The index is intact, and the call can be repeated.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_resource_exhausted())
    }

    /// True if the stored data is unreadable, as opposed to a problem of the whole broker.
    pub(crate) fn is_corruption(&self) -> bool {
        !self.is_transient() && !matches!(self, Self::Disk(error) if error.is_failed_sync())
    }
}
