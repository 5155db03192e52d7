//! Requests of consumers to a replica, and the replies.

use partition_log::ReadBatches;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::BatchHeader;

use super::transactions::Aborted;

/// What a reader gets of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Records that are committed, as if there were no transactions.
    #[default]
    Committed,
    /// Everything up to the first transaction that is open, as it is stored, for readers who leave out what was aborted.
    Stored,
    /// All that is stored.
    Uncommitted,
}

/// Batches as stored, with the state of the replica at that moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// Complete batches in offset order, all below the high watermark; empty if there are none yet.
    pub batches: ReadBatches,
    /// First offset that is not yet readable.
    pub high_watermark: Offset,
    /// Offset behind the last record, also of transactions that are open.
    pub end: Offset,
    /// With [`Isolation::Stored`]: aborted transactions with records among them.
    pub aborted: Vec<Aborted>,
    /// First offset that is still stored.
    pub log_start: Offset,
    /// Epoch of the leader that the replica follows.
    pub leader_epoch: LeaderEpoch,
}

impl Fetched {
    /// True if a batch of this response belongs to an aborted transaction. Only reads with [`Isolation::Stored`] report those.
    #[must_use]
    pub fn is_aborted(&self, header: &BatchHeader) -> bool {
        let producer = header.producer().filter(|_| header.is_transactional()).map(|stamp| stamp.id);
        let contains = |one: &Aborted| {
            Some(one.producer) == producer && (one.first..one.last).contains(&header.base_offset)
        };
        self.aborted.iter().any(contains)
    }
}

/// The requested offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The first offset that is still stored.
    Earliest,
    /// The offset of the next record: the high watermark, which a quorum confirms to be the newest (read
    /// index).
    Latest,
    /// The offset behind the last record, also of transactions that are open; a quorum confirms it.
    End,
    /// The first offset whose record has this timestamp or a later one, in ms since 1970.
    Timestamp(i64),
    /// As [`OffsetSpec::Timestamp`], but also among the records of open and aborted transactions.
    UncommittedTimestamp(i64),
}

/// The answer to an [`OffsetSpec`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset; `None` if all records are older than the timestamp.
    pub offset: Option<Offset>,
    /// Timestamp of the record at that offset, if a timestamp was requested.
    pub timestamp_ms: Option<i64>,
    /// Epoch of the leader that answered.
    pub leader_epoch: LeaderEpoch,
}
