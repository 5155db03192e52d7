//! The pool that runs queue handlers. It prefetches records, renews leases, and shuts down without losing
//! records.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::pb::settlement::Outcome as SettleAction;

use super::handler_outcome::Outcome;
use super::key_locks::{KeyLock, KeyLocks};
use super::lease::Lease;
use super::leased_record::{QueueRecord, receive, settle};
use super::rpc::BATCH_MAX;
use super::settlement_sender::SettlementSender;
use crate::error::ClientError;
use crate::time::to_ms;

/// Maximum number of tasks that are running a handler or awaiting settlement. At the limit, no more records
/// are fetched.
const MAX_UNSETTLED_TASKS: usize = 20_000;
/// If a prefetched record waits longer than this for a handler, the prefetch size is halved so that other
/// workers get the records.
const MAX_PREFETCH_WAIT: Duration = Duration::from_millis(100);
/// The long-poll duration. It is short because a stopping worker waits for the response: records in transit to a
/// cancelled receive would expire, which counts as a failed attempt.
const LONG_POLL_DURATION: Duration = Duration::from_secs(1);
/// How long a stopping worker waits for that response.
const STOP_RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the receive of a dropped worker continues, so that it can release the received records.
const RECEIVE_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) type RecordHandler = Arc<dyn Fn(QueueRecord) -> BoxFuture<'static, Outcome> + Send + Sync>;

type ReceiveFuture = BoxFuture<'static, Result<Vec<QueueRecord>, ClientError>>;

/// The handler tasks and prefetched records of one call to `run`.
pub(super) struct WorkerPool {
    settler: Arc<SettlementSender>,
    handler: RecordHandler,
    lease: Duration,
    /// If true, records with the same key arrive consecutively and are processed sequentially by one task.
    in_order: bool,
    /// Set on shutdown so that tasks start no further records.
    stopping: Arc<AtomicBool>,
    /// Holds one permit for each idle handler.
    permits: Arc<Semaphore>,
    /// Prefetched records waiting for a handler, each with its arrival time and its key's lock.
    ready: VecDeque<(QueueRecord, Instant, Option<KeyLock>)>,
    key_locks: KeyLocks,
    /// The current prefetch size. It adapts to the number of records that the handlers process during one
    /// receive.
    prefetch: usize,
    max_prefetch: usize,
    /// True if the prefetch size has been reduced since the last response.
    prefetch_reduced: bool,
    /// Tasks that are running a handler or waiting for a settlement to be confirmed.
    tasks: JoinSet<()>,
    /// Leases to renew. The list may include leases that have been settled since.
    leases: Vec<Arc<Lease>>,
    next_renewal: Instant,
}

impl WorkerPool {
    pub(super) fn new(
        settler: Arc<SettlementSender>,
        handler: RecordHandler,
        parallel: u32,
        max_prefetch: u32,
        (lease, in_order): (Duration, bool),
    ) -> Self {
        Self {
            settler,
            handler,
            lease,
            in_order,
            stopping: Arc::default(),
            permits: Arc::new(Semaphore::new(parallel as usize)),
            ready: VecDeque::new(),
            key_locks: KeyLocks::default(),
            prefetch: 0,
            max_prefetch: max_prefetch as usize,
            prefetch_reduced: false,
            tasks: JoinSet::new(),
            leases: Vec::new(),
            next_renewal: Instant::now() + lease / 3,
        }
    }

    /// Processes records until the `until` future completes or receiving fails.
    pub(super) async fn run(mut self, mut until: BoxFuture<'_, ()>) -> Result<(), ClientError> {
        let mut receiving: Option<(usize, ReceiveFuture)> = None;
        let result = loop {
            if receiving.is_none() {
                receiving = self.start_receive();
            }
            let can_receive = receiving.is_none() && self.tasks.len() < MAX_UNSETTLED_TASKS;
            tokio::select! {
                biased;
                () = &mut until => break Ok(()),
                () = tokio::time::sleep_until(self.next_renewal) => self.renew_leases(),
                Some(_) = self.tasks.join_next() => {}
                // Wake up on a free permit even if no record is ready, because that is the time to request
                // more.
                permit = Arc::clone(&self.permits).acquire_owned(), if can_receive || !self.ready.is_empty() => {
                    if let Ok(permit) = permit {
                        self.spawn_handler(permit);
                    }
                }
                (requested, response) = await_receive(&mut receiving) => {
                    receiving = None;
                    match response {
                        Ok(records) => self.buffer_records(records, requested),
                        Err(error) => break Err(error),
                    }
                }
            }
        };
        self.shut_down(receiving.map(|(_, response)| response)).await;
        result
    }

    /// Starts a receive for the idle handlers and the prefetch buffer. Returns the number of records
    /// requested and the pending response, or `None` if no records are needed.
    fn start_receive(&self) -> Option<(usize, ReceiveFuture)> {
        let demand = (self.permits.available_permits() + self.prefetch).saturating_sub(self.ready.len());
        if demand == 0 || self.ready.len() > self.prefetch / 2 || self.tasks.len() >= MAX_UNSETTLED_TASKS {
            return None;
        }
        let (settler, lease, in_order) = (Arc::clone(&self.settler), self.lease, self.in_order);
        let max_records = u32::try_from(demand).unwrap_or(u32::MAX).min(BATCH_MAX);
        let (mut sender, response) = oneshot::channel();
        // Use a separate task, so that records in transit are released immediately if the worker is dropped.
        self.settler.rpc.core.tasks.spawn(async move {
            let mut call =
                Box::pin(receive(&settler, max_records, Some(lease), in_order, LONG_POLL_DURATION));
            let received = tokio::select! {
                received = &mut call => received,
                () = sender.closed() => match tokio::time::timeout(RECEIVE_DRAIN_TIMEOUT, call).await {
                    Ok(received) => received,
                    Err(_) => return,
                },
            };
            if let Err(Ok(records)) = sender.send(received) {
                records.into_iter().for_each(|record| drop(record.release()));
            }
        });
        // The task always sends a result while this receiver exists.
        Some((max_records as usize, async move { response.await.unwrap_or_else(|_| Ok(Vec::new())) }.boxed()))
    }

    fn buffer_records(&mut self, records: Vec<QueueRecord>, requested: usize) {
        // The response was full and a handler was idle, so increase the prefetch size.
        if records.len() == requested && self.ready.is_empty() && self.permits.available_permits() > 0 {
            self.prefetch = (self.prefetch * 2).max(1).min(self.max_prefetch);
        }
        self.prefetch_reduced = false;
        let now = Instant::now();
        if self.leases.len() > 2 * (self.ready.len() + self.tasks.len()) + BATCH_MAX as usize {
            self.leases.retain(|lease| !lease.is_settled());
        }
        self.leases.extend(records.iter().map(|record| Arc::clone(&record.lease)));
        self.key_locks.remove_unused();
        for record in records {
            let key_lock = if self.in_order { self.key_locks.register(&record) } else { None };
            self.ready.push_back((record, now, key_lock));
        }
    }

    /// Spawns a task for the next record. In ordered mode, the task also takes the consecutive records with
    /// the same key.
    fn spawn_handler(&mut self, permit: OwnedSemaphorePermit) {
        let Some((record, arrived, key_lock)) = self.ready.pop_front() else { return };
        if arrived.elapsed() > MAX_PREFETCH_WAIT && !self.prefetch_reduced {
            self.prefetch_reduced = true;
            self.prefetch /= 2;
        }
        let mut key_batch = vec![record];
        while let Some((next, ..)) =
            self.ready.pop_front_if(|(next, ..)| next.lease.is_in_key_batch_of(&key_batch[0].lease))
        {
            key_batch.push(next);
        }
        let (settler, handler, stopping) =
            (Arc::clone(&self.settler), Arc::clone(&self.handler), Arc::clone(&self.stopping));
        let task = async move {
            let mut settlements = Vec::with_capacity(key_batch.len());
            let guards = lock_key(key_lock, permit).await;
            let mut key_batch = VecDeque::from(key_batch);
            while !stopping.load(Ordering::Relaxed)
                && key_batch.front().is_some_and(|record| !record.is_lease_lost())
                && let Some(record) = key_batch.pop_front()
            {
                let (settled, is_acknowledged) = process_record(&settler, &handler, record).await;
                settlements.push(settled);
                if !is_acknowledged {
                    break;
                }
            }
            settlements.extend(key_batch.into_iter().map(|record| record.release().map(drop).boxed()));
            drop(guards);
            join_all(settlements).await;
        };
        self.tasks.spawn_on(task, &self.settler.rpc.core.runtime);
    }

    /// Extends the leases of all unsettled records.
    fn renew_leases(&mut self) {
        self.leases.retain(|lease| !lease.is_settled() && !lease.is_lost());
        for lease in &self.leases {
            // The result can be dropped because the settler records it in the lease.
            drop(self.settler.submit(Arc::clone(lease), SettleAction::ExtendMs(to_ms(self.lease))));
        }
        self.next_renewal = Instant::now() + self.lease / 3;
    }

    /// Releases the prefetched records and waits for the running handlers and their settlements.
    async fn shut_down(&mut self, receiving: Option<ReceiveFuture>) {
        self.stopping.store(true, Ordering::Relaxed);
        let mut records: Vec<QueueRecord> = self.ready.drain(..).map(|(record, ..)| record).collect();
        // Release only after the receive has ended, because it would get the released records.
        let release = async move {
            if let Some(response) = receiving
                && let Ok(Ok(received)) = tokio::time::timeout(STOP_RECEIVE_TIMEOUT, response).await
            {
                records.extend(received);
            }
            let releases: Vec<_> = records.into_iter().map(QueueRecord::release).collect();
            join_all(releases).await;
        };
        self.tasks.spawn_on(release, &self.settler.rpc.core.runtime);
        loop {
            tokio::select! {
                result = self.tasks.join_next() => if result.is_none() { return },
                () = tokio::time::sleep_until(self.next_renewal) => self.renew_leases(),
            }
        }
    }
}

impl Drop for WorkerPool {
    /// Dropping a running pool aborts its handlers, so release their records for immediate redelivery.
    fn drop(&mut self) {
        for lease in &self.leases {
            if !lease.is_settled() && !lease.is_lost() {
                drop(settle(&self.settler, lease, Outcome::Release(Duration::ZERO)));
            }
        }
    }
}

/// Locks the key, if there is one. While an earlier delivery of the key is still being processed, the permit is
/// returned to the pool, so that redeliveries of one slow key cannot occupy every handler.
async fn lock_key(
    key_lock: Option<KeyLock>,
    permit: OwnedSemaphorePermit,
) -> (Option<OwnedMutexGuard<()>>, Option<OwnedSemaphorePermit>) {
    let Some(lock) = key_lock else { return (None, Some(permit)) };
    if let Ok(guard) = Arc::clone(&lock).try_lock_owned() {
        return (Some(guard), Some(permit));
    }
    let permits = Arc::clone(permit.semaphore());
    drop(permit);
    let guard = lock.lock_owned().await;
    (Some(guard), permits.acquire_owned().await.ok())
}

/// Runs the handler on a record and settles it. Returns a future that completes with the settlement, and
/// whether the record was acknowledged. After any other outcome, even a rejection, it may be redelivered.
async fn process_record(
    settler: &Arc<SettlementSender>,
    handler: &RecordHandler,
    record: QueueRecord,
) -> (BoxFuture<'static, ()>, bool) {
    let (lease, handler) = (Arc::clone(&record.lease), Arc::clone(handler));
    let (topic, partition, offset) = (Arc::clone(&record.topic), record.partition, record.offset);
    let handled = AssertUnwindSafe(async move { handler(record).await }).catch_unwind().await;
    let outcome = handled.unwrap_or_else(|_| Outcome::Failed("the handler panicked".to_owned()));
    let settled = settle(settler, &lease, outcome);
    // The handler may have settled the record itself, with another outcome.
    let (is_acknowledged, settler) = (lease.is_acknowledged(), Arc::clone(settler));
    let confirmation = async move {
        if let Err(error) = settled.await {
            tracing::warn!(%topic, partition, offset, %error, "failed to report the outcome of a processed record to the broker; the record may be \
                 redelivered");
            // The broker refused a rejection or a delay. Retry after the backoff instead of the whole lease.
            if matches!(error.code(), ErrorCode::NoDeadLetterTopic | ErrorCode::InvalidRequest) {
                drop(settler.submit(lease, SettleAction::Failed(error.to_string())).await);
            }
        }
    };
    (confirmation.boxed(), is_acknowledged)
}

/// Awaits the in-flight receive. Never completes if there is none.
async fn await_receive<T>(receiving: &mut Option<(usize, impl Future<Output = T> + Unpin)>) -> (usize, T) {
    match receiving {
        Some((requested, response)) => (*requested, response.await),
        None => std::future::pending().await,
    }
}
