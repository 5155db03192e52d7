//! Exports the attempts, due times and expiry of a queue's unacknowledged records.

use engine::partition::Replica;
use engine::queue::{AckState, QueueDefinition, RecordRetryState};
use wire::ids::{Offset, TopicIdPartition};

/// Maximum number of retries in a request or response, which keeps it well below the message size limit.
pub(super) const MAX_RETRIES: usize = 100_000;

/// The delivery state of a queue's unacknowledged records in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnfinishedRecords {
    /// The records that await a retry, in offset order.
    pub retries: Vec<(u64, RecordRetryState)>,
    /// The queue's TTL has expired for the records below this offset. An import ignores it.
    pub expired_end: u64,
}

/// Reads the state of one partition, with at most `max_retries` retries.
pub(super) fn export(
    queue: &QueueDefinition,
    (id, replica): (TopicIdPartition, &Replica),
    max_retries: usize,
    now_ms: i64,
) -> UnfinishedRecords {
    let read = |state: &AckState| -> Vec<_> { state.retries.iter().take(max_retries).collect() };
    let expired_end = queue.settings.ttl_ms.map_or(0, |ttl_ms| {
        let cutoff_ms = now_ms.saturating_sub_unsigned(ttl_ms);
        first_appended_after(replica, cutoff_ms).max(queue.settings.origin.expired_end(id))
    });
    UnfinishedRecords { retries: replica.with_ack_state(queue.id, read).unwrap_or_default(), expired_end }
}

/// The first offset that may have been appended after `cutoff_ms`.
fn first_appended_after(replica: &Replica, cutoff_ms: i64) -> u64 {
    let (mut low, mut high) = (replica.log_start().0, replica.last_stable_offset().0);
    while low < high {
        let middle = low.midpoint(high);
        if replica.append_time_ms(Offset(middle), i64::MAX) <= cutoff_ms {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
