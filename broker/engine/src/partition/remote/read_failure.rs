//! A failed read of remote records, which a replica keeps for diagnostics.

use wire::ids::Offset;

/// A read that remote storage could not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteReadFailure {
    /// The offset that was requested.
    pub offset: Offset,
    /// The error, with the name of the object.
    pub message: String,
    /// True if the object is missing or corrupt, and false if the store is unavailable.
    pub is_damaged: bool,
}
