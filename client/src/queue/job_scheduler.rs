//! Decides which record a free handler starts, which queue the worker receives from, and which records it
//! releases.
//!
//! A crash fails every record that the worker holds. So that it dead-letters no healthy record, the worker holds at
//! most one record on its last attempt, and starts it only after the earlier outcomes are confirmed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::handler_outcome::Outcome;
use super::job::{Confirmation, Job};
use super::lease::Lease;
use super::leased_record::QueueRecord;
use super::prefetch_buffer::{PartitionKey, PrefetchBuffer};
use super::prefetch_size::{PrefetchSize, ReceiveSize};
use super::settlement_sender::SettlementSender;

/// Maximum number of outcomes that await confirmation. At the limit, no more records are received.
const MAX_UNCONFIRMED: usize = 20_000;
/// A record that has not started within this time is released, so that another worker can process it.
const MAX_START_DELAY: Duration = Duration::from_secs(1);
/// How long lower queues wait for the receive of a higher queue whose last response was full.
const MAX_PRIORITY_WAIT: Duration = Duration::from_millis(100);
/// How long receives pause after a last attempt is received or released.
const LAST_ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// Delays a second last attempt. After only the pause, the worker would receive nothing else.
const SURPLUS_LAST_ATTEMPT_DELAY: Duration = Duration::from_secs(5);
/// How long a last attempt waits for earlier outcomes to be confirmed.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// A handler that is still running this long after its time limit blocks its thread, so it cannot be dropped.
const OVERDUE_MARGIN: Duration = Duration::from_millis(100);

/// The options that apply to all queues of a worker.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkOptions {
    pub(super) parallel: u32,
    pub(super) max_prefetch: u32,
    pub(super) time_limit: Option<Duration>,
}

/// A queue and its delivery settings.
pub(super) struct WorkerQueue {
    pub(super) settler: Arc<SettlementSender>,
    pub(super) lease: Duration,
    pub(super) is_keyed: bool,
}

struct QueueState {
    settler: Arc<SettlementSender>,
    buffer: PrefetchBuffer,
    prefetch: PrefetchSize,
    /// The start and size of the receive in flight.
    receive: Option<(Instant, ReceiveSize)>,
    /// True if the last response was full, or there was none yet.
    may_have_backlog: bool,
}

/// Identifies a running job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobId(u64);

struct RunningJob {
    job: Job,
    queue: usize,
    key: Option<PartitionKey>,
    started_at: Instant,
    /// When the record was failed because its handler could not be dropped at the time limit.
    overdue_since: Option<Instant>,
}

/// The record on its last attempt that the worker holds, from its receipt until its outcome is confirmed.
struct HeldLastAttempt {
    lease: Arc<Lease>,
    /// When it starts even if outcomes are unconfirmed. Set once a handler is free.
    start_deadline: Option<Instant>,
}

pub(super) struct JobScheduler {
    options: WorkOptions,
    /// In priority order.
    queues: Vec<QueueState>,
    running: BTreeMap<JobId, RunningJob>,
    next_id: u64,
    last_attempt: Option<HeldLastAttempt>,
    receives_paused_until: Option<Instant>,
    /// Confirmations that the pool has not taken yet.
    confirmations: Vec<Confirmation>,
    unconfirmed: usize,
    is_stopping: bool,
}

impl QueueState {
    /// Returns until when lower queues wait for the receive in flight.
    fn priority_deadline(&self) -> Option<Instant> {
        self.receive.filter(|_| self.may_have_backlog).map(|(started_at, _)| started_at + MAX_PRIORITY_WAIT)
    }

    /// Returns true if the queue has records, or is about to receive some.
    fn blocks_lower_queues(&self, now: Instant, can_receive: bool) -> bool {
        let is_receive_due = self.may_have_backlog && self.receive.is_none() && can_receive;
        self.buffer.ready_count() > 0
            || is_receive_due
            || self.priority_deadline().is_some_and(|end| now < end)
    }
}

impl JobScheduler {
    pub(super) fn new(queues: &[WorkerQueue], options: WorkOptions) -> Self {
        let state = |queue: &WorkerQueue| QueueState {
            settler: Arc::clone(&queue.settler),
            buffer: PrefetchBuffer::new(queue.is_keyed),
            prefetch: PrefetchSize::new(options.parallel, options.max_prefetch, queue.is_keyed),
            receive: None,
            may_have_backlog: true,
        };
        Self {
            options,
            queues: queues.iter().map(state).collect(),
            running: BTreeMap::new(),
            next_id: 0,
            last_attempt: None,
            receives_paused_until: None,
            confirmations: Vec::new(),
            unconfirmed: 0,
            is_stopping: false,
        }
    }

    fn free_handlers(&self) -> usize {
        self.options.parallel as usize - self.running.len()
    }

    fn can_receive(&self, now: Instant) -> bool {
        let is_paused = self.receives_paused_until.is_some_and(|until| now < until);
        !is_paused && !self.is_stopping && self.unconfirmed < MAX_UNCONFIRMED
    }

    /// Returns the index of a queue that needs records and the size of its receive, which the caller must start.
    pub(super) fn next_receive(&mut self, now: Instant) -> Option<(usize, ReceiveSize)> {
        if !self.can_receive(now) {
            return None;
        }
        for index in 0..self.queues.len() {
            // Handlers that run prefetched records of lower queues are never free, but would prefer this queue.
            let has_lower_records = self.queues[index + 1..].iter().any(|lower| !lower.buffer.is_empty());
            let free_handlers = self.free_handlers().max(usize::from(has_lower_records));
            let queue = &mut self.queues[index];
            // Records that wait for their key count as prefetched, unless a free handler needs another key.
            let blocked = if free_handlers == 0 { queue.buffer.blocked_count() } else { 0 };
            if queue.receive.is_none()
                && let Some(size) =
                    queue.prefetch.next_receive(free_handlers, queue.buffer.ready_count() + blocked)
            {
                queue.receive = Some((now, size));
                return Some((index, size));
            }
            if queue.blocks_lower_queues(now, true) {
                break;
            }
        }
        None
    }

    /// Returns the next time at which lower queues stop waiting for a higher one.
    pub(super) fn next_priority_deadline(&self, now: Instant) -> Option<Instant> {
        let higher = self.queues.iter().rev().skip(1);
        higher.filter_map(QueueState::priority_deadline).filter(|deadline| now < *deadline).min()
    }

    pub(super) fn on_received(&mut self, index: usize, records: Vec<QueueRecord>, now: Instant) {
        let has_free_handler = self.free_handlers() > 0;
        let queue = &mut self.queues[index];
        let is_full =
            queue.receive.take().is_some_and(|(_, size)| records.len() >= size.max_records as usize);
        // A last attempt is delivered alone, so its response says nothing about the backlog.
        queue.may_have_backlog = is_full || records.first().is_some_and(QueueRecord::is_last_attempt);
        if is_full && has_free_handler && queue.buffer.ready_count() == 0 {
            queue.prefetch.grow();
        }
        for record in records {
            if record.is_last_attempt() {
                self.receives_paused_until = Some(now + LAST_ATTEMPT_PAUSE);
                if self.last_attempt.is_some() {
                    self.release(record, SURPLUS_LAST_ATTEMPT_DELAY);
                    continue;
                }
                self.last_attempt =
                    Some(HeldLastAttempt { lease: Arc::clone(&record.lease), start_deadline: None });
            }
            self.queues[index].buffer.push(record, now);
        }
    }

    /// Assigns the next record to a free handler. The caller must run the handler and call
    /// [`finish`](Self::finish).
    pub(super) fn start_next(&mut self, now: Instant) -> Option<(JobId, QueueRecord)> {
        while !self.is_stopping && self.free_handlers() > 0 {
            let index = self.choose_queue(now)?;
            let queue = &mut self.queues[index];
            let record = queue.buffer.pop()?;
            let key = queue.buffer.ordering_key(&record);
            if record.is_lease_lost() {
                let lease = Arc::clone(&record.lease);
                self.release(record, Duration::ZERO);
                self.finish_key(index, key, &lease);
                continue;
            }
            let (id, job) = (JobId(self.next_id), Job::new(&record, &queue.settler));
            self.next_id += 1;
            self.running
                .insert(id, RunningJob { job, queue: index, key, started_at: now, overdue_since: None });
            return Some((id, record));
        }
        None
    }

    /// Returns the index of the queue that a free handler takes from or waits for.
    fn choose_queue(&mut self, now: Instant) -> Option<usize> {
        if let Some(held) = &mut self.last_attempt
            && let Some(index) = self.queues.iter().position(|queue| queue.buffer.has_last_attempt())
        {
            let deadline = *held.start_deadline.get_or_insert(now + CONFIRMATION_TIMEOUT);
            return (self.unconfirmed == 0 || now >= deadline).then_some(index);
        }
        let can_receive = self.can_receive(now);
        self.queues.iter().position(|queue| queue.blocks_lower_queues(now, can_receive))
    }

    /// Settles a job and frees its handler. `outcome` is `None` if the handler exceeded the time limit.
    pub(super) fn finish(&mut self, id: JobId, outcome: Option<Outcome>, now: Instant) {
        let Some(RunningJob { job, queue, key, started_at, overdue_since }) = self.running.remove(&id) else {
            return;
        };
        self.queues[queue].prefetch.record_job(now - started_at);
        let lease = Arc::clone(&job.lease);
        if overdue_since.is_none() {
            let outcome =
                outcome.unwrap_or_else(|| job.time_out(self.options.time_limit.unwrap_or_default()));
            self.track(job.settle(outcome));
        }
        self.finish_key(queue, key, &lease);
    }

    fn finish_key(&mut self, queue: usize, key: Option<PartitionKey>, lease: &Lease) {
        let Some(key) = key else { return };
        for record in self.queues[queue].buffer.finish_key(&key, lease) {
            self.release(record, Duration::ZERO);
        }
    }

    /// Releases a record that has not started. If that fails, its lease expires.
    fn release(&mut self, record: QueueRecord, delay: Duration) {
        let lease = Arc::clone(&record.lease);
        if self.last_attempt.take_if(|held| Arc::ptr_eq(&held.lease, &lease)).is_some() {
            self.receives_paused_until = Some(Instant::now() + LAST_ATTEMPT_PAUSE);
        }
        let released = record.release_after(delay);
        self.track(Box::pin(async move {
            drop(released.await);
            lease
        }));
    }

    fn track(&mut self, confirmation: Confirmation) {
        self.confirmations.push(confirmation);
        self.unconfirmed += 1;
    }

    /// Returns the new confirmations. The caller must pass their results to [`on_confirmed`](Self::on_confirmed).
    pub(super) fn take_confirmations(&mut self) -> impl Iterator<Item = Confirmation> {
        self.confirmations.drain(..)
    }

    pub(super) fn on_confirmed(&mut self, leases: &[Arc<Lease>]) {
        self.unconfirmed -= leases.len();
        if self
            .last_attempt
            .take_if(|held| leases.iter().any(|lease| Arc::ptr_eq(lease, &held.lease)))
            .is_some()
        {
            self.receives_paused_until = None;
        }
    }

    /// Releases the records that have waited too long for a handler.
    pub(super) fn release_stale(&mut self, now: Instant) {
        let Some(cutoff) = now.checked_sub(MAX_START_DELAY).filter(|_| !self.is_stopping) else { return };
        let has_free_handler = self.free_handlers() > 0;
        for index in 0..self.queues.len() {
            for record in self.queues[index].buffer.take_stale(cutoff, has_free_handler) {
                self.queues[index].prefetch.reset();
                self.release(record, Duration::ZERO);
            }
        }
    }

    /// Fails the jobs whose handlers block their threads beyond the time limit. They keep their slots and keys.
    pub(super) fn fail_overdue(&mut self, now: Instant) {
        let Some(limit) = self.options.time_limit else { return };
        let mut overdue = Vec::new();
        for running in self.running.values_mut().filter(|running| running.overdue_since.is_none()) {
            if (now - running.started_at).saturating_sub(OVERDUE_MARGIN) > limit {
                running.overdue_since = Some(now);
                running.job.lease.mark_overdue();
                running.key.iter().for_each(|key| self.queues[running.queue].buffer.mark_overdue(key));
                overdue.push(running.job.clone());
            }
        }
        for job in overdue {
            let outcome = job.time_out(limit);
            self.track(job.settle(outcome));
        }
    }

    /// Returns since when overdue handlers have filled every slot.
    pub(super) fn all_overdue_since(&self) -> Option<Instant> {
        let mut overdue_since = self.running.values().map(|running| running.overdue_since);
        let first = overdue_since.next().filter(|_| self.free_handlers() == 0)??;
        overdue_since.try_fold(first, |latest, since| Some(latest.max(since?)))
    }

    /// Stops starting jobs and receives.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Releases all prefetched records of a stopping worker.
    pub(super) fn release_all(&mut self) {
        let records: Vec<QueueRecord> =
            self.queues.iter_mut().flat_map(|queue| queue.buffer.take_all()).collect();
        records.into_iter().for_each(|record| self.release(record, Duration::ZERO));
    }

    /// Returns the jobs that a stopping worker waits for.
    pub(super) fn awaited_jobs(&self) -> impl Iterator<Item = &Job> {
        self.running.values().filter(|running| running.overdue_since.is_none()).map(|running| &running.job)
    }

    pub(super) fn is_drained(&self) -> bool {
        self.unconfirmed == 0 && self.awaited_jobs().next().is_none()
    }
}
