//! Produce requests and their receipts.

use std::fmt;

use bytes::Bytes;
use partition_log::ContentChecksum;
use tokio::time::Instant;
use wire::ids::{BrokerId, LeaderEpoch, Offset, RaftIndex};
use wire::record::BatchHeader;

/// Acknowledgement level of a produce request: when the broker responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Acks {
    /// Respond once the request is queued. The records may still be lost.
    None,
    /// Respond once the entry is on the leader's disk. A new leader may still discard it.
    Leader,
    /// Respond once a majority of the voters has the entry on disk and the leader has applied it (I1).
    #[default]
    All,
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "0",
            Self::Leader => "leader",
            Self::All => "all",
        })
    }
}

/// Batches for one partition that are acknowledged together.
#[derive(Debug, Clone)]
pub struct PartitionProduceRequest {
    /// Validated batches with their parsed headers, in the producer's order. At least one.
    pub batches: Vec<(BatchHeader, Bytes)>,
    /// The content checksum of each batch, if the validation has computed them. Otherwise, the replica does.
    pub checksums: Option<Vec<Option<ContentChecksum>>>,
    /// The acknowledgement level.
    pub acks: Acks,
    /// When the caller stops waiting. Before the append this is a definite failure; after it the outcome is
    /// unknown.
    pub deadline: Instant,
    /// Set for a write by key, which has one batch with one record and uses [`Acks::All`].
    pub key_write: Option<KeyWrite>,
}

/// The state that a key must be in for a write to be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyCondition {
    /// The key's newest record has this offset and is not a tombstone.
    Offset(Offset),
    /// The key has no record, or its newest record is a tombstone.
    Absent,
    /// The key has a value.
    Exists,
}

/// The options of a write by key.
#[derive(Debug, Clone)]
pub struct KeyWrite {
    /// The key of the record.
    pub key: Bytes,
    /// `None` writes unconditionally.
    pub condition: Option<KeyCondition>,
    /// When the client began its first attempt with this idempotency key.
    pub first_attempt: Instant,
}

impl PartitionProduceRequest {
    /// Total size of the batches.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|(_, batch)| batch.len()).sum()
    }

    /// Total number of records.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.batches.iter().map(|(header, _)| u64::try_from(header.record_count).unwrap_or(0)).sum()
    }
}

/// The result of a successful produce request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceReceipt {
    /// The acknowledgement level that was reached, which is always the requested one.
    pub level: Acks,
    /// Offset of the first record. Only with [`Acks::All`], because offsets are assigned when an entry is
    /// applied.
    pub base_offset: Option<Offset>,
    /// Number of records written.
    pub record_count: u64,
    /// Epoch of the leader that accepted the batches; `None` with [`Acks::None`].
    pub leader_epoch: Option<LeaderEpoch>,
    /// Position in the Raft log; `None` with [`Acks::None`].
    pub raft_index: Option<RaftIndex>,
    /// True if a leader change can still lose the records, which is the case with [`Acks::None`] and
    /// [`Acks::Leader`].
    pub provisional: bool,
    /// True if an earlier attempt had already stored every batch; `base_offset` is the original one.
    pub duplicate: bool,
    /// Brokers known to have the entry on disk at the time of the response: a majority of the voters with
    /// [`Acks::All`], the leader with [`Acks::Leader`].
    pub on_disk: Vec<BrokerId>,
}
