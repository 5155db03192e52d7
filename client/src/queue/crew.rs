//! The pool that runs queue handlers. It prefetches records, renews leases, and shuts down without losing
//! records.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use wire::pb::settlement::Outcome as SettleAction;

use super::lease::Lease;
use super::link::BATCH_MAX;
use super::outcome::Outcome;
use super::record::{QueueRecord, receive, settle};
use super::settler::Settler;
use crate::error::ClientError;
use crate::time::to_ms;

/// Maximum number of tasks that are running a handler or awaiting settlement. At the limit, no more records
/// are fetched.
const UNTOLD_MAX: usize = 20_000;
/// If a prefetched record waits longer than this for a handler, the prefetch size is halved so that other
/// workers get the records.
const WAITS_LONG: Duration = Duration::from_millis(100);
/// How long a stopping worker waits for an in-flight receive, so that it can release the received records.
const ON_THEIR_WAY: Duration = Duration::from_millis(250);

pub(super) type Handler = Arc<dyn Fn(QueueRecord) -> BoxFuture<'static, Outcome> + Send + Sync>;

type Receiving = BoxFuture<'static, Result<Vec<QueueRecord>, ClientError>>;

/// The handler tasks and prefetched records of one call to `run`.
pub(super) struct Crew {
    settler: Arc<Settler>,
    handler: Handler,
    lease: Duration,
    /// If true, records with the same key arrive consecutively and are processed sequentially by one task.
    in_order: bool,
    /// Set on shutdown so that tasks start no further records.
    ends: Arc<AtomicBool>,
    /// Holds one permit for each idle handler.
    idle: Arc<Semaphore>,
    /// Prefetched records waiting for a handler, each with its arrival time.
    ready: VecDeque<(QueueRecord, Instant)>,
    /// The current prefetch size. It adapts to the number of records that the handlers process during one
    /// receive.
    ahead: usize,
    ahead_max: usize,
    /// True if the prefetch size has been reduced since the last response.
    was_too_much: bool,
    /// Tasks that are running a handler or waiting for a settlement to be confirmed.
    tasks: JoinSet<()>,
    /// Leases to renew. The list may include leases that have been settled since.
    held: Vec<Arc<Lease>>,
    renews_at: Instant,
}

impl Crew {
    pub(super) fn new(
        settler: Arc<Settler>,
        handler: Handler,
        (parallel, ahead_max): (u32, u32),
        (lease, in_order): (Duration, bool),
    ) -> Self {
        Self {
            settler,
            handler,
            lease,
            in_order,
            ends: Arc::default(),
            idle: Arc::new(Semaphore::new(parallel as usize)),
            ready: VecDeque::new(),
            ahead: 0,
            ahead_max: ahead_max as usize,
            was_too_much: false,
            tasks: JoinSet::new(),
            held: Vec::new(),
            renews_at: Instant::now() + lease / 3,
        }
    }

    /// Processes records until the `until` future completes or receiving fails.
    pub(super) async fn work(mut self, mut until: BoxFuture<'_, ()>) -> Result<(), ClientError> {
        let mut receiving: Option<(usize, Receiving)> = None;
        let ended = loop {
            if receiving.is_none() {
                receiving = self.ask();
            }
            let may_ask = receiving.is_none() && self.tasks.len() < UNTOLD_MAX;
            tokio::select! {
                biased;
                () = &mut until => break Ok(()),
                () = tokio::time::sleep_until(self.renews_at) => self.renew(),
                Some(_) = self.tasks.join_next() => {}
                // Wake up on a free permit even if no record is ready, because that is the time to request
                // more.
                idle = Arc::clone(&self.idle).acquire_owned(), if may_ask || !self.ready.is_empty() => {
                    if let Ok(idle) = idle {
                        self.start(idle);
                    }
                }
                (asked, answer) = arrival(&mut receiving) => {
                    receiving = None;
                    match answer {
                        Ok(records) => self.take(records, asked),
                        Err(error) => break Err(error),
                    }
                }
            }
        };
        if let Some((_, records)) = receiving
            && let Ok(Ok(records)) = tokio::time::timeout(ON_THEIR_WAY, records).await
        {
            self.take(records, usize::MAX);
        }
        self.finish().await;
        ended
    }

    /// Starts a receive for the idle handlers and the prefetch buffer. Returns the number of records
    /// requested and the pending response, or `None` if no records are needed.
    fn ask(&self) -> Option<(usize, Receiving)> {
        let wanted = (self.idle.available_permits() + self.ahead).saturating_sub(self.ready.len());
        if wanted == 0 || self.ready.len() > self.ahead / 2 || self.tasks.len() >= UNTOLD_MAX {
            return None;
        }
        let (settler, lease, in_order) = (Arc::clone(&self.settler), self.lease, self.in_order);
        let most = u32::try_from(wanted).unwrap_or(u32::MAX).min(BATCH_MAX);
        let (mut told, answer) = oneshot::channel();
        // Use a separate task, so that records in transit are released immediately if the worker is dropped.
        self.settler.link.core.tasks.spawn(async move {
            let mut call = Box::pin(receive(&settler, most, Some(lease), in_order));
            let received = tokio::select! {
                received = &mut call => received,
                () = told.closed() => match tokio::time::timeout(ON_THEIR_WAY, call).await {
                    Ok(received) => received,
                    Err(_) => return,
                },
            };
            if let Err(Ok(records)) = told.send(received) {
                records.into_iter().for_each(|record| drop(record.release()));
            }
        });
        // The task always sends a result while this receiver exists.
        Some((most as usize, async move { answer.await.unwrap_or_else(|_| Ok(Vec::new())) }.boxed()))
    }

    fn take(&mut self, records: Vec<QueueRecord>, asked: usize) {
        // The response was full and a handler was idle, so increase the prefetch size.
        if records.len() == asked && self.ready.is_empty() && self.idle.available_permits() > 0 {
            self.ahead = (self.ahead * 2).max(1).min(self.ahead_max);
        }
        self.was_too_much = false;
        let now = Instant::now();
        if self.held.len() > 2 * (self.ready.len() + self.tasks.len()) + BATCH_MAX as usize {
            self.held.retain(|lease| !lease.is_settled());
        }
        self.held.extend(records.iter().map(|record| Arc::clone(&record.lease)));
        self.ready.extend(records.into_iter().map(|record| (record, now)));
    }

    /// Spawns a task for the next record. In ordered mode, the task also takes the consecutive records with
    /// the same key.
    fn start(&mut self, idle: OwnedSemaphorePermit) {
        let Some((record, arrived)) = self.ready.pop_front() else { return };
        if arrived.elapsed() > WAITS_LONG && !self.was_too_much {
            self.was_too_much = true;
            self.ahead /= 2;
        }
        let mut row = vec![record];
        while self.in_order
            && let Some((next, _)) =
                self.ready.pop_front_if(|(next, _)| row.last().is_some_and(|last| next.is_kin(last)))
        {
            row.push(next);
        }
        let (settler, handler, ends) =
            (Arc::clone(&self.settler), Arc::clone(&self.handler), Arc::clone(&self.ends));
        let task = async move {
            let mut told = Vec::with_capacity(row.len());
            let mut row = row.into_iter();
            for record in row.by_ref() {
                // The lease was lost, so this record and the following records with its key go to another
                // worker.
                if record.lease.is_lost() {
                    break;
                }
                let (settled, is_over) = work_on(&settler, &handler, record).await;
                told.push(settled);
                if !is_over || ends.load(Ordering::Relaxed) {
                    break;
                }
            }
            told.extend(row.map(|record| record.release().map(drop).boxed()));
            drop(idle);
            join_all(told).await;
        };
        self.tasks.spawn_on(task, &self.settler.link.core.runtime);
    }

    /// Extends the leases of all unsettled records.
    fn renew(&mut self) {
        self.held.retain(|lease| !lease.is_settled() && !lease.is_lost());
        for lease in &self.held {
            // The result can be dropped because the settler records it in the lease.
            drop(self.settler.say(Arc::clone(lease), SettleAction::ExtendMs(to_ms(self.lease))));
        }
        self.renews_at = Instant::now() + self.lease / 3;
    }

    /// Releases the prefetched records and waits for the running handlers and their settlements.
    async fn finish(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        for (record, _) in self.ready.drain(..) {
            let released = record.release();
            self.tasks.spawn_on(released.map(drop), &self.settler.link.core.runtime);
        }
        loop {
            tokio::select! {
                ended = self.tasks.join_next() => if ended.is_none() { return },
                () = tokio::time::sleep_until(self.renews_at) => self.renew(),
            }
        }
    }
}

impl Drop for Crew {
    /// Dropping a running pool aborts its handlers, so release their records for immediate redelivery.
    fn drop(&mut self) {
        for lease in &self.held {
            if !lease.is_settled() && !lease.is_lost() {
                drop(settle(&self.settler, lease, Outcome::Release(Duration::ZERO)));
            }
        }
    }
}

/// Runs the handler on a record and settles it. Returns a future that completes with the settlement, and
/// whether the outcome is final (acknowledged or rejected).
async fn work_on(
    settler: &Arc<Settler>,
    handler: &Handler,
    record: QueueRecord,
) -> (BoxFuture<'static, ()>, bool) {
    let (lease, handler) = (Arc::clone(&record.lease), Arc::clone(handler));
    let (topic, partition, offset) = (Arc::clone(&record.topic), record.partition, record.offset);
    let handled = AssertUnwindSafe(async move { handler(record).await }).catch_unwind().await;
    let outcome = handled.unwrap_or_else(|_| Outcome::Failed("the handler panicked".to_owned()));
    let is_over = matches!(outcome, Outcome::Done | Outcome::Rejected(_));
    let settled = settle(settler, &lease, outcome);
    let told = async move {
        if let Err(error) = settled.await {
            tracing::warn!(%topic, partition, offset, %error, "failed to settle a processed record, it may be redelivered");
        }
    };
    (told.boxed(), is_over)
}

/// Awaits the in-flight receive. Never completes if there is none.
async fn arrival<T>(receiving: &mut Option<(usize, impl Future<Output = T> + Unpin)>) -> (usize, T) {
    match receiving {
        Some((asked, answer)) => (*asked, answer.await),
        None => std::future::pending().await,
    }
}
