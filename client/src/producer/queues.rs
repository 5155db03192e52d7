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

use super::delivery::{Outcome, SharedOutcome};
use crate::metadata::TopicView;
use crate::sync::Mutex;

/// An encoded batch that has no sequence number yet.
#[derive(Debug)]
pub(crate) struct SealedBatch {
    pub(crate) bytes: Bytes,
    pub(crate) deadline: Instant,
    pub(crate) claim: Claim,
}

/// The resources that a batch holds until it is resolved: its buffer space, its flush ticket and the channel
/// for its outcome.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) count: u32,
    pub(super) charge: usize,
    /// The ticket that flushes wait on. Batches that are split or repartitioned from another batch inherit
    /// its ticket, so several batches may share one.
    pub(super) ticket: u64,
    /// When the batch's first record was accepted.
    pub(super) since: Instant,
    pub(super) named: Named,
    pub(super) done: oneshot::Sender<Outcome>,
}

impl Claim {
    /// Creates the handle for an empty batch with the given flush ticket.
    pub(super) fn new(ticket: u64, since: Instant) -> (Self, SharedOutcome) {
        let (done, outcome) = oneshot::channel();
        (Self { charge: 0, count: 0, ticket, since, named: Named::default(), done }, outcome.shared())
    }

    /// Accounts for one more record, and returns its index in the batch.
    pub(super) fn add(&mut self, charge: usize, is_named: bool) -> u32 {
        let index = self.count;
        self.count += 1;
        self.charge += charge;
        self.named.push(index, is_named);
        index
    }
}

/// Tracks which records of a batch have a partition that the caller specified explicitly.
///
/// Stored as the indexes at which the flag flips, starting from "not explicit". A uniform batch, which is the
/// usual case, needs at most one entry.
#[derive(Debug, Default)]
pub(super) struct Named(Vec<u32>);

impl Named {
    /// Appends the flag of the next record, which is at `index` in the batch.
    pub(super) fn push(&mut self, index: u32, is_named: bool) {
        if is_named == self.0.len().is_multiple_of(2) {
            self.0.push(index);
        }
    }

    pub(super) fn has(&self, index: u32) -> bool {
        !self.0.partition_point(|change| *change <= index).is_multiple_of(2)
    }
}

#[derive(Debug)]
pub(super) struct OpenBatch {
    pub(super) builder: RecordBatchBuilder,
    pub(super) opened: Instant,
    pub(super) deadline: Instant,
    pub(super) claim: Claim,
    pub(super) outcome: SharedOutcome,
}

#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub(super) open: Option<OpenBatch>,
    pub(super) sealed: VecDeque<SealedBatch>,
    /// The size of the previous batch, used as the initial capacity of the next one.
    pub(super) usual_bytes: usize,
    /// True while the queue is on the sender's dirty list.
    pub(super) announced: bool,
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
    pub(crate) lane: usize,
    pub(super) shape: Arc<Shape>,
    pub(super) waiting: Mutex<Waiting>,
    /// The retriable error from the last send attempt, while records are waiting to be retried.
    trouble: Mutex<Option<ApiError>>,
}

impl PartitionQueue {
    /// Sets the error that is delaying this partition, or clears it with `None`.
    pub(crate) fn met(&self, trouble: Option<ApiError>) {
        *self.trouble.lock() = trouble;
    }

    /// Returns the error that is delaying this partition, if any.
    pub(crate) fn trouble(&self) -> Option<ApiError> {
        self.trouble.lock().clone()
    }
}

/// The partition count and maximum batch size of a topic, shared by all of its queues.
#[derive(Debug)]
pub(super) struct Shape {
    partitions: AtomicU32,
    /// The topic's maximum batch size, in bytes.
    batch_bytes_max: AtomicUsize,
}

impl Shape {
    pub(super) fn partitions(&self) -> u32 {
        self.partitions.load(Ordering::Relaxed)
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max.load(Ordering::Relaxed)
    }
}

/// The queues of one topic. The topic ID never changes: a recreated topic with the same name gets new queues.
#[derive(Debug)]
pub(super) struct TopicQueues {
    pub(super) id: Arc<str>,
    pub(super) shape: Arc<Shape>,
    /// Indexed by partition number.
    pub(super) queues: Vec<Arc<PartitionQueue>>,
}

impl TopicQueues {
    pub(super) fn new(topic: &TopicView) -> Self {
        let shape = Shape { partitions: AtomicU32::new(0), batch_bytes_max: AtomicUsize::new(usize::MAX) };
        Self { id: Arc::clone(&topic.id), shape: Arc::new(shape), queues: Vec::new() }
    }

    /// Updates the maximum batch size, which can change independently of the partitions.
    pub(super) fn adjust(&self, topic: &TopicView) {
        let most = topic.batch_bytes_max.unwrap_or(usize::MAX);
        self.shape.batch_bytes_max.store(most, Ordering::Relaxed);
    }

    /// Creates queues for partitions that have none.
    pub(super) fn grow(&mut self, name: &Arc<str>, topic: &TopicView, lanes: &AtomicUsize) {
        let partitions = topic.partition_count();
        for partition in u32::try_from(self.queues.len()).unwrap_or(u32::MAX)..partitions {
            self.queues.push(Arc::new(PartitionQueue {
                topic: Arc::clone(name),
                topic_id: Arc::clone(&self.id),
                partition,
                lane: lanes.fetch_add(1, Ordering::Relaxed),
                shape: Arc::clone(&self.shape),
                waiting: Mutex::default(),
                trouble: Mutex::default(),
            }));
        }
        self.shape.partitions.fetch_max(partitions, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_knows_of_each_record_whether_its_partition_was_named() {
        for kinds in
            [[false; 5], [true; 5], [false, true, true, false, true], [true, false, false, true, true]]
        {
            let mut named = Named::default();
            (0..).zip(kinds).for_each(|(index, is_named)| named.push(index, is_named));
            assert_eq!([0, 1, 2, 3, 4].map(|index| named.has(index)), kinds);
        }
    }
}
