//! Completion events of the asynchronous operations that a queue task runs.

use engine::partition::LeaderTransferNotice;
use engine::queue::PendingDeadLetter;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use wire::api_error::ApiError;
use wire::delivery_rate::DeliveryRate;
use wire::ids::TopicIdPartition;

use crate::queues::rate_limiter::PermitReservation;
use crate::queues::runtime::actor::command::PendingReceive;
use crate::queues::runtime::actor::log_reads::RecordsReadFromLog;
use crate::queues::runtime::actor::partition_leader_state::{LoadedAckState, PendingItemResult};

/// The operations that a queue task has in flight.
pub(crate) type InFlightOps = FuturesUnordered<BoxFuture<'static, QueueIoCompletion>>;

/// The completion of an operation. The number after the partition id is the dispatcher generation in which
/// the operation started.
pub(crate) enum QueueIoCompletion {
    Initialized(TopicIdPartition, u64, Result<LoadedAckState, ApiError>),
    Read(TopicIdPartition, u64, Result<RecordsReadFromLog, ApiError>),
    Readable(TopicIdPartition),
    /// The filter scanner has stopped skipping records for a partition.
    FilterWatchEnded,
    /// The rate coordinator has responded to a request for this rate.
    PermitsReserved(DeliveryRate, Result<PermitReservation, ApiError>),
    /// The wait for the download of a ready record ended.
    Downloaded(TopicIdPartition, u64, Result<(), ApiError>),
    AcksWritten(TopicIdPartition, u64, InFlightAckStateWrite, Result<(), ApiError>),
    /// A delivery finished. Lists the records that did not reach the worker, and returns the request if it
    /// has to wait for a download or got only expired records.
    Delivered(Vec<UndeliveredRecords>, Option<PendingReceive>),
    /// Dead letters were written, with the result for each record.
    DeadLettersWritten(TopicIdPartition, u64, Vec<(PendingDeadLetter, Result<(), ApiError>)>),
    /// This broker is about to step down. The notice is `None` if the task no longer serves the partition.
    TransferAnnounced(TopicIdPartition, Option<LeaderTransferNotice>),
    TransferEnded(TopicIdPartition),
}

/// The offset ranges that an ack state write acknowledges, and the responses that wait for it.
pub(crate) struct InFlightAckStateWrite {
    pub(crate) acked: Vec<(u64, u64)>,
    pub(crate) responses: Vec<PendingItemResult>,
}

/// Records from one partition that were leased but did not reach the worker.
pub(crate) struct UndeliveredRecords {
    pub(crate) partition_id: TopicIdPartition,
    pub(crate) generation: u64,
    /// The offset and lease number of each record.
    pub(crate) records: Vec<(u64, u64)>,
    pub(crate) reason: UndeliveredReason,
}

/// Why leased records did not reach a worker.
pub(crate) enum UndeliveredReason {
    /// The worker disconnected, or the response was full.
    NotSent,
    /// The record at this offset must be downloaded from remote storage first.
    NotDownloaded(u64),
    /// Retention removed the records.
    Removed,
    /// The records turned out to be expired.
    Expired,
    /// The leadership check or the read from the partition failed.
    Failed(ApiError),
}
