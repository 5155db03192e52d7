//! [`FetchQueue`], through which partitions submit their fetches to the fetcher.

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::source::{FetchPosition, FetchedPartition};

const QUEUE_CAPACITY: usize = 4_096;

/// The purpose of a fetch, which determines its size limits and whether it waits for records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FetchKind {
    /// Reads records to copy them.
    Records,
    /// Reads a few records to compare them.
    Tail,
    /// Reads only the bounds of the log.
    Bounds,
}

/// A fetched partition, with the permit that counts its batches against the mirror's memory limit.
pub(crate) type FetchResponse = Result<(FetchedPartition, Option<OwnedSemaphorePermit>), ApiError>;

pub(crate) struct QueuedFetch {
    pub(crate) kind: FetchKind,
    pub(crate) position: FetchPosition,
    pub(crate) response: oneshot::Sender<FetchResponse>,
}

pub(crate) struct FetchQueue(mpsc::Sender<QueuedFetch>);

impl FetchQueue {
    pub(crate) fn new() -> (Self, mpsc::Receiver<QueuedFetch>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self(sender), receiver)
    }

    /// Fetches one partition from its leader in the source. Makes a single attempt.
    pub(crate) async fn fetch(&self, kind: FetchKind, position: FetchPosition) -> FetchResponse {
        let (response, receiver) = oneshot::channel();
        // If the fetcher has stopped, the request is dropped and the receiver fails.
        let _ = self.0.send(QueuedFetch { kind, position, response }).await;
        let unanswered = || ApiError::new(ErrorCode::Unavailable, "the source omitted the partition");
        receiver.await.unwrap_or_else(|_| Err(unanswered()))
    }
}
