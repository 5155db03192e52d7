//! Commands for a queue task, and the handle that sends them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use engine::partition::Replica;
use engine::queue::{AckChange, JobStatus, OffsetRanges, QueueDefinition, RecordRetryState};
use tokio::sync::{mpsc, oneshot};
use wire::api_error::ApiError;
use wire::ids::{PartitionIndex, TopicId, TopicIdPartition, TopicPartition};
use wire::worker_status::WorkerStatus;

use crate::queues::job_action_types::{JobAction, JobOutcome};
use crate::queues::lease_token::LeaseToken;
use crate::queues::request_response_types::{QueuePartitionStatus, RequestedSettlement};
use crate::queues::runtime::actor::delivered_records::DeliveredPartitionRecords;
use crate::queues::runtime::actor::partition_leader_state::ItemResultsSender;

/// A partition that this broker leads.
pub(crate) type LocalLeaderPartition = (TopicIdPartition, Arc<str>, Arc<Replica>);

/// A command for a queue task.
pub(crate) enum QueueCommand {
    /// Leases records to a worker.
    Receive(PendingReceive),
    /// Like `Receive`, for a worker that can isolate a job. The sender gets the isolation time in milliseconds, if any.
    ReceiveWithStatus(PendingReceive, WorkerStatus, oneshot::Sender<u32>),
    /// Lists the unfinished jobs of each local partition.
    ListJobs(JobQuery, oneshot::Sender<Vec<PartitionJobs>>),
    /// Retries or cancels jobs.
    ChangeJobs(JobChange),
    /// Notifies the sender when records are ready for delivery.
    NotifyReady(oneshot::Sender<()>),
    /// Applies settlements (acknowledge, release, nack, extend or reject) from workers.
    Settle(Vec<(LeaseToken, RequestedSettlement)>, ItemResultsSender),
    /// Returns the status of the local partitions, with their acknowledged ranges if the flag is set, and the
    /// numbers of dead-lettered and of discarded records.
    GetStatus(bool, oneshot::Sender<(QueueStatusByPartition, u64, u64)>),
    /// Resets the queue to an offset in one partition, with the retry state of later records.
    Seek(TopicPartition, u64, Vec<(u64, RecordRetryState)>, ItemResultsSender),
    /// Writes the changes of a mirror as one entry, provided that the queue is paused.
    Copy(TopicIdPartition, Vec<AckChange>, ItemResultsSender),
    /// Acknowledges these offsets without a lease, even if a worker holds them.
    ForceAck(TopicPartition, Vec<u64>, ItemResultsSender),
    /// Parks a leased record until this deleted topic is restored or purged.
    Park(LeaseToken, TopicId),
    /// Releases the records that were parked for these topics.
    Unpark(Vec<TopicId>),
    /// Returns the attempt count, state description, and due or lease expiry time of one record.
    GetRecordStatus(TopicPartition, u64, oneshot::Sender<Option<(u32, &'static str, Option<i64>)>>),
    /// Lists delayed records.
    ListDelayed(ListDelayedCommand),
    /// Replaces the set of partitions that this broker leads.
    SetPartitions(Vec<LocalLeaderPartition>),
    /// Applies updated queue settings.
    UpdateSettings(Arc<QueueDefinition>),
}

/// The status of a queue in each partition, with the acknowledged offsets above the ack floor.
pub(crate) type QueueStatusByPartition = BTreeMap<TopicPartition, (QueuePartitionStatus, OffsetRanges)>;

/// The due time (Unix milliseconds), partition and offset of a delayed record.
pub(crate) type DelayedRecordDueEntry = (i64, PartitionIndex, u64);

/// A request to list delayed records.
pub(crate) struct ListDelayedCommand {
    /// Inclusive lower bound of the listing, as (due time, offset).
    pub(crate) from: (i64, u64),
    pub(crate) limit: usize,
    pub(crate) reply: oneshot::Sender<Vec<DelayedRecordDueEntry>>,
}

pub(crate) struct JobQuery {
    /// The page starts after this record.
    pub(crate) after: Option<(TopicPartition, u64)>,
    /// The name of the only state to list, or empty.
    pub(crate) state: String,
    pub(crate) limit: usize,
}

/// One partition's part of a job listing.
pub(crate) struct PartitionJobs {
    pub(crate) topic_partition: TopicPartition,
    pub(crate) replica: Arc<Replica>,
    pub(crate) jobs: Vec<JobStatus>,
    /// The number of all jobs in each state.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// In a listing of waiting jobs, the offsets that are finished, delivered or on an earlier page.
    pub(crate) not_waiting: Option<OffsetRanges>,
}

/// A request to retry or cancel jobs of one partition.
pub(crate) struct JobChange {
    pub(crate) partition: TopicIdPartition,
    pub(crate) offsets: Vec<u64>,
    pub(crate) action: JobAction,
    /// For a cancellation, the first offset that was written under this leader.
    pub(crate) epoch_start: u64,
    pub(crate) outcomes: oneshot::Sender<Vec<JobOutcome>>,
    /// Gets the result of the write, or is dropped if there is nothing to write.
    pub(crate) written: ItemResultsSender,
}

/// A worker's pending request for records.
pub(crate) struct PendingReceive {
    pub(crate) max_records: usize,
    pub(crate) max_bytes: usize,
    /// Lease duration in milliseconds, or `None` for the queue's default.
    pub(crate) lease_ms: Option<u32>,
    /// See [`crate::queues::ReceiveRequest::in_order`].
    pub(crate) in_order: bool,
    /// True if the request returns immediately instead of waiting for new records.
    pub(crate) no_wait: bool,
    /// The partitions of a share consumer, or `None` for other workers, which receive from all partitions. If
    /// this is set, a record that is on its last attempt or exceeds `max_bytes` is delivered alone.
    pub(crate) share_partitions: Option<BTreeSet<TopicIdPartition>>,
    /// The ID of a worker that can isolate a job.
    pub(crate) worker: Option<Arc<str>>,
    /// Set once records are leased for this request. The reply follows when they are loaded.
    pub(crate) is_served: Arc<AtomicBool>,
    /// Fails only with `no_wait`, if remote storage does not return the remaining records.
    pub(crate) reply: oneshot::Sender<Result<Vec<DeliveredPartitionRecords>, ApiError>>,
}

impl PendingReceive {
    /// True if the worker accepts records from this partition.
    pub(crate) fn reads(&self, partition: &TopicIdPartition) -> bool {
        self.share_partitions.as_ref().is_none_or(|partitions| partitions.contains(partition))
    }
}

/// Sends commands to a queue task.
#[derive(Clone)]
pub(crate) struct QueueTaskHandle {
    pub(crate) sender: mpsc::Sender<QueueCommand>,
    /// Since when crash suspects have been stalled, or `i64::MAX`. Health checks cannot wait for a response.
    pub(crate) stalled_since_ms: Arc<AtomicI64>,
    /// Since when the memory limit has stopped a partition, or `i64::MAX`.
    pub(crate) memory_limited_since_ms: Arc<AtomicI64>,
}

impl QueueTaskHandle {
    /// Sends a command. Returns false if the task has stopped.
    pub(crate) async fn send(&self, command: QueueCommand) -> bool {
        self.sender.send(command).await.is_ok()
    }
}
