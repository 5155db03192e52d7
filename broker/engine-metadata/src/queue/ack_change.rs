//! Changes to the ack state of queues, as encoded in a partition's Raft log entries.
//!
//! Variants and fields may only be appended: their order is the storage format, which the tests pin with
//! golden bytes.

use raft_store::envelope_codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::settings::QueueId;

/// Envelope kind of the ack changes in a log entry.
const ENVELOPE_KIND: u8 = 20;
/// Format version of the envelope's payload.
const FORMAT_VERSION: u8 = 1;

/// Retry state of a record that was delivered but is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecordRetryState {
    /// Number of times the record was delivered.
    pub attempts: u32,
    /// Number of deliveries that failed, because the worker reported a failure or the lease expired.
    pub failures: u32,
    /// Earliest time of the next delivery, in cluster time (Unix milliseconds).
    pub due_ms: i64,
    /// True if a worker rejected the record permanently. It is not redelivered and must be dead-lettered.
    pub rejected: bool,
}

/// A worker's lease on one record, which a leader passes to its successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredLease {
    /// The lease number.
    pub lease: u64,
    /// Time until the lease expires, in milliseconds. Unlike a point in time, it is unaffected by clock corrections.
    pub remaining_ms: u32,
    /// Number of times the record was delivered, including this time.
    pub attempts: u32,
}

/// A change to a queue's ack state in one partition. Offsets refer to that partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckChange {
    /// Initializes the queue's ack state. Has no effect if the state already exists.
    Open {
        /// A metadata version in which the queue exists.
        metadata_version: u64,
        /// Offset of the first record that the queue delivers.
        start_offset: u64,
    },
    /// Acknowledges these offset ranges, given as (inclusive start, exclusive end).
    Done(Vec<(u64, u64)>),
    /// Stores the retry state of these delivered but unacknowledged records.
    Retry(Vec<(u64, RecordRetryState)>),
    /// Resets the queue to this offset: all earlier records count as acknowledged, and all others as
    /// unacknowledged.
    Seek(u64),
    /// Removes the ack state because the queue was deleted or no longer reads this topic.
    Close,
    /// Applies progress that a mirror has copied. Requires feature level 14.
    Copy(AckCopy),
    /// Replaces the leases for the next dispatcher, by offset. Requires feature level 14.
    TransferLeases(Vec<(u64, TransferredLease)>),
}

/// A step in which a mirror copies a queue's progress. It adds acknowledgements and replaces the retry state,
/// atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckCopy {
    /// The step has no effect unless the partition is mirroring under this generation of its topic's role.
    pub generation: u64,
    /// Set if the source's queue was reset. The step then replaces the acknowledgements, and has no effect unless
    /// they still have this [`ack_checksum`].
    pub replaces: Option<u32>,
    /// Acknowledged offset ranges, as (inclusive start, exclusive end).
    pub acked: Vec<(u64, u64)>,
    /// The retry state of the unacknowledged records.
    pub retries: Vec<(u64, RecordRetryState)>,
}

/// Identifies an ack floor and the acknowledged ranges above it. Replicas compare it, so it must never change.
pub fn ack_checksum(floor: u64, ranges: impl Iterator<Item = (u64, u64)>) -> u32 {
    let offsets = ranges.flat_map(|(first, end)| [first, end]).chain([floor]);
    offsets.fold(0, |checksum, offset| crc32c::crc32c_append(checksum, &offset.to_le_bytes()))
}

/// Encodes the ack changes of one log entry.
///
/// # Errors
/// Fails if the encoded changes exceed 16 MiB.
pub fn encode_changes(changes: &[(QueueId, AckChange)]) -> Result<Vec<u8>, CodecError> {
    envelope_codec::encode(ENVELOPE_KIND, FORMAT_VERSION, &changes)
}

/// Decodes the ack changes of one log entry.
///
/// # Errors
/// Fails if the bytes are corrupt or were written by a newer version.
pub fn decode_changes(bytes: &[u8]) -> Result<Vec<(QueueId, AckChange)>, CodecError> {
    envelope_codec::open(bytes, ENVELOPE_KIND)?.require_version(FORMAT_VERSION)?.decode()
}
