//! Handlers at work: fetches records a little ahead of them, renews leases, and ends without losing anything.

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

/// Finished records of which the queue may still have to be told. Beyond them no more are fetched.
const UNTOLD_MAX: usize = 20_000;
/// Records that wait here longer than this might better be with other workers.
const WAITS_LONG: Duration = Duration::from_millis(100);
/// Records that are on their way when the worker stops arrive within this time.
const ON_THEIR_WAY: Duration = Duration::from_millis(250);

pub(super) type Handler = Arc<dyn Fn(QueueRecord) -> BoxFuture<'static, Outcome> + Send + Sync>;

type Receiving = BoxFuture<'static, Result<Vec<QueueRecord>, ClientError>>;

/// The handlers of one call of `run`, and the records that they have before them.
pub(super) struct Crew {
    settler: Arc<Settler>,
    handler: Handler,
    lease: Duration,
    /// Records of a key come together, and a handler gets one after the other.
    in_order: bool,
    /// Set once no more is to be begun.
    ends: Arc<AtomicBool>,
    /// One permit for each handler that may work.
    idle: Arc<Semaphore>,
    /// Records that wait for a handler, each with its arrival.
    ready: VecDeque<(QueueRecord, Instant)>,
    /// How many may wait: as many as handlers finish while others are fetched.
    ahead: usize,
    ahead_max: usize,
    /// True once records of the last answer waited long.
    was_too_much: bool,
    /// Handlers, and finished records until the queue knows of them.
    tasks: JoinSet<()>,
    /// Leases to be renewed; some are settled by now.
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

    /// Works until `until` is ready.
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
                // Also without a record for it: then it is time to ask for some.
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

    /// Asks for as many records as there is work for.
    fn ask(&self) -> Option<(usize, Receiving)> {
        let wanted = (self.idle.available_permits() + self.ahead).saturating_sub(self.ready.len());
        if wanted == 0 || self.ready.len() > self.ahead / 2 || self.tasks.len() >= UNTOLD_MAX {
            return None;
        }
        let (settler, lease, in_order) = (Arc::clone(&self.settler), self.lease, self.in_order);
        let most = u32::try_from(wanted).unwrap_or(u32::MAX).min(BATCH_MAX);
        let (mut told, answer) = oneshot::channel();
        // A task of its own, so that records that are on their way to a worker who is dropped go back at once.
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
        // It answers as long as somebody waits.
        Some((most as usize, async move { answer.await.unwrap_or_else(|_| Ok(Vec::new())) }.boxed()))
    }

    fn take(&mut self, records: Vec<QueueRecord>, asked: usize) {
        // There were more, and a handler had to wait for them.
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

    /// Gives the next record to a handler, and those that have to wait for it.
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
                // Another worker has it, or will have it, and those behind it with it.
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

    /// Keeps all records that are not finished.
    fn renew(&mut self) {
        self.held.retain(|lease| !lease.is_settled() && !lease.is_lost());
        for lease in &self.held {
            // What comes of it is noted in the lease.
            drop(self.settler.say(Arc::clone(lease), SettleAction::ExtendMs(to_ms(self.lease))));
        }
        self.renews_at = Instant::now() + self.lease / 3;
    }

    /// Gives back what no handler has, and waits for the others.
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
    /// Whoever drops a worker in the middle ends its handlers: their records go to others at once.
    fn drop(&mut self) {
        for lease in &self.held {
            if !lease.is_settled() && !lease.is_lost() {
                drop(settle(&self.settler, lease, Outcome::Release(Duration::ZERO)));
            }
        }
    }
}

/// Has a record handled. Returns the wait until the queue knows of its end, and false if it comes again.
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

/// The answer that is awaited; never, if there is none.
async fn arrival<T>(receiving: &mut Option<(usize, impl Future<Output = T> + Unpin)>) -> (usize, T) {
    match receiving {
        Some((asked, answer)) => (*asked, answer.await),
        None => std::future::pending().await,
    }
}
