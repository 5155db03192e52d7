//! [`FetchQueue`], through which partitions submit their fetches to the fetcher.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::mirror_memory::BufferedBytes;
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

/// A fetched partition, with the permit that counts its batches against the memory budget.
pub(crate) type FetchResponse = Result<(FetchedPartition, Option<BufferedBytes>), ApiError>;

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

    /// Fetches one partition from its leader in the source. Retries only if the source throttles the mirror.
    pub(crate) async fn fetch(&self, kind: FetchKind, position: FetchPosition) -> FetchResponse {
        loop {
            let (response, receiver) = oneshot::channel();
            // If the fetcher has stopped, the request is dropped and the receiver fails.
            let _ = self.0.send(QueuedFetch { kind, position: position.clone(), response }).await;
            let unanswered =
                || ApiError::new(ErrorCode::Unavailable, "the source cluster's response omits the partition");
            let backoff_ms = match receiver.await.unwrap_or_else(|_| Err(unanswered())) {
                Err(error) if error.code == ErrorCode::QuotaExceeded => {
                    error.retry_after_ms.clamp(10, 10_000)
                }
                response => return response,
            };
            sleep(Duration::from_millis(backoff_ms.into())).await;
        }
    }
}
