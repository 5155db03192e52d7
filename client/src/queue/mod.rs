//! Works on the records of a queue: a group that shares out records, not partitions.
//!
//! ```text
//!            ┌────────────── crew ──────────────┐
//! broker ──► │ records ahead ─► handler         │ ─► settler ──► broker
//!  Receive   │                  handler …       │     one call at a time, with everything
//!            └── renews leases ─────────────────┘     that gathered since the last one
//! ```

mod crew;
mod lease;
mod link;
mod outcome;
mod record;
mod settler;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use self::crew::{Crew, Handler};
use self::link::BATCH_MAX;
use self::record::receive;
use self::settler::Settler;
use crate::error::ClientError;

pub use self::outcome::{IntoOutcome, Outcome};
pub use self::record::{QueueRecord, Settled};
pub(crate) use self::settler::Settlers;

/// Records that one call of [`QueueWorker::receive`] returns, unless it is told otherwise.
const RECEIVED: u32 = 10;
/// Most records that are fetched ahead of the handlers, unless it is told otherwise.
const AHEAD: u32 = 1_000;

/// A worker of a queue: see [`Client::queue`](crate::Client::queue). Cheap to clone. All workers of a client
/// share the calls that tell the queue what became of its records.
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
    settler: Arc<Settler>,
    parallel: u32,
    lease: Option<Duration>,
    batch: Option<u32>,
}

impl QueueWorker {
    pub(crate) fn new(settler: Arc<Settler>) -> Self {
        Self { settler, parallel: 1, lease: None, batch: None }
    }

    /// Sets how many records [`run`](Self::run) works on at a time. Default 1.
    pub fn parallel(mut self, handlers: u32) -> Self {
        self.parallel = handlers.max(1);
        self
    }

    /// Sets how long a record stays with this worker if nothing is heard of it, for example because the process
    /// was killed; then another worker gets it. Default: as the queue says. 1 s to 12 h.
    ///
    /// Work may take longer: [`run`](Self::run) renews leases by itself, and [`QueueRecord::extend`] does it for
    /// records of [`receive`](Self::receive).
    pub fn lease(mut self, time: Duration) -> Self {
        self.lease = Some(time);
        self
    }

    /// Sets how many records [`receive`](Self::receive) returns at most, default 10, and how many
    /// [`run`](Self::run) fetches ahead at most, default 1,000. It fetches only what its handlers finish soon, so
    /// that other workers get their share.
    pub fn batch(mut self, records: u32) -> Self {
        self.batch = Some(records.clamp(1, BATCH_MAX));
        self
    }

    /// Waits for records and returns those that are there. Each belongs to the caller until its lease ends: say
    /// before what became of it, with [`QueueRecord::done`] or one of the other methods. A record of which nothing
    /// is said comes again.
    ///
    /// # Errors
    /// `UnknownGroup` and other errors that will not pass. While no broker answers, it goes on trying.
    ///
    /// # Cancel safety
    /// Records that are on their way meanwhile come again when their leases end.
    pub async fn receive(&self) -> Result<Vec<QueueRecord>, ClientError> {
        let most = self.batch.unwrap_or(RECEIVED);
        loop {
            let records = receive(&self.settler, most, self.lease, false).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Calls `handler` with each record, for ever. As [`run_until`](Self::run_until).
    ///
    /// # Errors
    /// As [`run_until`](Self::run_until).
    ///
    /// # Cancel safety
    /// Records that are not finished go back to the queue.
    pub async fn run<H, F>(&self, handler: H) -> Result<(), ClientError>
    where
        H: Fn(QueueRecord) -> F + Send + Sync + 'static,
        F: Future<Output: IntoOutcome> + Send + 'static,
    {
        self.run_until(handler, std::future::pending()).await
    }

    /// Calls `handler` with each record until `until` is ready, then finishes what is under way, gives the rest
    /// back, and returns once the queue knows of all of it.
    ///
    /// What the handler returns becomes of the record: `Ok(())` = it is done; an error = it failed for this reason,
    /// and comes again after the queue's growing pause, unless it failed too often; `Ok` with an [`Outcome`] = what
    /// that says. A handler that panics has failed. Leases are renewed while it works.
    ///
    /// Handlers run as tasks of their own. A record is given to a handler at least once: after the loss of a broker
    /// or of this process it may come again although it was finished.
    ///
    /// # Errors
    /// `UnknownGroup` and other errors that will not pass. While no broker answers, it goes on trying.
    ///
    /// # Cancel safety
    /// As for [`run`](Self::run).
    pub async fn run_until<H, F>(
        &self,
        handler: H,
        until: impl Future<Output = ()> + Send,
    ) -> Result<(), ClientError>
    where
        H: Fn(QueueRecord) -> F + Send + Sync + 'static,
        F: Future<Output: IntoOutcome> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |record| {
            let handled = handler(record);
            async move { handled.await.into_outcome() }.boxed()
        });
        let terms = match (self.lease, self.settler.link.terms().await) {
            (Some(lease), Ok((_, in_order))) => (lease, in_order),
            // It may work on the queue and not look at it.
            (Some(lease), Err(_)) => (lease, false),
            (None, terms) => terms?,
        };
        let ahead_max = self.batch.unwrap_or(AHEAD);
        Crew::new(Arc::clone(&self.settler), handler, (self.parallel, ahead_max), terms)
            .work(until.boxed())
            .await
    }
}
