//! Binary encoding of metadata log entries, snapshots and peer RPCs. Each payload is wrapped in an envelope
//! that identifies its kind.

use raft_store::envelope_codec::{self, CodecError, Envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Format version of all payloads below. A new format needs a new version number and must be gated by the
/// feature level.
pub(crate) const VERSION: u8 = 1;

/// Envelope kind of a log entry, which is a list of commands.
pub(crate) const COMMANDS: u8 = 1;
/// Envelope kind of a snapshot.
pub(crate) const SNAPSHOT: u8 = 2;
/// Envelope kind of a request between brokers.
pub(crate) const REQUEST: u8 = 4;
/// Envelope kind of a response between brokers.
pub(crate) const RESPONSE: u8 = 5;
/// Envelope kind of a snapshot section with consumer groups.
pub(crate) const GROUPS: u8 = 6;
/// Envelope kind of the snapshot section with the registered broker starts.
pub(crate) const STARTS: u8 = 7;
/// Envelope kind of a broker's Paxos acceptor state for cluster bootstrap.
pub(crate) const ACCEPTOR_STATE: u8 = 8;
/// Envelope kind of a single tagged field.
pub(crate) const FIELD: u8 = 9;
/// Envelope kind of the snapshot section with the tagged fields of stored structures.
pub(crate) const TAGGED_FIELDS: u8 = 10;
/// Envelope kind of a snapshot section with one queue.
pub(crate) const QUEUE: u8 = 11;
/// Envelope kind of a snapshot section with security entries.
pub(crate) const SECURITY: u8 = 12;
/// Envelope kind of the snapshot section with the fenced replicas.
pub(crate) const FENCED_REPLICAS: u8 = 13;
/// Envelope kind of a snapshot section with operator jobs and the data directories of removed brokers.
pub(crate) const JOBS: u8 = 14;
/// Envelope kind of a snapshot section with the members of classic protocol groups.
pub(crate) const CLASSIC: u8 = 15;

/// Envelope kind of a snapshot section with producer transactions.
pub(crate) const TRANSACTIONS: u8 = 16;
/// Envelope kind of a snapshot section of the schema registry.
pub(crate) const SCHEMAS: u8 = 17;
/// Envelope kind of a snapshot section with mirrors or topic roles.
pub(crate) const MIRRORS: u8 = 18;
/// Envelope kind of a snapshot section with the settings of one group ID.
pub(crate) const GROUP_CONFIG: u8 = 19;
/// Envelope kind of a snapshot section with the classic members of one mixed group.
pub(crate) const MIXED_GROUP: u8 = 20;
/// Envelope kind of a snapshot section with the owners of resources.
pub(crate) const CLAIMS: u8 = 21;
/// Envelope kind of the snapshot section with the state of tiered storage.
pub(crate) const REMOTE_STORAGE: u8 = 22;
/// Envelope kind of the snapshot section with the terms of the applied entries.
pub(crate) const TERM_HISTORY: u8 = 23;
/// The snapshot part with the names of former topics with a key index.
pub(crate) const INDEXED_NAMES: u8 = 24;
/// Envelope kind of a snapshot section with cron schedules.
pub(crate) const CRONS: u8 = 25;
/// Envelope kind of a snapshot section with the IDs of the members that use `group.protocol=consumer`.
pub(crate) const CONSUMER_PROTOCOL_MEMBERS: u8 = 26;
/// Envelope kind of a snapshot section with reported log start offsets.
pub(crate) const LOG_STARTS: u8 = 27;
/// Envelope kind of a snapshot section with the unclean recoveries of partitions.
pub(crate) const RECOVERIES: u8 = 28;
/// Envelope kind of a snapshot section with reinstated replicas.
pub(crate) const REINSTATED_REPLICAS: u8 = 29;
/// Envelope kind of a snapshot section with the offset gaps of partitions.
pub(crate) const OFFSET_GAPS: u8 = 30;
/// Snapshot part with the user who set the topic of each cron schedule.
pub(crate) const CRON_USERS: u8 = 31;
/// Envelope kind of a snapshot section with the regular expressions of group members, and their matches.
pub(crate) const REGEX_SUBSCRIPTIONS: u8 = 32;

/// Encodes `value` in an envelope of the given kind.
///
/// # Errors
/// [`CodecError::TooLong`] if the encoded value exceeds 16 MiB.
pub(crate) fn encode<T: Serialize>(kind: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    envelope_codec::encode(kind, VERSION, value)
}

/// Appends a value of any size to a snapshot, as one part.
pub(super) fn append<T: Serialize>(kind: u8, value: &T, snapshot: &mut Vec<u8>) -> Result<(), CodecError> {
    envelope_codec::append_part(kind, VERSION, value, snapshot)
}

/// Appends a list to a snapshot, in parts that are closed by size. An empty list has no part.
pub(super) fn append_list<T: Serialize>(
    kind: u8,
    items: impl IntoIterator<Item = T>,
    snapshot: &mut Vec<u8>,
) -> Result<(), CodecError> {
    envelope_codec::split_by_size(items).try_for_each(|part| append(kind, &part, snapshot))
}

/// Removes the first part from a snapshot.
pub(super) fn take_part<'a>(snapshot: &mut &'a [u8]) -> Result<Envelope<'a>, MetadataDecodeError> {
    check_version(envelope_codec::take_part(snapshot)?)
}

/// Decodes a value from an envelope of the given kind.
///
/// # Errors
/// [`MetadataDecodeError`] if the bytes are invalid or have a version that this build does not support.
pub(crate) fn decode<T: DeserializeOwned>(kind: u8, bytes: &[u8]) -> Result<T, MetadataDecodeError> {
    Ok(check_version(envelope_codec::open(bytes, kind)?)?.decode()?)
}

fn check_version(envelope: Envelope<'_>) -> Result<Envelope<'_>, MetadataDecodeError> {
    if envelope.version != VERSION {
        return Err(MetadataDecodeError::Version { found: envelope.version });
    }
    Ok(envelope)
}

/// An error from decoding metadata.
#[derive(Debug, thiserror::Error)]
pub enum MetadataDecodeError {
    /// The bytes are corrupt or of a different kind.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// Written by a newer version of the software.
    #[error("unsupported format version {found}: this build supports version {VERSION}")]
    Version {
        /// The version in the envelope.
        found: u8,
    },
    /// The data is well-formed, but its sections are inconsistent with each other.
    #[error("inconsistent metadata: {0}")]
    Inconsistent(&'static str),
    /// The encoded Raft membership is corrupt.
    #[error("the Raft membership is corrupt")]
    Membership(#[source] raft_store::raft_type_codec::RaftTypeDecodeError),
}
