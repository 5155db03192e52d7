//! Decides which record a free handler starts, which queue the worker receives from, and which records it
//! releases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::worker_status::{WorkerState, WorkerStatus};

use super::handler_outcome::Outcome;
use super::isolation::{Isolation, new_worker_id};
use super::job::{Confirmation, Job};
use super::lease::Lease;
use super::leased_record::{QueueRecord, ReceivedRecords};
use super::prefetch_buffer::{PartitionKey, PrefetchBuffer};
use super::prefetch_size::{PrefetchSize, ReceiveSize};
use super::settlement_sender::SettlementSender;

/// Maximum number of outcomes that await confirmation. At the limit, no more records are received.
const MAX_UNCONFIRMED: usize = 20_000;
/// A record that has not started within this time is released, so that another worker can process it.
const MAX_START_DELAY: Duration = Duration::from_secs(1);
/// How long lower queues wait for the receive of a higher queue whose last response was full.
const MAX_PRIORITY_WAIT: Duration = Duration::from_millis(100);
/// The longest delay of a record that is released because its previous handler is still running.
const MAX_REDELIVERY_DELAY: Duration = Duration::from_secs(30);
/// How long receives pause for an unprotected last attempt.
const LAST_ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// Delays a second unprotected last attempt. After only the pause, the worker would receive nothing else.
const SURPLUS_LAST_ATTEMPT_DELAY: Duration = Duration::from_secs(5);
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
    record: RecordId,
    key: Option<PartitionKey>,
    started_at: Instant,
    /// When the record was failed because its handler could not be dropped at the time limit.
    overdue_since: Option<Instant>,
    /// When the record of an overdue handler was last failed.
    failed_at: Option<Instant>,
}

/// The offset, partition, queue index, timestamp and topic of a record. A recreated topic reuses the offsets.
type RecordId = (u64, u32, usize, i64, Arc<str>);

fn record_id(queue: usize, record: &QueueRecord) -> RecordId {
    (record.offset, record.partition, queue, record.timestamp_ms, Arc::clone(&record.topic))
}

pub(super) struct JobScheduler {
    options: WorkOptions,
    /// In priority order.
    queues: Vec<QueueState>,
    running: BTreeMap<JobId, RunningJob>,
    next_id: u64,
    /// The running jobs that no key protects from a second handler.
    unordered_jobs: BTreeMap<RecordId, JobId>,
    worker_id: Arc<str>,
    isolation: Option<Isolation>,
    /// The unprotected last attempt whose outcome is not confirmed, and until when receives pause for it.
    last_attempt: Option<(Arc<Lease>, Instant)>,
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
            unordered_jobs: BTreeMap::new(),
            worker_id: new_worker_id(&queues[0].settler.rpc.core),
            isolation: None,
            last_attempt: None,
            confirmations: Vec::new(),
            unconfirmed: 0,
            is_stopping: false,
        }
    }

    fn free_handlers(&self) -> usize {
        self.options.parallel as usize - self.running.len()
    }

    fn can_receive(&self, now: Instant) -> bool {
        let is_paused = self.last_attempt.as_ref().is_some_and(|(_, until)| now < *until);
        !is_paused && self.isolation.is_none() && !self.is_stopping && self.unconfirmed < MAX_UNCONFIRMED
    }

    fn status(&self, state: WorkerState, now: Instant) -> WorkerStatus {
        let oldest = self
            .running
            .values()
            .find(|running| state == WorkerState::Empty || running.overdue_since.is_none());
        let oldest_job_ms = oldest.map_or(0, |running| crate::time::to_ms(now - running.started_at));
        WorkerStatus::new(Arc::clone(&self.worker_id), state, oldest_job_ms.into())
    }

    /// Returns the status that the caller must now send to every queue, if the worker is isolating.
    pub(super) fn next_isolation_report(&mut self, now: Instant) -> Option<WorkerStatus> {
        self.isolation.as_mut()?.take_due_report(now).then(|| self.status(WorkerState::Isolating, now))
    }

    /// Returns the queue to ask for a crash suspect, once an isolating worker holds no record.
    fn next_suspect_queue(&mut self) -> Option<usize> {
        let is_empty = self.is_drained()
            && self.queues.iter().all(|queue| queue.receive.is_none() && queue.buffer.is_empty());
        let can_start = is_empty && !self.is_stopping && self.free_handlers() > 0;
        let isolation = self.isolation.as_mut().filter(|_| can_start)?;
        isolation.deadline.take().map(|_| isolation.queue)
    }

    /// Returns the index of a queue that needs records and the arguments of its receive, which the caller must start.
    pub(super) fn next_receive(&mut self, now: Instant) -> Option<(usize, ReceiveSize, WorkerStatus)> {
        self.isolation.take_if(|isolation| isolation.deadline.is_some_and(|deadline| deadline <= now));
        if !self.can_receive(now) {
            return Some((
                self.next_suspect_queue()?,
                ReceiveSize::ONE,
                self.status(WorkerState::Empty, now),
            ));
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
                return Some((index, size, self.status(WorkerState::Working, now)));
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

    pub(super) fn on_received(
        &mut self,
        index: usize,
        (mut records, isolation_time): ReceivedRecords,
        now: Instant,
    ) {
        let has_free_handler = self.free_handlers() > 0;
        let queue = &mut self.queues[index];
        match (queue.receive.take(), isolation_time.filter(|time| !time.is_zero())) {
            (Some((_, size)), None) => {
                queue.may_have_backlog = records.len() >= size.max_records as usize;
                if queue.may_have_backlog && has_free_handler && queue.buffer.ready_count() == 0 {
                    queue.prefetch.grow();
                }
            }
            (Some(_), Some(duration)) => {
                _ = self.isolation.get_or_insert(Isolation::new(index, duration, now))
            }
            // The worker has asked for a suspect.
            (None, Some(duration)) => {
                self.isolation.iter_mut().for_each(|isolation| isolation.deadline = Some(now + duration))
            }
            (None, None) => self.isolation = None,
        }
        self.fail_overdue_redeliveries(index, &mut records, now);
        for record in records {
            if isolation_time.is_none()
                && record.is_last_attempt()
                && !self.admit_last_attempt(index, &record, now)
            {
                self.release(record, SURPLUS_LAST_ATTEMPT_DELAY);
            } else if let Some(record) = self.merge_redelivery(index, record, now) {
                self.queues[index].buffer.push(record, now);
            }
        }
    }

    /// Fails the record of an overdue handler again, at most once per time limit, so that it uses up its attempts.
    /// Releases the rest of its key batch.
    fn fail_overdue_redeliveries(&mut self, index: usize, records: &mut Vec<QueueRecord>, now: Instant) {
        let Some(limit) = self.options.time_limit else { return };
        let mut failed = Vec::new();
        for running in self.running.values_mut() {
            if running.failed_at.is_some_and(|failed_at| now - failed_at >= limit)
                && let Some(position) =
                    records.iter().position(|record| record_id(index, record) == running.record)
            {
                running.failed_at = Some(now);
                failed.push(records.remove(position));
            }
        }
        for record in failed {
            let job = Job::new(&record, &self.queues[index].settler);
            self.track(job.settle(Outcome::Failed("the handler still runs after its time limit".to_owned())));
            for next in records.extract_if(.., |next| next.lease.is_in_key_batch_of(&record.lease)) {
                self.release(next, Duration::ZERO);
            }
        }
    }

    /// A broker that ignores the worker's status leaves a last attempt unprotected: any crash dead-letters it. So the
    /// worker holds only one, and briefly starts no other record. Returns false if it already holds one.
    fn admit_last_attempt(&mut self, index: usize, record: &QueueRecord, now: Instant) -> bool {
        // Such a record is delivered alone, so its response says nothing about the backlog.
        self.queues[index].may_have_backlog = true;
        let is_first = self.last_attempt.is_none();
        let (_, paused_until) = self.last_attempt.get_or_insert_with(|| (Arc::clone(&record.lease), now));
        *paused_until = now + LAST_ATTEMPT_PAUSE;
        if is_first {
            self.release_stale(now + MAX_START_DELAY);
        }
        is_first
    }

    /// Returns the record, unless a handler is running it. That handler adopts the new lease if it has not lost its own.
    /// Otherwise it may return early, so the record is released for a later delivery.
    fn merge_redelivery(&mut self, index: usize, record: QueueRecord, now: Instant) -> Option<QueueRecord> {
        let id = self.unordered_jobs.get(&record_id(index, &record));
        let Some(running) = id.and_then(|id| self.running.get_mut(id)) else { return Some(record) };
        if running.job.lease.replace_with(&record.lease) {
            running.job.lease = record.lease;
        } else {
            let delay = (MAX_START_DELAY + (now - running.started_at) / 4).min(MAX_REDELIVERY_DELAY);
            self.release(record, delay);
        }
        None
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
            let Some(record) = self.merge_redelivery(index, record, now) else { continue };
            let (id, job) = (JobId(self.next_id), Job::new(&record, &self.queues[index].settler));
            self.next_id += 1;
            let running = RunningJob {
                job,
                queue: index,
                record: record_id(index, &record),
                key,
                started_at: now,
                overdue_since: None,
                failed_at: None,
            };
            if running.key.is_none() {
                self.unordered_jobs.insert(running.record.clone(), id);
            }
            self.running.insert(id, running);
            return Some((id, record));
        }
        None
    }

    /// Returns the index of the queue that a free handler takes from or waits for.
    fn choose_queue(&self, now: Instant) -> Option<usize> {
        let can_receive = self.can_receive(now);
        self.queues.iter().position(|queue| queue.blocks_lower_queues(now, can_receive))
    }

    /// Settles a job and frees its handler. `outcome` is `None` if the handler exceeded the time limit.
    pub(super) fn finish(&mut self, id: JobId, outcome: Option<Outcome>, now: Instant) {
        let Some(RunningJob { job, queue, record, key, started_at, overdue_since, .. }) =
            self.running.remove(&id)
        else {
            return;
        };
        self.unordered_jobs.remove(&record);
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
        let released = record.release_after(delay);
        self.track(Box::pin(async move { drop(released.await) }));
    }

    fn track(&mut self, confirmation: Confirmation) {
        self.confirmations.push(confirmation);
        self.unconfirmed += 1;
    }

    /// Returns the new confirmations. The caller must report their completion to [`on_confirmed`](Self::on_confirmed).
    pub(super) fn take_confirmations(&mut self) -> impl Iterator<Item = Confirmation> {
        self.confirmations.drain(..)
    }

    pub(super) fn on_confirmed(&mut self, count: usize) {
        self.unconfirmed -= count;
        self.last_attempt.take_if(|(lease, _)| lease.current().is_confirmed());
    }

    /// Releases the records that have waited too long for a handler.
    pub(super) fn release_stale(&mut self, now: Instant) {
        let Some(cutoff) = now.checked_sub(MAX_START_DELAY).filter(|_| !self.is_stopping) else { return };
        for index in 0..self.queues.len() {
            for record in self.queues[index].buffer.take_stale(cutoff) {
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
                running.failed_at = Some(now);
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
