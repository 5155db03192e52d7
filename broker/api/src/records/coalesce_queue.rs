//! The queues in which single records wait to be coalesced into one batch. [`coalesce`](super::coalesce)
//! writes them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock};

use disk::locked;
use engine::partition::{Acks, ProduceReceipt};
use engine::runtime::TaskScope;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{PartitionIndex, TopicId};

use crate::PartitionRoutingScope;
use crate::records::produce_types::UnencodedRecord;

/// Upper bounds on the encoding overhead in bytes: of a record beyond its key, value and headers, and of a
/// header beyond its name and value.
const RECORD_OVERHEAD_BYTES: usize = 40;
const HEADER_OVERHEAD_BYTES: usize = 10;

/// Identifies a coalescing queue. Records are coalesced only if all of these fields are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CoalesceKey {
    pub(crate) topic: TopicId,
    pub(crate) partition: PartitionIndex,
    pub(crate) acks: Acks,
    pub(crate) reach: PartitionRoutingScope,
}

/// Holds a queue for each key that has a write in flight. Records that arrive during that write wait in the
/// queue.
#[derive(Debug, Default)]
pub(crate) struct WriteCoalescer {
    /// The task scope for the coalesced writes. Coalescing is disabled until this is set.
    pub(crate) tasks: OnceLock<TaskScope>,
    pub(crate) queues: Mutex<BTreeMap<CoalesceKey, CoalesceQueue>>,
    /// The id of the next queued record.
    pub(crate) next_id: AtomicU64,
}

/// The records queued behind an in-flight write. Holds at most one batch; when it is full, further records
/// are written separately.
#[derive(Debug, Default)]
pub(crate) struct CoalesceQueue {
    pub(crate) records: VecDeque<QueuedRecord>,
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct QueuedRecord {
    pub(crate) id: u64,
    pub(crate) record: UnencodedRecord,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<CoalescedWriteResult>,
}

/// The result of writing a record, and its timestamp if the topic uses the broker's append time.
pub(crate) type CoalescedWriteResult = (Result<ProduceReceipt, ApiError>, Option<i64>);

impl WriteCoalescer {
    /// Removes the queue if it is empty. Returns false if records are waiting in it.
    pub(crate) fn remove_if_empty(&self, key: CoalesceKey) -> bool {
        let mut queues = locked(&self.queues);
        let is_empty = queues.get(&key).is_none_or(|queue| queue.records.is_empty());
        if is_empty {
            queues.remove(&key);
        }
        is_empty
    }

    /// Removes a record from its queue. Returns `None` if the record was already taken for writing.
    pub(crate) fn withdraw(&self, key: CoalesceKey, id: u64) -> Option<UnencodedRecord> {
        let mut queues = locked(&self.queues);
        let queue = queues.get_mut(&key)?;
        let position = queue.records.iter().position(|queued| queued.id == id)?;
        let QueuedRecord { record, .. } = queue.records.remove(position)?;
        queue.bytes -= max_encoded_size(&record);
        Some(record)
    }

    /// Takes all queued records for the next batch. If there are none, removes the queue.
    pub(crate) fn take_batch(&self, key: CoalesceKey) -> VecDeque<QueuedRecord> {
        let mut queues = locked(&self.queues);
        let Some(queue) = queues.get_mut(&key) else { return VecDeque::new() };
        let CoalesceQueue { records: mut batch, .. } = std::mem::take(queue);
        // Skip records whose request was cancelled.
        batch.retain(|queued| !queued.reply.is_closed());
        if batch.is_empty() {
            queues.remove(&key);
        }
        batch
    }
}

/// An upper bound on the encoded size of a record in a batch.
pub(crate) fn max_encoded_size(record: &UnencodedRecord) -> usize {
    record.bytes() + RECORD_OVERHEAD_BYTES + record.headers.len() * HEADER_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn queued_records_are_taken_in_order_without_cancelled_ones() {
        let coalescer = WriteCoalescer::default();
        let key = CoalesceKey {
            topic: TopicId(uuid::Uuid::nil()),
            partition: PartitionIndex(0),
            acks: Acks::All,
            reach: PartitionRoutingScope::Cluster,
        };
        let mut receivers = Vec::new();
        let records = (0..4).map(|id| {
            let (reply, receiver) = oneshot::channel();
            receivers.push(receiver);
            let record = UnencodedRecord { value: Some(Bytes::from_static(b"12345")), ..Default::default() };
            QueuedRecord { id, record, deadline: Instant::now() + Duration::from_secs(1), reply }
        });
        let records: VecDeque<_> = records.collect();
        let bytes = records.iter().map(|queued| max_encoded_size(&queued.record)).sum();
        locked(&coalescer.queues).insert(key, CoalesceQueue { records, bytes });
        drop(receivers.remove(1));
        assert!(coalescer.withdraw(key, 2).is_some() && coalescer.withdraw(key, 2).is_none());
        assert_eq!(locked(&coalescer.queues)[&key].bytes, bytes / 4 * 3);
        assert!(!coalescer.remove_if_empty(key), "records are still queued");
        let take_ids = || coalescer.take_batch(key).iter().map(|queued| queued.id).collect::<Vec<_>>();
        assert_eq!(take_ids(), [0, 3]);
        assert!(locked(&coalescer.queues).contains_key(&key), "new records queue behind the batch in flight");
        assert_eq!(take_ids(), [0_u64; 0]);
        assert!(locked(&coalescer.queues).is_empty(), "an empty queue is removed");
    }
}
