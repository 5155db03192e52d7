//! Request and response types for fetching records and listing offsets on a replica.

use partition_log::BufferBackedBatches;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::BatchHeader;

use crate::partition::transaction::state::AbortedRange;

/// Isolation level of a read: which transactional records it returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Committed records only. The broker filters out aborted records and transaction markers.
    #[default]
    Committed,
    /// All batches below the last stable offset, unfiltered. The client skips aborted transactions itself, as
    /// in Kafka's `read_committed`.
    Stable,
    /// All batches, including those of open and aborted transactions.
    Uncommitted,
}

/// Result of a fetch: the batches, and the replica's offsets at the time of the read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchResult {
    /// Complete batches in offset order, all below `readable_end`; empty if there are none yet.
    pub batches: BufferBackedBatches,
    /// First offset that is not yet readable: the last stable offset, or the high watermark with
    /// [`Isolation::Uncommitted`].
    pub readable_end: Offset,
    /// The last stable offset, at most `readable_end`. Equal to it if another broker served the read.
    pub last_stable_offset: Offset,
    /// Offset after the last record, including records of open transactions.
    pub high_watermark: Offset,
    /// Aborted transactions that overlap `batches`. Set only with [`Isolation::Stable`].
    pub aborted: Vec<AbortedRange>,
    /// First offset that is still stored.
    pub log_start: Offset,
    /// Compaction may have removed tombstones below this offset. 0 if another broker served the read.
    pub tombstone_end: Offset,
    /// The current leader epoch as known to the replica.
    pub leader_epoch: LeaderEpoch,
}

impl FetchResult {
    /// Returns true if a batch in this result belongs to an aborted transaction. Only reads with
    /// [`Isolation::Stable`] report aborted transactions.
    #[must_use]
    pub fn is_aborted(&self, header: &BatchHeader) -> bool {
        let producer = header.producer().filter(|_| header.is_transactional()).map(|stamp| stamp.id);
        let contains = |txn: &AbortedRange| {
            Some(txn.producer) == producer && (txn.first..txn.last).contains(&header.base_offset)
        };
        self.aborted.iter().any(contains)
    }
}

/// Selects the offset that a list-offsets request looks up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The first offset that is still stored.
    Earliest,
    /// The first offset on the replica's disk. Earlier records are only in remote storage.
    LocalStart,
    /// The offset after the last record in remote storage, or the log start offset if there is none.
    RemoteEnd,
    /// The high watermark, confirmed as current by a quorum (read index).
    Latest,
    /// The offset after the last record, including records of open transactions. Confirmed by a quorum.
    End,
    /// The first offset whose record has this timestamp (Unix milliseconds) or a later one.
    Timestamp(i64),
    /// Like [`OffsetSpec::Timestamp`], but also matches records of open and aborted transactions.
    UncommittedTimestamp(i64),
}

/// Result of looking up an [`OffsetSpec`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset; `None` if all records are older than the timestamp.
    pub offset: Option<Offset>,
    /// Timestamp of the record at that offset, if a timestamp was requested.
    pub timestamp_ms: Option<i64>,
    /// Epoch of the leader that served the request.
    pub leader_epoch: LeaderEpoch,
}
