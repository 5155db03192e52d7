//! The state of encryption at rest, and the interface through which the host process provides it.

use std::time::Duration;

use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

/// The encryption of this broker's data directory, which the host process implements.
pub trait DiskEncryption: Send + Sync {
    /// Returns the keys in use.
    fn state(&self) -> BoxFuture<'_, Result<EncryptionKeyState, ApiError>>;
    /// Returns why the broker could not restart with its key source, or `None` if it could. Fails if the key
    /// source does not respond within `timeout`.
    fn check_key_source(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<String>, ApiError>>;
    /// Rereads the root keys, seals the data keys with the first one, and starts a new data key.
    fn rotate(&self) -> BoxFuture<'_, Result<(), ApiError>>;
}

/// The keys of an encrypted data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionKeyState {
    /// ID of the root key that the broker needs at its next start.
    pub root_key: String,
    /// When the current data key was created, in Unix milliseconds.
    pub rotated_ms: i64,
    /// Total size of the files that are encrypted with earlier data keys.
    pub old_key_bytes: u64,
    /// Set if the key source lacks the root key or could not be checked.
    pub key_source_warning: Option<String>,
}

/// The state of encryption at rest on one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerEncryption {
    /// The broker.
    pub broker: BrokerId,
    /// The keys, or `None` if the data directory is unencrypted. An error means that the broker did not
    /// respond or that the operation failed on it.
    pub state: Result<Option<EncryptionKeyState>, ApiError>,
}
