//! Combines concurrent key lookups, and concurrent writes by key, into one call per broker.
//!
//! A gRPC call costs more than the lookup in it, and operations that arrive together share leadership confirmations
//! and Raft entries. Results are streamed, so a slow operation does not delay the others of its batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Request, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::key_operation::Request as KeyRequest;
use wire::pb::key_operation_result::Outcome;

use crate::background_task_set::BackgroundTaskSet;
use crate::connection_pool::{CheckedOutConnection, ConnectionPool};
use crate::error::CallFailure;
use crate::non_poisoning_locks::Mutex;

/// A batch must fit into the pool's limit of in-flight requests per connection.
const MAX_BATCH_OPERATIONS: usize = 48;
/// A batch is full at this size. With one more operation, it is still below the lowest message size limit.
const FULL_BATCH_BYTES: usize = 40 << 10;
/// A larger operation gets a call of its own.
const MAX_OPERATION_BYTES: usize = 16 << 10;
const MAX_QUEUED_OPERATIONS: usize = 4096;
/// With this many operations in progress, a batch that is not full waits until the previous one completes, but
/// at most `MAX_LINGER`.
const LINGER_CONCURRENCY: usize = 16;
const MAX_LINGER: Duration = Duration::from_millis(5);
/// Time until batches are tried again on a broker that does not support them.
const UNSUPPORTED_BACKOFF: Duration = Duration::from_secs(60);

/// The result of an operation, or `None` if it had no effect and needs a call of its own.
type BatchedResult = Option<Result<Outcome, CallFailure>>;
type ResultSender = oneshot::Sender<BatchedResult>;

/// Sends the key operations of one client.
#[derive(Debug)]
pub(crate) struct KeyBatcher {
    connections: Arc<ConnectionPool>,
    /// The queues of lookups and of writes, by broker address. Lookups never wait for writes.
    queues: [Mutex<BTreeMap<String, KeyOperationQueue>>; 2],
    in_progress: Arc<AtomicUsize>,
    tasks: BackgroundTaskSet,
}

#[derive(Debug)]
struct QueuedKeyOperation {
    request: KeyRequest,
    partition: u32,
    timeout: Duration,
    reply: ResultSender,
}

/// The sending side of the queue of one [`send_batches`] task.
#[derive(Debug)]
struct KeyOperationQueue {
    sender: mpsc::Sender<QueuedKeyOperation>,
    /// Wakes the task while it lingers, because it does not poll the queue then.
    batch_full: Arc<Notify>,
}

impl KeyOperationQueue {
    /// Returns false if the queue is full.
    fn push(&self, operation: QueuedKeyOperation) -> bool {
        let is_queued = self.sender.try_send(operation).is_ok();
        if self.sender.max_capacity() - self.sender.capacity() >= MAX_BATCH_OPERATIONS {
            self.batch_full.notify_one();
        }
        is_queued
    }
}

/// Decrements the number of operations in progress when it is dropped.
struct InProgressGuard<'a>(&'a AtomicUsize);

impl Drop for InProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl KeyBatcher {
    pub(crate) fn new(connections: Arc<ConnectionPool>, runtime: &Handle) -> Self {
        let tasks = BackgroundTaskSet::new(runtime);
        Self { connections, queues: Default::default(), in_progress: Arc::default(), tasks }
    }

    /// Makes the first attempt of an operation, in a batch if other operations are in progress.
    pub(crate) async fn call(
        &self,
        address: &str,
        partition: u32,
        timeout: Duration,
        request: &KeyRequest,
    ) -> Result<Outcome, CallFailure> {
        let is_concurrent = self.in_progress.fetch_add(1, Ordering::Relaxed) > 0;
        let _guard = InProgressGuard(&self.in_progress);
        if is_concurrent && max_encoded_len(request) <= MAX_OPERATION_BYTES {
            let (reply, result) = oneshot::channel();
            if self
                .enqueue(address, QueuedKeyOperation { request: request.clone(), partition, timeout, reply })
                && let Some(result) = result.await.map_err(|_| missing_result_failure())?
            {
                return result;
            }
        }
        Box::pin(self.call_unbatched(address, timeout, request, Instant::now())).await
    }

    /// Makes one attempt of an operation, in a call of its own.
    pub(crate) async fn call_unbatched(
        &self,
        address: &str,
        timeout: Duration,
        request: &KeyRequest,
        first_attempt: Instant,
    ) -> Result<Outcome, CallFailure> {
        let call = |connection: CheckedOutConnection| async move {
            let mut broker = connection.broker();
            Ok::<_, Status>(match request.clone() {
                KeyRequest::Get(get) => broker.get_key(with_timeout(get, timeout)).await?.map(Outcome::Get),
                KeyRequest::Put(mut put) => {
                    put.retry_age_ms = u32::try_from(first_attempt.elapsed().as_millis()).unwrap_or(u32::MAX);
                    broker.put_key(with_timeout(put, timeout)).await?.map(Outcome::Put)
                }
            })
        };
        self.connections.call(address, timeout, call).await
    }

    /// Returns false if the queue is full.
    fn enqueue(&self, address: &str, operation: QueuedKeyOperation) -> bool {
        let mut queues = self.queues[usize::from(matches!(operation.request, KeyRequest::Put(_)))].lock();
        let queue = queues.entry(address.to_owned()).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(MAX_QUEUED_OPERATIONS);
            let (connections, in_progress) = (Arc::clone(&self.connections), Arc::clone(&self.in_progress));
            let queue = KeyOperationQueue { sender, batch_full: Arc::default() };
            let batch_full = Arc::clone(&queue.batch_full);
            self.tasks.spawn(send_batches(
                connections,
                address.to_owned(),
                in_progress,
                receiver,
                batch_full,
            ));
            queue
        });
        queue.push(operation)
    }
}

/// The failure of an operation that was sent, but whose result did not arrive.
pub(crate) fn missing_result_failure() -> CallFailure {
    CallFailure::unknown(ApiError::new(
        ErrorCode::ConnectionLost,
        "the call ended without a result for the key",
    ))
}

fn with_timeout<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Returns an upper bound of the size of an operation in a batch.
fn max_encoded_len(request: &KeyRequest) -> usize {
    let record_len = |record: &pb::Record| {
        let headers = record.headers.iter().map(|header| 16 + header.key.len() + header.value.len());
        record.key.iter().chain(&record.value).map(Bytes::len).chain(headers).sum::<usize>()
    };
    128 + match request {
        KeyRequest::Get(get) => get.topic.len() + get.key.len(),
        KeyRequest::Put(put) => {
            put.topic.len() + put.idempotency_key.len() + put.record.as_ref().map_or(0, record_len)
        }
    }
}

/// Sends the operations of one queue until the client is dropped.
async fn send_batches(
    connections: Arc<ConnectionPool>,
    address: String,
    in_progress: Arc<AtomicUsize>,
    mut queue: mpsc::Receiver<QueuedKeyOperation>,
    batch_full: Arc<Notify>,
) {
    let (connections, address) = (&*connections, address.as_str());
    let (mut calls, mut last_number) = (FuturesUnordered::<BoxFuture<'_, (u64, bool)>>::new(), 0_u64);
    let (mut linger_until, mut unsupported_until) = (None::<Instant>, Instant::now());
    loop {
        let is_lingering = linger_until.is_some() && queue.len() < MAX_BATCH_OPERATIONS;
        let first = tokio::select! {
            biased;
            Some((number, is_supported)) = calls.next() => {
                linger_until = linger_until.filter(|_| last_number != number);
                if !is_supported {
                    unsupported_until = Instant::now() + UNSUPPORTED_BACKOFF;
                }
                continue;
            }
            () = sleep_until(linger_until.unwrap_or_else(Instant::now)), if is_lingering => {
                linger_until = None;
                continue;
            }
            () = batch_full.notified(), if is_lingering => continue,
            first = queue.recv(), if !is_lingering => first,
        };
        let Some(first) = first else { return };
        if Instant::now() < unsupported_until {
            drop(first.reply.send(None));
            continue;
        }
        let (batch, is_full) = collect_batch(first, &mut queue);
        let should_linger = !is_full && in_progress.load(Ordering::Relaxed) >= LINGER_CONCURRENCY;
        linger_until = should_linger.then(|| Instant::now() + MAX_LINGER);
        last_number += 1;
        calls.push(Box::pin(async move { (last_number, send_batch(connections, address, batch).await) }));
    }
}

/// Returns `first` with the operations queued behind it, and whether the batch is full.
fn collect_batch(
    first: QueuedKeyOperation,
    queue: &mut mpsc::Receiver<QueuedKeyOperation>,
) -> (Vec<QueuedKeyOperation>, bool) {
    let (mut bytes, mut batch) = (max_encoded_len(&first.request), vec![first]);
    while batch.len() < MAX_BATCH_OPERATIONS && bytes < FULL_BATCH_BYTES {
        let Ok(operation) = queue.try_recv() else { return (batch, false) };
        bytes += max_encoded_len(&operation.request);
        batch.push(operation);
    }
    (batch, true)
}

/// Makes one call, and responds to all of its operations. Returns false if the broker does not support batches.
async fn send_batch(connections: &ConnectionPool, address: &str, mut batch: Vec<QueuedKeyOperation>) -> bool {
    let connection = connections.get_for_batch(address, batch.len()).await;
    batch.retain(|operation| !operation.reply.is_closed());
    // The broker starts the operations in order, so adjacent writes are more likely to share a Raft entry.
    batch.sort_by_key(|operation| operation.partition);
    let Some(first) = batch.first() else { return true };
    let (timeout, is_read_only) = (first.timeout, matches!(first.request, KeyRequest::Get(_)));
    let (operations, mut replies): (Vec<_>, Vec<_>) = batch
        .into_iter()
        .map(|operation| (pb::KeyOperation { request: Some(operation.request) }, Some(operation.reply)))
        .unzip();
    let (failure, is_supported) = match connection {
        Err(failure) => (Some(failure), true),
        Ok(connection) => {
            let request = with_timeout(pb::KeyBatchRequest { operations }, timeout);
            match tokio::time::timeout(timeout, exchange(&connection, request, &mut replies)).await {
                Ok(Err(status)) if status.code() == Code::Unimplemented => (None, false),
                // One record exceeds a message size limit, which must not fail the other lookups.
                Ok(Err(status)) if status.code() == Code::OutOfRange && is_read_only => (None, true),
                result => {
                    let result = connections.record_result(address, connection.generation, timeout, result);
                    (Some(result.err().unwrap_or_else(missing_result_failure)), true)
                }
            }
        }
    };
    for reply in replies.into_iter().flatten() {
        drop(reply.send(failure.clone().map(Err)));
    }
    is_supported
}

/// Passes each result to its caller as it arrives.
async fn exchange(
    connection: &CheckedOutConnection,
    request: Request<pb::KeyBatchRequest>,
    replies: &mut [Option<ResultSender>],
) -> Result<Response<()>, Status> {
    let mut results = connection.key_batches().run_key_batch(request).await?.into_inner();
    while let Some(pb::KeyOperationResult { index, outcome }) = results.message().await? {
        let result = match outcome {
            Some(Outcome::Error(detail)) => {
                let error = ApiError::from(detail);
                Err(CallFailure { definite: error.definite(), error })
            }
            outcome => outcome.ok_or_else(missing_result_failure),
        };
        if let Some(reply) = replies.get_mut(index as usize).and_then(Option::take) {
            drop(reply.send(Some(result)));
        }
    }
    Ok(Response::new(()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_full_batch_wakes_the_lingering_task() {
        let (sender, _receiver) = mpsc::channel(MAX_QUEUED_OPERATIONS);
        let queue = KeyOperationQueue { sender, batch_full: Arc::default() };
        for count in 1..=MAX_BATCH_OPERATIONS {
            let (request, reply) = (KeyRequest::Get(pb::GetKeyRequest::default()), oneshot::channel().0);
            assert!(queue.push(QueuedKeyOperation { request, partition: 0, timeout: Duration::ZERO, reply }));
            assert_eq!(queue.batch_full.notified().now_or_never().is_some(), count == MAX_BATCH_OPERATIONS);
        }
    }
}
