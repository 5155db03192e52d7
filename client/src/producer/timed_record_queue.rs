//! The queue of unsent records that have a delay, a delivery time or a TTL. Records are grouped so that the
//! broker acknowledges each request with a single result.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;
use wire::pb;

use super::partition_queue::UnresolvedBatchResources;

use crate::non_poisoning_locks::Mutex;

/// Maximum number of concurrent requests: about a third of what brokers accept on one connection.
const MAX_CONCURRENT_REQUESTS: usize = 32;

/// Identifies records that a broker writes to the same partition, and therefore acknowledges with one result:
/// their topic, their partition and, for delayed records, the schedule partition that holds them until they
/// are due.
pub(super) type DelayedRecordDestination = (Arc<str>, Option<u32>, Option<u32>);

/// A record with a delay, a delivery time or a TTL that has not been sent yet.
#[derive(Debug)]
pub(super) struct UnsentDelayOrTtlRecord {
    pub(super) record: pb::Record,
    pub(super) handle: UnresolvedBatchResources,
    pub(super) deadline: Instant,
}

/// Unsent records with a delay, a delivery time or a TTL, grouped by destination.
#[derive(Debug, Default)]
pub(super) struct DelayAndTtlSendQueue(Mutex<DelayAndTtlSendQueueState>);

#[derive(Debug, Default)]
struct DelayAndTtlSendQueueState {
    groups: BTreeMap<DelayedRecordDestination, Vec<UnsentDelayOrTtlRecord>>,
    active_senders: usize,
}

impl DelayAndTtlSendQueue {
    /// Adds a record. Returns true if the caller should start another sender task.
    pub(super) fn add(&self, group: DelayedRecordDestination, record: UnsentDelayOrTtlRecord) -> bool {
        let mut state = self.0.lock();
        state.groups.entry(group).or_default().push(record);
        let start_sender = state.active_senders < MAX_CONCURRENT_REQUESTS;
        state.active_senders += usize::from(start_sender);
        start_sender
    }

    /// Removes the records for the next request. Groups are served round-robin, starting after `last`.
    /// Returns `None` if the queue is empty, in which case the calling task must exit.
    pub(super) fn take(
        &self,
        last: Option<&DelayedRecordDestination>,
        request_limits: impl Fn(&DelayedRecordDestination) -> (usize, usize),
    ) -> Option<(DelayedRecordDestination, Vec<UnsentDelayOrTtlRecord>)> {
        let mut state = self.0.lock();
        let next = last.and_then(|last| state.groups.keys().find(|group| *group > last));
        let Some(group) = next.or_else(|| state.groups.keys().next()).cloned() else {
            state.active_senders -= 1;
            return None;
        };
        let (max_records, mut remaining_bytes) = request_limits(&group);
        let fits = |record: &&UnsentDelayOrTtlRecord| {
            let size = record.handle.reserved_bytes;
            let fits = size <= remaining_bytes;
            remaining_bytes = remaining_bytes.saturating_sub(size);
            fits
        };
        let mut taken = state.groups.remove(&group).unwrap_or_default();
        let count = taken.iter().take(max_records).take_while(fits).count().max(1);
        let rest = taken.split_off(count.min(taken.len()));
        if !rest.is_empty() {
            state.groups.insert(group.clone(), rest);
        }
        Some((group, taken))
    }
}
