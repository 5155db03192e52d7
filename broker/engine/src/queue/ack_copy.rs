//! [`AckCopy`], a step in which a mirror copies a queue's progress into one partition.

use serde::{Deserialize, Serialize};

use super::ack_change::RecordRetryState;

/// Adds acknowledgements and replaces the retry state, atomically. Field order is part of the storage format.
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
