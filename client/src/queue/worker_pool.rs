//! The event loop of a worker. It runs the receives, handlers and timers that the [`JobScheduler`] needs, and
//! shuts down without losing records.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, poll_fn};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::worker_status::WorkerStatus;

use super::handler_outcome::Outcome;
use super::isolation::PROCESS_WORKERS;
use super::job::{Confirmation, run_with_limit};
use super::job_scheduler::{JobId, JobScheduler, WorkOptions, WorkerQueue};
use super::lease_renewer::LeaseRenewer;
use super::leased_record::{QueueRecord, ReceivedRecords, receive};
use super::prefetch_size::ReceiveSize;
use crate::error::ClientError;
use crate::non_poisoning_locks::Mutex;

/// The interval at which the pool checks for due renewals, stale records and overdue handlers.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a handler task runs consecutive records of a key batch without yielding.
const KEY_BATCH_TIME_SLICE: Duration = Duration::from_millis(1);
/// The long-poll duration. It is short because a stopping worker waits for the response: records in transit to a
/// cancelled receive would expire, which counts as a failed attempt.
const LONG_POLL_DURATION: Duration = Duration::from_secs(1);
/// How long a stopping worker waits for that response.
const STOP_RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a stopping worker logs the jobs that it waits for.
const STOP_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How long the receive of a dropped worker continues, so that it can release the received records.
const RECEIVE_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The worker fails if handlers that exceeded their time limit fill every slot for this long.
const ALL_OVERDUE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type RecordHandler = Box<dyn Fn(QueueRecord) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// Yields the index of the queue and its response.
type ReceiveFuture = BoxFuture<'static, (usize, Result<ReceivedRecords, ClientError>)>;

/// The state that the pool shares with its handler tasks.
struct SharedPoolState {
    scheduler: Mutex<JobScheduler>,
    handler: RecordHandler,
    time_limit: Option<Duration>,
    job_finished: Notify,
}

/// The handler tasks, receives and leases of one call to `run`.
pub(super) struct WorkerPool {
    shared: Arc<SharedPoolState>,
    handler_tasks: JoinSet<()>,
    /// One per queue, in priority order.
    renewers: Vec<LeaseRenewer>,
    receives: FuturesUnordered<ReceiveFuture>,
    confirmations: FuturesUnordered<Confirmation>,
    next_tick: Instant,
}

impl WorkerPool {
    pub(super) fn new(queues: Vec<WorkerQueue>, handler: RecordHandler, options: WorkOptions) -> Self {
        let scheduler = Mutex::new(JobScheduler::new(&queues, options));
        let time_limit = options.time_limit;
        if PROCESS_WORKERS.add() {
            tracing::warn!(
                "another queue worker runs in this process, so a job can be dead-lettered for a crash that \
                 the other worker caused; use one worker with several queues, or one process per worker"
            );
        }
        Self {
            shared: Arc::new(SharedPoolState { scheduler, handler, time_limit, job_finished: Notify::new() }),
            handler_tasks: JoinSet::new(),
            renewers: queues.into_iter().map(|queue| LeaseRenewer::new(queue.settler, queue.lease)).collect(),
            receives: FuturesUnordered::new(),
            confirmations: FuturesUnordered::new(),
            next_tick: Instant::now() + TICK_INTERVAL,
        }
    }

    /// Processes records until the `until` future completes or the worker fails.
    pub(super) async fn run(mut self, until: BoxFuture<'_, ()>) -> Result<(), ClientError> {
        let result = tokio::select! {
            biased;
            () = until => Ok(()),
            error = self.run_until_error() => Err(error),
        };
        self.shut_down().await;
        result
    }

    async fn run_until_error(&mut self) -> ClientError {
        loop {
            if let Err(error) = self.step().await {
                return error;
            }
        }
    }

    /// Releases the prefetched records and waits for the running handlers and their settlements. Ignores further
    /// errors, because the worker is already stopping.
    async fn shut_down(&mut self) {
        self.shared.scheduler.lock().stop();
        let mut next_log = Instant::now();
        let receive_deadline = next_log + STOP_RECEIVE_TIMEOUT;
        loop {
            let now = Instant::now();
            if now >= receive_deadline {
                self.receives.clear();
            }
            {
                let mut scheduler = self.shared.scheduler.lock();
                if now >= next_log {
                    next_log = now + STOP_LOG_INTERVAL;
                    scheduler.awaited_jobs().for_each(|job| job.warn("stopping; waiting for a running job"));
                }
                // Release only after the receives have ended, because they would get the released records.
                if self.receives.is_empty() {
                    scheduler.release_all();
                    if scheduler.is_drained() {
                        return;
                    }
                }
            }
            drop(self.step().await);
        }
    }

    /// Starts the work that is due, and handles the next event. Cancel safe.
    async fn step(&mut self) -> Result<(), ClientError> {
        let timer = pin!(tokio::time::sleep_until(self.dispatch()));
        tokio::select! {
            biased;
            () = timer => return self.tick(),
            Some((queue, response)) = self.receives.next() => {
                let received = response?;
                self.renewers[queue].add(&received.0);
                self.shared.scheduler.lock().on_received(queue, received, Instant::now());
            }
            count = poll_fn(|cx| poll_confirmations(&mut self.confirmations, cx)) => {
                self.shared.scheduler.lock().on_confirmed(count);
            }
            () = self.shared.job_finished.notified() => {}
        }
        Ok(())
    }

    /// Starts handlers and receives. Returns when the pool must run again at the latest.
    fn dispatch(&mut self) -> Instant {
        while self.handler_tasks.try_join_next().is_some() {}
        let (mut scheduler, now) = (self.shared.scheduler.lock(), Instant::now());
        while let Some(job) = scheduler.start_next(now) {
            let runtime = &self.renewers[0].settler.rpc.core.runtime;
            self.handler_tasks.spawn_on(run_jobs(Arc::clone(&self.shared), job), runtime);
        }
        while let Some((queue, size, status)) = scheduler.next_receive(now) {
            self.receives.push(start_receive(queue, &self.renewers[queue], size, status));
        }
        if let Some(status) = scheduler.next_isolation_report(now) {
            for renewer in &self.renewers {
                let (settler, status) = (Arc::clone(&renewer.settler), status.clone());
                renewer.settler.rpc.core.tasks.spawn(async move {
                    let response =
                        receive(&settler, ReceiveSize::ONE, None, Duration::ZERO, Some(&status)).await;
                    // An older broker ignores the status, and may deliver a record.
                    response.unwrap_or_default().0.into_iter().for_each(|record| drop(record.release()));
                });
            }
        }
        self.confirmations.extend(scheduler.take_confirmations());
        scheduler.next_priority_deadline(now).map_or(self.next_tick, |deadline| deadline.min(self.next_tick))
    }

    fn tick(&mut self) -> Result<(), ClientError> {
        let now = Instant::now();
        self.next_tick = now + TICK_INTERVAL;
        self.renewers.iter_mut().for_each(|renewer| renewer.tick(now));
        let mut scheduler = self.shared.scheduler.lock();
        scheduler.release_stale(now);
        scheduler.fail_overdue(now);
        if scheduler.all_overdue_since().is_some_and(|since| now - since >= ALL_OVERDUE_TIMEOUT) {
            let message = "every handler has exceeded its time limit and still blocks its thread";
            let hint = "Restart the process. Move blocking code to `tokio::task::spawn_blocking`.";
            return Err(ClientError::Failed(ApiError::new(ErrorCode::Internal, message).hint(hint)));
        }
        Ok(())
    }
}

impl Drop for WorkerPool {
    /// A handler task is aborted only at its next await, and must not take another record before that.
    fn drop(&mut self) {
        PROCESS_WORKERS.remove();
        self.shared.scheduler.lock().stop();
    }
}

/// A handler task. It runs jobs one after another for as long as the scheduler has one for it.
async fn run_jobs(shared: Arc<SharedPoolState>, (mut id, mut record): (JobId, QueueRecord)) {
    let mut yielded_at = Instant::now();
    loop {
        let (handler, lease) = (&shared.handler, Arc::clone(&record.lease));
        let outcome = run_with_limit(async move { handler(record).await }, shared.time_limit).await;
        let (next, now) = {
            let (mut scheduler, now) = (shared.scheduler.lock(), Instant::now());
            scheduler.finish(id, outcome, now);
            (scheduler.start_next(now), now)
        };
        let Some(next) = next else { return shared.job_finished.notify_one() };
        (id, record) = next;
        // Let the pool and the settler run, even if the handler never awaits. A key batch needs no new records,
        // and yielding after each of its jobs would halve the rate of an empty handler.
        if !record.lease.is_in_key_batch_of(&lease) || now - yielded_at >= KEY_BATCH_TIME_SLICE {
            shared.job_finished.notify_one();
            tokio::task::yield_now().await;
            yielded_at = Instant::now();
        }
    }
}

fn start_receive(
    queue: usize,
    renewer: &LeaseRenewer,
    size: ReceiveSize,
    status: WorkerStatus,
) -> ReceiveFuture {
    let (settler, lease) = (Arc::clone(&renewer.settler), Some(renewer.duration));
    let (mut sender, response) = oneshot::channel();
    // Use a separate task, so that records in transit are released immediately if the worker is dropped.
    renewer.settler.rpc.core.tasks.spawn(async move {
        let mut call = Box::pin(receive(&settler, size, lease, LONG_POLL_DURATION, Some(&status)));
        let received = tokio::select! {
            received = &mut call => received,
            () = sender.closed() => match tokio::time::timeout(RECEIVE_DRAIN_TIMEOUT, call).await {
                Ok(received) => received,
                Err(_) => return,
            },
        };
        if let Err(Ok((records, _))) = sender.send(received) {
            records.into_iter().for_each(|record| drop(record.release()));
        }
    });
    // The task always sends a result while this receiver exists, unless its runtime has shut down.
    async move { (queue, response.await.unwrap_or(Err(ClientError::Closed))) }.boxed()
}

/// Returns the number of completed confirmations, once there is one.
fn poll_confirmations(
    confirmations: &mut FuturesUnordered<Confirmation>,
    cx: &mut Context<'_>,
) -> Poll<usize> {
    let mut count = 0;
    while confirmations.poll_next_unpin(cx) == Poll::Ready(Some(())) {
        count += 1;
    }
    if count == 0 { Poll::Pending } else { Poll::Ready(count) }
}
