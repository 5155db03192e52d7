//! The error that prevents a broker from starting, and the error code of each cause.

use disk::DiskError;
use encryption::EncryptionError;
use raft_store::IdentityFileError;
use wire::error_code::ErrorCode;

use engine::metadata::MetadataStartError;

/// An error that prevented the broker from starting.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct BrokerStartError {
    /// The error code, or `None` for a local failure that has no entry in the error table.
    pub code: Option<ErrorCode>,
    message: String,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl BrokerStartError {
    /// Creates an error without a source.
    pub fn new(code: Option<ErrorCode>, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), source: None }
    }

    /// Returns a closure for `map_err` that wraps its argument as the source of a new error.
    pub(super) fn wrap<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        code: Option<ErrorCode>,
        message: impl Into<String>,
    ) -> impl FnOnce(E) -> Self {
        move |cause| Self { source: Some(cause.into()), ..Self::new(code, message) }
    }
}

impl From<MetadataStartError> for BrokerStartError {
    fn from(error: MetadataStartError) -> Self {
        let is_storage_fault =
            matches!(error, MetadataStartError::Snapshot(_) | MetadataStartError::MissingSnapshot { .. });
        Self::wrap(is_storage_fault.then_some(ErrorCode::StorageFault), "cannot start the metadata group")(
            error,
        )
    }
}

impl From<DiskError> for BrokerStartError {
    fn from(error: DiskError) -> Self {
        let code = match error {
            DiskError::NotFound { .. } => ErrorCode::InvalidDataDirectory,
            _ => ErrorCode::StorageFault,
        };
        Self::wrap(Some(code), "cannot use the data directory")(error)
    }
}

impl From<IdentityFileError> for BrokerStartError {
    fn from(error: IdentityFileError) -> Self {
        let message = "cannot use the node identity in the data directory";
        Self::wrap(Some(ErrorCode::InvalidDataDirectory), message)(error)
    }
}

impl From<EncryptionError> for BrokerStartError {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::Key(message) => Self::new(Some(ErrorCode::EncryptionKey), message),
            EncryptionError::InvalidDirectory(message) => {
                Self::new(Some(ErrorCode::InvalidDataDirectory), message)
            }
            EncryptionError::Disk(error) => error.into(),
        }
    }
}
