//! The limits on the state of one partition, and how much of each a replica uses.

use partition_log::{MAX_REMOTE_SEGMENTS, MAX_SMALL_SEGMENTS, PRODUCERS_MAX, ProducerKind};

use super::replica::Replica;
use crate::metadata::limits::{LimitUsage, RETRY_WINDOW_MS, StateLimit};

engine_metadata::state_limits! {
    PRODUCERS: "partition_producers", PRODUCERS_MAX, "producers and idempotency keys in one partition",
        "reuse producers or add partitions, because a retry after an eviction writes duplicates";
    ABORTED_TRANSACTIONS: "partition_aborted_transactions", 4_000_000, "aborted transactions in one partition",
        "shorten the topic's retention, delete its oldest records, or compact it";
    SEGMENTS: "partition_segments", MAX_SMALL_SEGMENTS, "segments in one partition",
        "raise the topic's segment_bytes, or shorten its retention";
    REMOTE_SEGMENTS: "partition_remote_segments", MAX_REMOTE_SEGMENTS, "remote segments in one partition",
        "shorten the topic's retention, or add partitions";
    SKIPPED_RANGES: "partition_skipped_ranges", 10_000, "ranges of skipped offsets in one partition",
        "delete the oldest records";
}

/// The limits that [`Replica::limit_usage`] reports.
pub const PARTITION_LIMITS: [StateLimit; 5] =
    [PRODUCERS, ABORTED_TRANSACTIONS, SEGMENTS, REMOTE_SEGMENTS, SKIPPED_RANGES];

impl Replica {
    /// Returns the usage of each limit. Takes a lock that is held during disk I/O.
    #[must_use]
    pub fn limit_usage(&self) -> [LimitUsage; PARTITION_LIMITS.len()] {
        let inner = self.core().log.lock();
        let (producers, remote) = (inner.log.producers().clone(), inner.log.remote_segments());
        let (aborted, segments) = (inner.transactions.aborted().len(), inner.log.segment_count());
        drop(inner);
        let kind = ProducerKind::Application;
        let count_recent = || producers.count_active_since(kind, self.core().now_ms() - RETRY_WINDOW_MS);
        [
            PRODUCERS.usage_with_eviction(producers.count(kind), count_recent),
            self.aborted_transaction_limit().usage(aborted),
            SEGMENTS.usage(segments),
            REMOTE_SEGMENTS.usage(remote.len()),
            SKIPPED_RANGES.usage(remote.skipped().len()),
        ]
    }
}
