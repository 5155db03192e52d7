//! The error type of the key index.

/// A failure of the key index. After any error except [`KeyIndexError::Dropped`], the index must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum KeyIndexError {
    /// The table was dropped, or the index was closed or has failed before.
    #[error("the key index of the replica was dropped")]
    Dropped,
    /// The stored data is invalid.
    #[error("the key index is corrupt: {0}")]
    Corrupt(&'static str),
    /// sled returned an error or panicked.
    #[error("the key index database failed: {0}")]
    Database(String),
    /// The directory or the marker could not be accessed.
    #[error("failed to access the key index directory")]
    Disk(#[from] disk::DiskError),
}
