//! Per-partition batch queues, and the resources that a batch holds until it is resolved.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::record::RecordBatchBuilder;

use super::delivery_future::{BatchOutcome, SharedBatchOutcome};
use crate::metadata::CachedTopicMetadata;
use crate::non_poisoning_locks::Mutex;

/// An encoded batch that has no sequence number yet.
#[derive(Debug)]
pub(crate) struct SealedBatch {
    pub(crate) bytes: Bytes,
    pub(crate) deadline: Instant,
    pub(crate) handle: UnresolvedBatchResources,
}

/// The resources that a batch holds until it is resolved: its buffer space, its flush ticket and the channel
/// for its outcome.
#[derive(Debug)]
pub(crate) struct UnresolvedBatchResources {
    pub(crate) record_count: u32,
    pub(super) reserved_bytes: usize,
    /// The ticket that flushes wait on. Batches that are split or repartitioned from another batch inherit
    /// its ticket, so several batches may share one.
    pub(super) ticket: u64,
    /// When the batch's first record was accepted.
    pub(super) created_at: Instant,
    pub(super) explicit_partitions: ExplicitlyPartitionedRecords,
    pub(super) outcome_tx: oneshot::Sender<BatchOutcome>,
}

impl UnresolvedBatchResources {
    /// Creates the handle for an empty batch with the given flush ticket.
    pub(super) fn new(ticket: u64, created_at: Instant) -> (Self, SharedBatchOutcome) {
        let (outcome_tx, outcome) = oneshot::channel();
        (
            Self {
                reserved_bytes: 0,
                record_count: 0,
                ticket,
                created_at,
                explicit_partitions: ExplicitlyPartitionedRecords::default(),
                outcome_tx,
            },
            outcome.shared(),
        )
    }

    /// Accounts for one more record, and returns its index in the batch.
    pub(super) fn add(&mut self, reserved_bytes: usize, is_explicit: bool) -> u32 {
        let index = self.record_count;
        self.record_count += 1;
        self.reserved_bytes += reserved_bytes;
        self.explicit_partitions.push(index, is_explicit);
        index
    }
}

/// Tracks which records of a batch have a partition that the caller specified explicitly.
///
/// Stored as the indexes at which the flag flips, starting from "not explicit". A uniform batch, which is the
/// usual case, needs at most one entry.
#[derive(Debug, Default)]
pub(super) struct ExplicitlyPartitionedRecords(Vec<u32>);

impl ExplicitlyPartitionedRecords {
    /// Appends the flag of the next record, which is at `index` in the batch.
    pub(super) fn push(&mut self, index: u32, is_explicit: bool) {
        if is_explicit == self.0.len().is_multiple_of(2) {
            self.0.push(index);
        }
    }

    pub(super) fn contains(&self, index: u32) -> bool {
        !self.0.partition_point(|change| *change <= index).is_multiple_of(2)
    }
}

#[derive(Debug)]
pub(super) struct OpenBatch {
    pub(super) builder: RecordBatchBuilder,
    pub(super) opened_at: Instant,
    pub(super) deadline: Instant,
    pub(super) handle: UnresolvedBatchResources,
    pub(super) outcome: SharedBatchOutcome,
}

#[derive(Debug, Default)]
pub(super) struct PartitionBatchQueueState {
    pub(super) open: Option<OpenBatch>,
    pub(super) sealed: VecDeque<SealedBatch>,
    /// The size of the previous batch, used as the initial capacity of the next one.
    pub(super) capacity_hint: usize,
    /// True while the queue is on the sender's dirty list.
    pub(super) is_dirty: bool,
    /// True if the topic was deleted or recreated. Records must then go to the queues of the new topic.
    pub(super) retired: bool,
}

/// The unsent batches of one partition.
#[derive(Debug)]
pub(crate) struct PartitionQueue {
    pub(crate) topic: Arc<str>,
    /// The ID of the topic that the partition number refers to.
    pub(crate) topic_id: Arc<str>,
    pub(crate) partition: u32,
    /// The ID of the sender's pipeline for this queue.
    pub(crate) pipeline_id: usize,
    pub(super) limits: Arc<PartitionCountAndBatchLimit>,
    pub(super) state: Mutex<PartitionBatchQueueState>,
    /// The retriable error from the last send attempt, while records are waiting to be retried.
    last_error: Mutex<Option<ApiError>>,
}

impl PartitionQueue {
    /// Sets the error that is delaying this partition, or clears it with `None`.
    pub(crate) fn set_last_error(&self, error: Option<ApiError>) {
        *self.last_error.lock() = error;
    }

    /// Returns the error that is delaying this partition, if any.
    pub(crate) fn last_error(&self) -> Option<ApiError> {
        self.last_error.lock().clone()
    }
}

/// The partition count and maximum batch size of a topic, shared by all of its queues.
#[derive(Debug)]
pub(super) struct PartitionCountAndBatchLimit {
    partitions: AtomicU32,
    /// The topic's maximum batch size, in bytes.
    batch_bytes_max: AtomicUsize,
}

impl PartitionCountAndBatchLimit {
    pub(super) fn partitions(&self) -> u32 {
        self.partitions.load(Ordering::Relaxed)
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max.load(Ordering::Relaxed)
    }
}

/// The queues of one topic. The topic ID never changes: a recreated topic with the same name gets new queues.
#[derive(Debug)]
pub(super) struct TopicBatchQueues {
    pub(super) id: Arc<str>,
    pub(super) limits: Arc<PartitionCountAndBatchLimit>,
    /// Indexed by partition number.
    pub(super) queues: Vec<Arc<PartitionQueue>>,
}

impl TopicBatchQueues {
    pub(super) fn new(topic: &CachedTopicMetadata) -> Self {
        let limits = PartitionCountAndBatchLimit {
            partitions: AtomicU32::new(0),
            batch_bytes_max: AtomicUsize::new(usize::MAX),
        };
        Self { id: Arc::clone(&topic.id), limits: Arc::new(limits), queues: Vec::new() }
    }

    /// Updates the maximum batch size, which can change independently of the partitions.
    pub(super) fn update_limits(&self, topic: &CachedTopicMetadata) {
        let max_bytes = topic.batch_bytes_max.unwrap_or(usize::MAX);
        self.limits.batch_bytes_max.store(max_bytes, Ordering::Relaxed);
    }

    /// Creates queues for partitions that have none.
    pub(super) fn add_missing_queues(
        &mut self,
        name: &Arc<str>,
        topic: &CachedTopicMetadata,
        next_pipeline_id: &AtomicUsize,
    ) {
        let partitions = topic.partition_count();
        for partition in u32::try_from(self.queues.len()).unwrap_or(u32::MAX)..partitions {
            self.queues.push(Arc::new(PartitionQueue {
                topic: Arc::clone(name),
                topic_id: Arc::clone(&self.id),
                partition,
                pipeline_id: next_pipeline_id.fetch_add(1, Ordering::Relaxed),
                limits: Arc::clone(&self.limits),
                state: Mutex::default(),
                last_error: Mutex::default(),
            }));
        }
        self.limits.partitions.fetch_max(partitions, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_partition_flags_round_trip() {
        for expected in
            [[false; 5], [true; 5], [false, true, true, false, true], [true, false, false, true, true]]
        {
            let mut flags = ExplicitlyPartitionedRecords::default();
            (0..).zip(expected).for_each(|(index, is_explicit)| flags.push(index, is_explicit));
            assert_eq!([0, 1, 2, 3, 4].map(|index| flags.contains(index)), expected);
        }
    }
}
