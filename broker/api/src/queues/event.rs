//! Completion events of the asynchronous operations that a queue task runs.

use engine::queue::Dead;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use wire::api_error::ApiError;
use wire::ids::TopicIdPartition;

use crate::queues::partition::{Begun, Chunk, Told};

/// The operations that a queue task has in flight.
pub(super) type Work = FuturesUnordered<BoxFuture<'static, Event>>;

/// The completion of an operation. The number after the partition id is the dispatcher generation in which
/// the operation started.
pub(super) enum Event {
    Began(TopicIdPartition, u64, Result<Begun, ApiError>),
    Read(TopicIdPartition, u64, Result<Chunk, ApiError>),
    More(TopicIdPartition),
    Written(TopicIdPartition, u64, Written, Result<(), ApiError>),
    /// A delivery finished. Lists the records that did not reach the worker.
    Delivered(Vec<Unheard>),
    /// Dead letters were written, with the result for each record.
    Buried(TopicIdPartition, u64, Vec<(Dead, Result<(), ApiError>)>),
}

/// The offset ranges that an ack state write acknowledges, and the responses that wait for it.
pub(super) struct Written {
    pub(super) done: Vec<(u64, u64)>,
    pub(super) told: Vec<Told>,
}

/// Records from one partition that were leased but did not reach the worker.
pub(super) struct Unheard {
    pub(super) at: TopicIdPartition,
    pub(super) round: u64,
    /// The offset and lease number of each record.
    pub(super) records: Vec<(u64, u64)>,
    pub(super) why: Why,
}

/// Why leased records did not reach a worker.
pub(super) enum Why {
    /// The worker disconnected, or the response was full.
    NotSent,
    /// Retention removed the records.
    Removed,
    /// The leadership check or the read from the partition failed.
    Failed(ApiError),
}
