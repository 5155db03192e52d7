//! Removes delivered and cancelled records from the schedule topic, whose log start cannot pass a pending record.
//!
//! The leader requests a compaction round, in which each replica removes the records that its own ack state lists.
//! Pending records keep their offsets, which are their ids and the idempotency keys of their delivery.
//!
//! **Invariant:** a record is removed only after its acknowledgement is committed. Replicas run a round at different
//! times, so they can differ in acknowledged records below the compaction target.

use std::ops::Range;
use std::time::Duration;

use partition_log::CompactionBounds;
use wire::ids::Offset;

use crate::metadata::feature_level;
use crate::partition::apply::replica_log::AppliedReplicaState;
use crate::partition::replica::Replica;
use crate::queue::SCHEDULE_QUEUE_ID;

/// A smaller partition is compacted only for an erasure.
const MIN_BYTES: u64 = 1 << 20;
/// Limits the average rate at which rounds read the same pending records again.
const REREAD_BYTES_PER_SECOND: u64 = 256 << 10;

/// The stored records of a schedule partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScheduleUsage {
    pending_records: u64,
    /// Acknowledged records that no round has removed.
    acked_records: u64,
    bytes: u64,
    /// The size after the last round, or 0 if there was none since the replica was opened.
    retained_bytes: u64,
    since_last_round: Duration,
}

impl ScheduleUsage {
    pub(super) fn has_acked_records(self) -> bool {
        self.acked_records > 0
    }

    /// Returns true if a round frees enough space. Each erasure also requests one.
    pub(super) fn is_round_due(self) -> bool {
        let is_half_acked = self.acked_records >= self.pending_records
            && self.since_last_round.as_secs() >= self.retained_bytes / REREAD_BYTES_PER_SECOND;
        let has_doubled = self.bytes / 2 >= self.retained_bytes;
        self.has_acked_records() && self.bytes >= MIN_BYTES && (is_half_acked || has_doubled)
    }
}

impl AppliedReplicaState {
    /// Returns the ascending offset ranges of the delivered and cancelled records below `end`.
    pub(super) fn acked_schedule_offsets(&self, end: Offset) -> Vec<Range<u64>> {
        let Some(acks) = self.ack_states.get(SCHEDULE_QUEUE_ID) else { return Vec::new() };
        let ranges = std::iter::once((0, acks.floor)).chain(acks.done.iter());
        ranges.map(|(first, next)| first..next.min(end.0)).filter(|range| !range.is_empty()).collect()
    }

    fn schedule_usage(&self) -> Option<ScheduleUsage> {
        let (acks, stats) = (self.ack_states.get(SCHEDULE_QUEUE_ID)?, self.compaction_stats);
        let (log_start, acked) = (self.log.log_start(), acks.floor + acks.done.count());
        Some(ScheduleUsage {
            pending_records: self.end().0.saturating_sub(acked),
            acked_records: acked.saturating_sub(stats.acked_offset_count.max(log_start.0)),
            bytes: self.log.bytes_between(log_start..self.end()),
            retained_bytes: stats.retained_bytes,
            since_last_round: stats.last_finished.map_or(Duration::ZERO, |last| last.elapsed()),
        })
    }
}

/// Requests a round if `replica` leads a partition of the schedule topic in which one `is_due`.
pub(super) async fn request_if(replica: &Replica, is_due: fn(ScheduleUsage) -> bool) {
    let core = replica.core();
    let end = {
        let inner = core.log.lock();
        let is_running = inner.compaction.completed != inner.compaction.target;
        if is_running || !inner.schedule_usage().is_some_and(is_due) {
            return;
        }
        inner.stable_offset()
    };
    if core.metadata.image().feature_level >= feature_level::SCHEDULE_COMPACTION {
        let result =
            replica.propose_compaction(CompactionBounds { end, tombstone_end: Offset(0) }, Offset(0)).await;
        core.task_failures().record("starting compaction", replica.group(), &result);
    }
}
