//! Queue workers. A queue is a group that distributes individual records, rather than partitions, among its
//! workers.
//!
//! ```text
//!            ┌─────────── worker pool ──────────┐
//! broker ──► │ prefetched ────► handler         │ ─► settler ──► broker
//!  Receive   │                  handler …       │     one RPC at a time, carrying all
//!            └── renews leases ─────────────────┘     settlements queued since the last one
//! ```

mod handler_outcome;
mod isolation;
mod job;
mod job_scheduler;
mod lease;
mod lease_renewer;
mod leased_record;
mod prefetch_buffer;
mod prefetch_size;
mod rpc;
mod settlement_sender;
mod worker_pool;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};

use self::job_scheduler::{WorkOptions, WorkerQueue};
use self::leased_record::receive;
use self::prefetch_size::BATCH_MAX;
use self::settlement_sender::SettlementSender;
use self::worker_pool::{RecordHandler, WorkerPool};
use crate::error::{ClientError, ConfigProblem, ConfigProblems};
use crate::shared_client_state::ClientCore;

pub use self::handler_outcome::{IntoOutcome, Outcome};
pub(crate) use self::job::catch_panic;
pub(crate) use self::leased_record::TestDelivery;
pub use self::leased_record::{QueueRecord, Settled};
pub(crate) use self::settlement_sender::SettlementSendersByQueue;

/// Default maximum number of records that one call to [`QueueWorker::receive`] returns.
const DEFAULT_RECEIVE_BATCH: u32 = 10;
/// The long-poll duration of each RPC of [`QueueWorker::receive`].
const LONG_POLL_DURATION: Duration = Duration::from_secs(20);
/// Default maximum number of records prefetched for the handlers.
const DEFAULT_MAX_PREFETCH: u32 = 1_000;

/// A worker that processes the records of a queue; see [`Client::queue`](crate::Client::queue). Cheap to
/// clone. A client's workers for the same queue share the RPCs that settle (acknowledge, release or fail)
/// records.
///
/// ```no_run
/// # async fn charge(_: &altair_client::QueueRecord) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn run(client: altair_client::Client) -> Result<(), altair_client::ClientError> {
/// // Eight records at a time. A failed record is redelivered later, possibly to another worker.
/// client.queue("billing").parallel(8).run(|order| async move { charge(&order).await }).await
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a queue worker does nothing until `run` or `receive` is called"]
pub struct QueueWorker {
    core: Arc<ClientCore>,
    settlers_by_queue: Arc<SettlementSendersByQueue>,
    /// One per queue, in priority order. Never empty.
    settlers: Vec<Arc<SettlementSender>>,
    parallel: u32,
    lease: Option<Duration>,
    batch: Option<u32>,
    time_limit: Option<Duration>,
}

impl QueueWorker {
    pub(crate) fn new(
        core: Arc<ClientCore>,
        settlers_by_queue: Arc<SettlementSendersByQueue>,
        queue: String,
    ) -> Self {
        let settlers = vec![settlers_by_queue.get_or_create(&core, queue)];
        Self { core, settlers_by_queue, settlers, parallel: 1, lease: None, batch: None, time_limit: None }
    }

    /// Adds a queue with a lower priority. A free handler of [`run`](Self::run) takes a record from the first queue
    /// that has one, and [`QueueRecord::queue`] names that queue.
    ///
    /// The order is strict, so a busy queue starves the later ones. To guarantee their progress, run another
    /// worker for them. Key order holds only within one queue.
    pub fn then(mut self, queue: impl Into<String>) -> Self {
        self.settlers.push(self.settlers_by_queue.get_or_create(&self.core, queue.into()));
        self
    }

    /// Limits how long a handler of [`run`](Self::run) may take for one record. At the limit, the handler's future
    /// is dropped and the record fails with a reason such as `time limit of 5m exceeded`. Must not be zero.
    /// Default: no limit.
    ///
    /// A handler that blocks its thread cannot be dropped. Its record fails anyway if the runtime has another
    /// thread, but it keeps its slot and its key. If such handlers fill every slot for 30 s, `run` fails.
    pub fn time_limit(mut self, duration: Duration) -> Self {
        self.time_limit = Some(duration);
        self
    }

    /// Sets how many records [`run`](Self::run) processes concurrently. Default 1.
    pub fn parallel(mut self, handlers: u32) -> Self {
        self.parallel = handlers.max(1);
        self
    }

    /// Sets the lease duration (visibility timeout), from 1 s to 12 h. A record that is neither settled nor
    /// renewed within this time, for example because the process was killed, is redelivered to another
    /// worker. Default: the queue's setting.
    ///
    /// Processing may take longer than the lease: [`run`](Self::run) renews leases automatically, and
    /// [`QueueRecord::extend`] renews the lease of a record returned by [`receive`](Self::receive).
    pub fn lease(mut self, duration: Duration) -> Self {
        self.lease = Some(duration);
        self
    }

    /// Sets the maximum number of records that [`receive`](Self::receive) returns (default 10) and that
    /// [`run`](Self::run) prefetches (default 1,000). `run` prefetches only as many records as its handlers
    /// can process soon, and releases those that have not started within about a second, so that other workers
    /// get their share.
    pub fn batch(mut self, records: u32) -> Self {
        self.batch = Some(records.clamp(1, BATCH_MAX));
        self
    }

    /// Waits until records are available and returns them. Each record is leased to the caller, who must
    /// settle it with [`QueueRecord::done`] or a similar method before the lease expires. An unsettled record
    /// is redelivered.
    ///
    /// # Errors
    /// `UnknownGroup` and other non-retriable errors. Retries indefinitely while no broker responds.
    /// [`ClientError::Config`] after [`then`](Self::then), which only [`run`](Self::run) supports.
    ///
    /// # Cancel safety
    /// Records that are in transit when the future is dropped are redelivered when their leases expire.
    pub async fn receive(&self) -> Result<Vec<QueueRecord>, ClientError> {
        let [settler] = self.settlers.as_slice() else {
            return Err(invalid_option("then", "`receive` reads one queue; use `run` for several"));
        };
        let max_records = self.batch.unwrap_or(DEFAULT_RECEIVE_BATCH);
        loop {
            let size = prefetch_size::ReceiveSize { max_records, in_order: false };
            let (records, _) = receive(settler, size, self.lease, LONG_POLL_DURATION, None).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Calls `handler` for each record, indefinitely. See [`run_until`](Self::run_until).
    ///
    /// # Errors
    /// Same as [`run_until`](Self::run_until).
    ///
    /// # Cancel safety
    /// Unfinished records are released back to the queue.
    pub async fn run<H, F>(&self, handler: H) -> Result<(), ClientError>
    where
        H: Fn(QueueRecord) -> F + Send + Sync + 'static,
        F: Future<Output: IntoOutcome> + Send + 'static,
    {
        self.run_until(handler, std::future::pending()).await
    }

    /// Calls `handler` for each record until the `until` future completes. It then releases the prefetched
    /// records, waits for running handlers, and returns once all settlements have completed.
    ///
    /// The handler's return value settles the record. `Ok(())` acknowledges it. An error or a panic fails it:
    /// the record is redelivered after the queue's retry backoff unless it has reached the maximum number of
    /// attempts. `Ok` with an [`Outcome`] applies that outcome. Leases are renewed while a handler runs.
    ///
    /// Concurrent handlers run in separate tasks. Delivery is at-least-once: after a broker or this process
    /// fails, a record that was already processed may be redelivered.
    ///
    /// # Errors
    /// `UnknownGroup` and other non-retriable errors. Retries indefinitely while no broker responds.
    /// [`ClientError::Config`] if the time limit is zero, or a queue's name is empty or repeated.
    ///
    /// # Cancel safety
    /// Same as [`run`](Self::run).
    pub async fn run_until<H, F>(
        &self,
        handler: H,
        until: impl Future<Output = ()> + Send,
    ) -> Result<(), ClientError>
    where
        H: Fn(QueueRecord) -> F + Send + Sync + 'static,
        F: Future<Output: IntoOutcome> + Send + 'static,
    {
        let handler: RecordHandler = Box::new(move |record| {
            let handled = handler(record);
            async move { handled.await.into_outcome() }.boxed()
        });
        self.run_pool(handler, until.boxed()).await
    }

    async fn run_pool(
        &self,
        handler: RecordHandler,
        mut until: BoxFuture<'_, ()>,
    ) -> Result<(), ClientError> {
        self.validate()?;
        let queues = tokio::select! {
            biased;
            queues = try_join_all(self.settlers.iter().map(|settler| self.describe(settler).boxed())) => queues?,
            () = &mut until => return Ok(()),
        };
        let max_prefetch = self.batch.unwrap_or(DEFAULT_MAX_PREFETCH);
        let options = WorkOptions { parallel: self.parallel, max_prefetch, time_limit: self.time_limit };
        WorkerPool::new(queues, handler, options).run(until).await
    }

    fn validate(&self) -> Result<(), ClientError> {
        if self.time_limit == Some(Duration::ZERO) {
            return Err(invalid_option("time_limit", "must be greater than zero; omit it for no limit"));
        }
        for (index, settler) in self.settlers.iter().enumerate() {
            let name = &settler.rpc.queue;
            if name.is_empty() {
                return Err(invalid_option("queue", "the name must not be empty"));
            }
            if self.settlers[..index].iter().any(|earlier| earlier.rpc.queue == *name) {
                return Err(invalid_option("then", &format!("queue `{name}` is listed twice")));
            }
        }
        Ok(())
    }

    async fn describe(&self, settler: &Arc<SettlementSender>) -> Result<WorkerQueue, ClientError> {
        let (lease, is_keyed) = match (self.lease, settler.rpc.fetch_delivery_settings().await) {
            (Some(lease), Ok((_, is_keyed))) => (lease, is_keyed),
            // The client may have permission to consume from the queue but not to describe it.
            (Some(lease), Err(_)) => (lease, false),
            (None, delivery_settings) => delivery_settings?,
        };
        Ok(WorkerQueue { settler: Arc::clone(settler), lease, is_keyed })
    }
}

fn invalid_option(key: &str, message: &str) -> ClientError {
    ConfigProblems(vec![ConfigProblem { key: key.to_owned(), message: message.to_owned() }]).into()
}
