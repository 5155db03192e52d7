//! Completion events of the asynchronous operations that a queue task runs.

use engine::queue::PendingDeadLetter;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use wire::api_error::ApiError;
use wire::ids::TopicIdPartition;

use crate::queues::partition::{LoadedAckState, PendingResponse, RecordChunk};

/// The operations that a queue task has in flight.
pub(super) type InFlightOps = FuturesUnordered<BoxFuture<'static, QueueEvent>>;

/// The completion of an operation. The number after the partition id is the dispatcher generation in which
/// the operation started.
pub(super) enum QueueEvent {
    Initialized(TopicIdPartition, u64, Result<LoadedAckState, ApiError>),
    Read(TopicIdPartition, u64, Result<RecordChunk, ApiError>),
    Readable(TopicIdPartition),
    AcksWritten(TopicIdPartition, u64, AckWrite, Result<(), ApiError>),
    /// A delivery finished. Lists the records that did not reach the worker.
    Delivered(Vec<UndeliveredRecords>),
    /// Dead letters were written, with the result for each record.
    DeadLettersWritten(TopicIdPartition, u64, Vec<(PendingDeadLetter, Result<(), ApiError>)>),
}

/// The offset ranges that an ack state write acknowledges, and the responses that wait for it.
pub(super) struct AckWrite {
    pub(super) acked: Vec<(u64, u64)>,
    pub(super) responses: Vec<PendingResponse>,
}

/// Records from one partition that were leased but did not reach the worker.
pub(super) struct UndeliveredRecords {
    pub(super) partition_id: TopicIdPartition,
    pub(super) generation: u64,
    /// The offset and lease number of each record.
    pub(super) records: Vec<(u64, u64)>,
    pub(super) reason: UndeliveredReason,
}

/// Why leased records did not reach a worker.
pub(super) enum UndeliveredReason {
    /// The worker disconnected, or the response was full.
    NotSent,
    /// Retention removed the records.
    Removed,
    /// The leadership check or the read from the partition failed.
    Failed(ApiError),
}
