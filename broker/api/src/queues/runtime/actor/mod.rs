//! The task that serves one queue on one broker. All receive and settle requests for the local partitions go
//! through it.
//!
//! The event loop never blocks on I/O. Reads, leadership checks and ack state writes run concurrently, at
//! most one of each per partition, and requests that arrive in the meantime are batched into the next one.

mod clock;
pub(crate) mod command;
mod command_handling;
mod completion_handling;
pub(crate) mod deliver;
pub(crate) mod delivered_records;
pub(crate) mod filter_scanner;
pub(crate) mod io_completion;
mod job_changes;
pub(crate) mod job_listing;
mod lease_transfer;
mod leasing;
pub(crate) mod log_reads;
pub(crate) mod partition_io;
pub(crate) mod partition_leader_state;
pub(crate) mod partition_memory;
mod rate_limiting;
mod rate_permits;
pub(crate) mod settle;
pub(crate) mod supervisor;
pub(crate) mod unknown_leases;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use engine::metadata::feature_level;
use engine::queue::{QueueDefinition, QueueDispatcher, WorkerRegistry};
use engine::raft::ClusterTimeSample;
use engine::runtime::{MemoryReservation, MemoryUse};
use futures::StreamExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{TopicIdPartition, TopicPartition};

use self::rate_permits::RatePermits;
use crate::queues::QueueLayer;
use crate::queues::record_selector::RecordSelector;
use crate::queues::runtime::actor::command::{
    ListDelayedCommand, PendingReceive, QueueCommand, QueueTaskHandle,
};
use crate::queues::runtime::actor::io_completion::InFlightOps;
use crate::queues::runtime::actor::partition_leader_state::{PendingItemResult, QueuePartitionLeaderState};

/// Capacity of the command channel. When it is full, senders wait (backpressure).
const COMMAND_CHANNEL_CAPACITY: usize = 1_024;
/// Maximum number of additional commands handled per loop iteration, so that their changes are written
/// together.
const COMMAND_BATCH_SIZE: usize = 256;
/// Interval between checks of whether a topic restore has completed.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between checks of whether other queues have released memory.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Cached read-ahead records are freed after this long without a request for records.
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The actor that serves one queue for the partitions that this broker leads.
pub(crate) struct QueueTask {
    api: QueueLayer,
    queue: Arc<QueueDefinition>,
    selector: Arc<RecordSelector>,
    /// Set if the queue has a rate limit.
    permits: Option<RatePermits>,
    partitions: BTreeMap<TopicIdPartition, QueuePartitionLeaderState>,
    /// Source of dispatcher generation numbers.
    generations: Arc<AtomicU64>,
    /// Partitions with an ack state write in flight, including those that this broker no longer leads.
    writing: BTreeSet<TopicIdPartition>,
    /// Index of the partition that is served first. It rotates so that no partition is starved.
    rotation: usize,
    /// The longest lease that a receive request has asked for.
    longest_lease_ms: u32,
    waiters: VecDeque<PendingReceive>,
    /// When `waiters` grows beyond this length, disconnected workers are removed from it.
    prune_threshold: usize,
    ready_watchers: VecDeque<oneshot::Sender<()>>,
    /// Queries for delayed records, which are served once all partitions have been read to the end.
    delayed_queries: Vec<ListDelayedCommand>,
    /// Requests to cancel delayed records, which are processed once the dispatcher has read those records.
    cancels: Vec<(TopicPartition, Vec<u64>, PendingItemResult)>,
    commands: mpsc::Receiver<QueueCommand>,
    ops: InFlightOps,
    last_request: Instant,
    /// When a worker last began to wait, because no leader had records for it.
    last_wait: Option<Instant>,
    workers: WorkerRegistry,
    workers_memory: MemoryReservation,
    /// Shared with the [`QueueTaskHandle`].
    stalled_since_ms: Arc<AtomicI64>,
    memory_limited_since_ms: Arc<AtomicI64>,
    /// Number of dead letters that this task has written.
    dead_lettered: u64,
    /// Number of records that this task has discarded because the queue has no dead-letter topic.
    discarded: u64,
    /// Pseudo-random state for backoff jitter, advanced on each use.
    jitter: u64,
    /// The cluster time that [`QueueTask::update_time`] last returned, and when.
    last_time: (ClusterTimeSample, Instant),
}

impl QueueTask {
    /// Creates a task and the handle that sends commands to it.
    pub(crate) fn new(api: QueueLayer, queue: Arc<QueueDefinition>) -> (Self, QueueTaskHandle) {
        let (sender, commands) = mpsc::channel(COMMAND_CHANNEL_CAPACITY);
        let stalled_since_ms = Arc::new(AtomicI64::new(i64::MAX));
        let memory_limited_since_ms = Arc::new(AtomicI64::new(i64::MAX));
        let mut task = Self {
            workers_memory: api.registry.memory.budget.reservation(MemoryUse::QueueState),
            api,
            selector: Arc::new(RecordSelector::new(&queue)),
            permits: None,
            partitions: BTreeMap::new(),
            generations: Arc::default(),
            writing: BTreeSet::new(),
            rotation: 0,
            longest_lease_ms: 0,
            waiters: VecDeque::new(),
            prune_threshold: 64,
            ready_watchers: VecDeque::new(),
            delayed_queries: Vec::new(),
            cancels: Vec::new(),
            commands,
            ops: InFlightOps::new(),
            last_request: Instant::now(),
            last_wait: None,
            workers: WorkerRegistry::default(),
            stalled_since_ms: stalled_since_ms.clone(),
            memory_limited_since_ms: memory_limited_since_ms.clone(),
            dead_lettered: 0,
            discarded: 0,
            jitter: u64::from(queue.id.0.as_fields().0),
            last_time: (ClusterTimeSample::default(), Instant::now()),
            queue: queue.clone(),
        };
        task.update_settings(queue);
        (task, QueueTaskHandle { sender, stalled_since_ms, memory_limited_since_ms })
    }

    /// Runs until `stop` is cancelled. Outstanding leases are then forgotten: their records are redelivered,
    /// unless their workers settle them with the next leader.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            let wakeup = self.next_wakeup();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(event) = self.ops.next(), if !self.ops.is_empty() => self.handle_event(event),
                command = self.commands.recv() => match command {
                    Some(command) => self.handle_command(command),
                    None => break,
                },
                () = sleep_until(wakeup) => {}
            }
            for _ in 0..COMMAND_BATCH_SIZE {
                let Ok(command) = self.commands.try_recv() else { break };
                self.handle_command(command);
            }
            self.advance();
            self.stalled_since_ms
                .store(self.workers.stalled_since_ms().unwrap_or(i64::MAX), Ordering::Relaxed);
        }
    }

    /// Charges the memory of the worker registry, and publishes whether the memory limit stops a partition.
    fn update_memory_status(&mut self, is_paused: bool, now_ms: i64) {
        self.workers_memory.resize(self.workers.memory_bytes());
        self.workers.set_short_of_memory(self.workers_memory.budget().available(MemoryUse::QueueState) == 0);
        let mut earliest_ms = i64::MAX;
        for partition in self.partitions.values_mut() {
            let since_ms = partition.memory_limited_since_ms.unwrap_or(now_ms).min(now_ms);
            let is_limited = partition.is_memory_limited()
                || partition.dispatcher.as_ref().is_some_and(QueueDispatcher::has_unloaded_records);
            partition.memory_limited_since_ms = is_limited.then_some(since_ms);
            earliest_ms =
                partition.memory_limited_since_ms.map_or(earliest_ms, |_| earliest_ms.min(since_ms));
        }
        // While all workers are busy, reading further would not deliver more.
        let is_reported = earliest_ms < i64::MAX && !is_paused && self.has_waiting_workers();
        self.memory_limited_since_ms
            .store(if is_reported { earliest_ms } else { i64::MAX }, Ordering::Relaxed);
    }

    /// Gives each dispatcher the current lease limit, log start offset and position of the filter scanner.
    fn update_dispatcher_bounds(&mut self, now_ms: i64) {
        let max_leased = self.max_leased();
        let image = self.api.access.deps().metadata.image();
        // Only a read of its own tells the task that the log has no record for such a request.
        let needs_read =
            self.queue.settings.push.is_some() && self.waiters.iter().any(|waiter| waiter.no_wait);
        for partition in self.partitions.values_mut() {
            let must_read =
                needs_read && partition.skipped_offsets().end < partition.replica.last_stable_offset().0;
            if partition.filter_watch.as_ref().is_some_and(|watch| must_read || watch.ended().is_cancelled())
            {
                partition.end_filter_watch();
            }
            let log_start = partition.replica.log_start().0;
            if let Some(dispatcher) = &mut partition.dispatcher {
                partition
                    .filter_watch
                    .iter()
                    .for_each(|watch| dispatcher.advance_to(watch.skipped_offsets().end));
                dispatcher.set_max_leased(max_leased);
                dispatcher.truncate_before(log_start, image.offset_gaps(partition.id), now_ms);
            }
        }
    }

    /// Advances timers, serves waiting requests, and starts every operation that can run now.
    fn advance(&mut self) {
        let now_ms = self.update_time();
        self.update_dispatcher_bounds(now_ms);
        self.settle_deferred(now_ms);
        for partition in self.partitions.values_mut().filter(|partition| partition.can_settle()) {
            if let Some(dispatcher) = &mut partition.dispatcher {
                // Records can become due in thousands of partitions at once, so each must see what the others took.
                let is_due = dispatcher.next_event_ms().is_some_and(|at_ms| at_ms <= now_ms);
                if is_due {
                    partition.memory.update(Some(&mut *dispatcher));
                }
                partition.outbox.retries.extend(dispatcher.tick(now_ms));
                if is_due {
                    partition.memory.update(Some(&mut *dispatcher));
                }
                partition.dead_letters.extend(dispatcher.take_dead_letters());
            }
        }
        self.workers
            .tick(self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut()), now_ms);
        self.process_cancels();
        // A request that is answered at once also counts. Otherwise, a worker that always gets records from other
        // partitions would never cause a read.
        let is_idle = self.waiters.iter().all(|waiter| waiter.reply.is_closed())
            && self.ready_watchers.is_empty()
            && self.delayed_queries.is_empty()
            && self.cancels.is_empty();
        let is_paused = self.queue.settings.paused.is_some();
        if !is_paused {
            self.serve_within_rate(now_ms);
        }
        if self.waiters.iter().any(|waiter| waiter.no_wait) {
            self.finish_no_wait_requests(
                is_paused || self.permits.as_ref().is_some_and(RatePermits::is_delayed),
            );
        }
        if !self.delayed_queries.is_empty() && self.partitions.values().all(is_caught_up) {
            for ListDelayedCommand { from, limit, reply } in std::mem::take(&mut self.delayed_queries) {
                drop(reply.send(self.list_delayed(from, limit)));
            }
        }
        if is_idle && self.last_request.elapsed() >= CACHE_IDLE_TIMEOUT {
            let may_rewind = self.serves_clients();
            self.partitions.values_mut().for_each(|partition| partition.free_read_ahead(may_rewind));
        }
        self.start_operations(is_idle, now_ms);
        self.update_memory_status(is_paused, now_ms);
    }

    /// Starts the reads and writes that each partition needs. An idle task has no request that waits for records.
    fn start_operations(&mut self, is_idle: bool, now_ms: i64) {
        let (now, is_paused) = (Instant::now(), self.queue.settings.paused.is_some());
        let level = self.api.access.deps().metadata.image().feature_level;
        self.postpone_leader_balancing(level);
        let (id, ops, version) = (self.queue.id, &self.ops, self.api.metadata_version());
        // While its endpoint is down, a subscription must not count the records of other customers as its backlog.
        let wants_records =
            !is_idle || self.queue.settings.push.is_some() && self.queue.settings.filter.is_some();
        let transfers_leases = self.serves_clients() && level >= feature_level::LEASE_TRANSFER;
        for partition in self.partitions.values_mut() {
            partition.update_memory();
            if partition.backoff_until.is_some_and(|until| until > now) {
                continue;
            }
            partition.backoff_until = None;
            // A queue that starts at the latest offset must be initialized immediately, even while it is
            // idle.
            if partition.dispatcher.is_none()
                && !partition.in_flight.initializing
                && !partition.lease_transfer.is_active()
                && !self.writing.contains(&partition.id)
            {
                partition.has_ack_state = partition.has_ack_state || partition.replica.has_ack_state(id);
                if !partition.has_ack_state
                    || !is_idle
                    // Until the next attempt, requests that do not wait skip this partition.
                    || partition.init_failed
                    || !partition.deferred.is_empty()
                    || partition.has_transferred_leases(id)
                {
                    partition_io::start_init(partition, &self.queue, version, ops);
                }
            }
            if self.queue.settings.dead_letters.is_none() {
                self.discarded += partition_io::discard_dead_letters(partition);
            }
            partition_io::write_dead_letters(partition, &self.queue, &self.api, ops);
            if transfers_leases {
                lease_transfer::advance(partition, self.writing.contains(&partition.id), now_ms, ops);
            }
            partition_io::flush_outbox(partition, id, self.last_time.0, &mut self.writing, ops);
            partition.rotate_delayed_records();
            // Records that a filter skips would keep refilling the outbox, for which a transfer waits.
            let is_suspended =
                is_paused || partition.replica.is_restoring() || partition.lease_transfer.is_active();
            if !partition.can_settle() || wants_records && !is_suspended {
                if is_at_log_end(partition) {
                    partition_io::start_filter_watch(partition, &self.queue, &self.selector, &self.api, ops);
                }
                partition_io::start_read(partition, ops);
            }
        }
    }

    /// Responds to the requests that do not wait, unless a partition is about to have records for them. Records that
    /// remote storage withholds are reported as an error, because an empty response means that the queue is drained,
    /// paused or at its rate limit.
    fn finish_no_wait_requests(&mut self, is_suspended: bool) {
        let busy: Vec<_> =
            self.partitions.values().filter(|partition| !is_suspended && !is_exhausted(partition)).collect();
        for waiter in std::mem::take(&mut self.waiters) {
            let awaited = busy.iter().filter(|partition| waiter.reads(&partition.id));
            let errors: Option<Vec<_>> = awaited.map(|partition| partition.recent_remote_error()).collect();
            match errors.filter(|_| waiter.no_wait) {
                Some(mut errors) => {
                    drop(waiter.reply.send(errors.pop().cloned().map_or(Ok(Vec::new()), Err)))
                }
                None => self.waiters.push_back(waiter),
            }
        }
    }

    /// When the task must wake up if no command or event arrives.
    fn next_wakeup(&self) -> Option<Instant> {
        let (ClusterTimeSample { now_ms, .. }, now) = self.last_time;
        let ticking = self.partitions.values().filter(|partition| partition.can_settle());
        let dispatchers = ticking.filter_map(|partition| partition.dispatcher.as_ref());
        let event = dispatchers.filter_map(QueueDispatcher::next_event_ms).min();
        let event =
            event.map(|at_ms| now + Duration::from_millis(u64::try_from(at_ms - now_ms).unwrap_or(0).max(1)));
        let backoff = self
            .partitions
            .values()
            .filter_map(|partition| next_retry(partition.backoff_until, partition.dlq_backoff_until))
            .min();
        let dispatchers = || self.partitions.values().filter_map(|partition| partition.dispatcher.as_ref());
        let may_rewind = self.serves_clients();
        let has_cache = dispatchers()
            .any(|dispatcher| dispatcher.cached_bytes() > 0 || dispatcher.can_shrink_ready(may_rewind));
        let memory_poll = dispatchers()
            .any(|dispatcher| dispatcher.is_full() || dispatcher.has_unloaded_records())
            .then(|| now + MEMORY_POLL_INTERVAL);
        let cache_expiry =
            has_cache.then(|| (self.last_request + CACHE_IDLE_TIMEOUT).max(now + CACHE_IDLE_TIMEOUT / 5));
        let is_restoring = self.partitions.values().any(|partition| partition.replica.is_restoring());
        let restore_poll = is_restoring.then(|| now + RESTORE_POLL_INTERVAL);
        let permits = self
            .permits
            .as_ref()
            .filter(|_| self.queue.settings.paused.is_none())
            .and_then(RatePermits::next_start);
        [event, backoff, cache_expiry, memory_poll, restore_poll, permits].into_iter().flatten().min()
    }
}

/// True if the partition has no ready records and nothing left to read.
fn is_exhausted(partition: &QueuePartitionLeaderState) -> bool {
    partition.replica.is_restoring()
        || is_caught_up(partition)
            && partition.dispatcher.as_ref().is_none_or(|dispatcher| !dispatcher.is_ready())
}

/// True if the dispatcher has read the whole log, and does not wait for new records yet.
fn is_at_log_end(partition: &QueuePartitionLeaderState) -> bool {
    let is_waiting =
        partition.filter_watch.is_some() || partition.in_flight.reading || partition.in_flight.watching_log;
    !is_waiting
        && partition
            .dispatcher
            .as_ref()
            .is_some_and(|dispatcher| dispatcher.next_offset() >= partition.replica.last_stable_offset().0)
}

/// True if the dispatcher has read everything that it currently can.
fn is_caught_up(partition: &QueuePartitionLeaderState) -> bool {
    let end = partition.replica.last_stable_offset().0;
    let has_read =
        |dispatcher: &QueueDispatcher| dispatcher.next_read_offset().is_none_or(|from| from >= end);
    partition.init_failed
        || partition.backoff_until.is_some()
        || !partition.in_flight.reading && partition.dispatcher.as_ref().is_some_and(has_read)
}

async fn sleep_until(wakeup: Option<Instant>) {
    match wakeup {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns when a partition can next retry. Dead letters also wait for the partition's backoff, so waking up for
/// them any earlier would make the task spin.
fn next_retry(partition_backoff: Option<Instant>, dead_letter_backoff: Option<Instant>) -> Option<Instant> {
    partition_backoff.or(dead_letter_backoff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_dead_letter_backoff_does_not_wake_a_partition_that_backs_off() {
        let expired = Instant::now();
        let pending = expired + Duration::from_millis(100);
        assert_eq!(next_retry(Some(pending), Some(expired)), Some(pending));
        assert_eq!(next_retry(None, Some(expired)), Some(expired));
    }
}
