//! The error type of this crate.

use disk::DiskError;
use raft_store::IdentityFileError;

/// An error from loading keys, or from opening, rotating or converting a data directory.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// The root keys cannot be loaded or do not fit the data directory, or its keyring is unusable.
    #[error("{0}")]
    Key(String),
    /// The directory is not a complete data directory, or cannot be the target of a conversion.
    #[error("{0}")]
    InvalidDirectory(String),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<IdentityFileError> for EncryptionError {
    fn from(error: IdentityFileError) -> Self {
        match error {
            IdentityFileError::Disk(error) => Self::Disk(error),
            error => Self::InvalidDirectory(error.to_string()),
        }
    }
}
