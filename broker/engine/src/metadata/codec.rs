//! Bytes of the metadata group: entries, snapshots and forwarded requests, each an envelope of its own kind.

use raft_store::codec::{self, CodecError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version of every payload below; a new one gets a number of its own and is gated by the feature level.
pub(crate) const VERSION: u8 = 1;

/// Kind of an entry: a list of commands.
pub(crate) const COMMANDS: u8 = 1;
/// Kind of a snapshot.
pub(crate) const SNAPSHOT: u8 = 2;
/// Kind of a request between brokers.
pub(crate) const REQUEST: u8 = 4;
/// Kind of the answer to one.
pub(crate) const ANSWER: u8 = 5;
/// Kind of a part of a snapshot that holds consumer groups.
pub(crate) const GROUPS: u8 = 6;
/// Kind of the part of a snapshot that holds the registered starts of brokers.
pub(crate) const STARTS: u8 = 7;
/// Kind of what a broker promised to those who want to found a cluster.
pub(crate) const PROMISES: u8 = 8;
/// Kind of one field that a structure gained later.
pub(crate) const FIELD: u8 = 9;
/// Kind of the part of a snapshot that holds such fields of stored things.
pub(crate) const GAINED: u8 = 10;
/// Kind of a part of a snapshot that holds a queue.
pub(crate) const QUEUE: u8 = 11;
/// Kind of a part with what the cluster keeps for its security.
pub(crate) const SECURED: u8 = 12;
/// Kind of the part of a snapshot that says which replicas were given up.
pub(crate) const BARRED: u8 = 13;
/// Kind of a part with the orders of operators, and with the data directories of removed brokers.
pub(crate) const JOBS: u8 = 14;
/// Kind of a part of a snapshot with members of consumer groups that speak Kafka's classic protocol.
pub(crate) const CLASSIC: u8 = 15;

/// Kind of a part of a snapshot with transactions of producers.
pub(crate) const TRANSACTIONS: u8 = 16;

/// Encodes a value as `kind`.
///
/// # Errors
/// [`CodecError::TooLong`] above 16 MiB.
pub(crate) fn encode<T: Serialize>(kind: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    codec::encode(kind, VERSION, value)
}

/// Kind of an envelope.
///
/// # Errors
/// [`DecodeError::Codec`] if it is none.
pub(crate) fn kind(bytes: &[u8]) -> Result<u8, DecodeError> {
    // None has this one, and the refusal names the right one.
    match codec::open(bytes, 0) {
        Err(CodecError::Kind { found, .. }) => Ok(found),
        opened => opened.map(|_| 0).map_err(Into::into),
    }
}

/// Decodes a value of `kind`.
///
/// # Errors
/// [`DecodeError`]; a version that this build does not know is not guessed at.
pub(crate) fn decode<T: DeserializeOwned>(kind: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let envelope = codec::open(bytes, kind)?;
    if envelope.version != VERSION {
        return Err(DecodeError::Version { found: envelope.version });
    }
    Ok(envelope.decode()?)
}

/// Why bytes were not understood.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Damaged, or something else.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// Written by a newer version of the software.
    #[error("unsupported format version {found}: this build supports version {VERSION}")]
    Version {
        /// Its version.
        found: u8,
    },
    /// Well-formed, but its parts contradict each other.
    #[error("inconsistent metadata: {0}")]
    Contradiction(&'static str),
    /// The membership in it is damaged.
    #[error("the Raft membership is corrupt")]
    Membership(#[source] raft_store::entry::EntryError),
}
