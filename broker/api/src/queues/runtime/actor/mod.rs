//! The task that serves one queue on one broker. All receive and settle requests for the local partitions go
//! through it.
//!
//! The event loop never blocks on I/O. Reads, leadership checks and ack state writes run concurrently, at
//! most one of each per partition, and requests that arrive in the meantime are batched into the next one.

mod clock;
pub(crate) mod command;
pub(crate) mod deliver;
pub(crate) mod io_completion;
pub(crate) mod partition_io;
pub(crate) mod partition_leader_state;
pub(crate) mod settle;
pub(crate) mod supervisor;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::metadata::group_config::SHARE_MAX_RECORD_LOCKS;
use engine::queue::{
    AckState, DeliveryPolicy, Filter, LeaseRequestOptions, OffsetRanges, PendingDeadLetter, QueueDefinition,
    QueueDispatcher,
};
use engine::raft::ClusterTimeSample;
use futures::StreamExt as _;
use mutant::Mutant;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{TopicIdPartition, TopicPartition};

use crate::queues::QueueLayer;
use crate::queues::lease_token::LeaseToken;
use crate::queues::request_response_types::{QueuePartitionStatus, RequestedSettlement};
use crate::queues::runtime::actor::command::{
    DelayedRecordDueEntry, ListDelayedCommand, LocalLeaderPartition, PendingReceive, QueueCommand,
    QueueStatusByPartition, QueueTaskHandle,
};
use crate::queues::runtime::actor::deliver::{PendingLeasedDelivery, deliver};
use crate::queues::runtime::actor::io_completion::{
    InFlightAckStateWrite, InFlightOps, QueueIoCompletion, UndeliveredReason, UndeliveredRecords,
};
use crate::queues::runtime::actor::partition_leader_state::{
    BrokerReadAheadBudget, ItemResultsSender, LoadedAckState, PendingItemResult, QueuePartitionLeaderState,
    RecordsReadFromLog, RequestResultCollector, not_leader_error,
};
use crate::queues::runtime::actor::settle::{SettlementWriteStatus, apply_settlement};
use crate::queues::runtime::delayed_record_delivery;

/// Capacity of the command channel. When it is full, senders wait (backpressure).
const COMMAND_CHANNEL_CAPACITY: usize = 1_024;
/// Maximum number of additional commands handled per loop iteration, so that their changes are written
/// together.
const COMMAND_BATCH_SIZE: usize = 256;
/// Backoff after an operation on a partition fails.
const PARTITION_BACKOFF: Duration = Duration::from_millis(100);
/// Interval between checks of whether a topic restore has completed.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Backoff after a dead letter could not be written.
const DEAD_LETTER_BACKOFF: Duration = Duration::from_secs(5);
/// Cached read-ahead records are freed after this long without a request for records.
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The actor that serves one queue for the partitions that this broker leads.
pub(crate) struct QueueTask {
    api: QueueLayer,
    queue: Arc<QueueDefinition>,
    filter: Option<Filter>,
    partitions: BTreeMap<TopicIdPartition, QueuePartitionLeaderState>,
    /// Source of dispatcher generation numbers.
    generations: Arc<AtomicU64>,
    /// Partitions with an ack state write in flight, including those that this broker no longer leads.
    writing: BTreeSet<TopicIdPartition>,
    /// Index of the partition that is served first. It rotates so that no partition is starved.
    rotation: usize,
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
    read_ahead: Arc<BrokerReadAheadBudget>,
    last_request: Instant,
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
    pub(crate) fn new(
        api: QueueLayer,
        queue: Arc<QueueDefinition>,
        read_ahead: Arc<BrokerReadAheadBudget>,
    ) -> (Self, QueueTaskHandle) {
        let (sender, commands) = mpsc::channel(COMMAND_CHANNEL_CAPACITY);
        let mut task = Self {
            api,
            filter: None,
            partitions: BTreeMap::new(),
            generations: Arc::default(),
            writing: BTreeSet::new(),
            rotation: 0,
            waiters: VecDeque::new(),
            prune_threshold: 64,
            ready_watchers: VecDeque::new(),
            delayed_queries: Vec::new(),
            cancels: Vec::new(),
            commands,
            ops: InFlightOps::new(),
            read_ahead,
            last_request: Instant::now(),
            dead_lettered: 0,
            discarded: 0,
            jitter: u64::from(queue.id.0.as_fields().0),
            last_time: (ClusterTimeSample::default(), Instant::now()),
            queue: queue.clone(),
        };
        task.update_settings(queue);
        (task, QueueTaskHandle(sender))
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
        }
        self.partitions.values_mut().for_each(|partition| {
            partition.dispatcher = None;
            partition.update_budget(&self.read_ahead);
        });
    }

    fn handle_command(&mut self, command: QueueCommand) {
        match command {
            QueueCommand::Receive(waiter) => {
                self.last_request = Instant::now();
                self.waiters.push_back(waiter);
                if self.waiters.len() > self.prune_threshold {
                    self.waiters.retain(|waiter| !waiter.reply.is_closed());
                    self.prune_threshold = 2 * self.waiters.len() + 64;
                }
            }
            QueueCommand::NotifyReady(reply) => {
                self.last_request = Instant::now();
                self.ready_watchers.retain(|watcher| !watcher.is_closed());
                self.ready_watchers.push_back(reply);
            }
            QueueCommand::Settle(settlements, reply) => self.settle(settlements, reply),
            QueueCommand::GetStatus(with_acked, reply) => {
                drop(reply.send((self.statuses(with_acked), self.dead_lettered, self.discarded)))
            }
            QueueCommand::Seek(tp, offset, retries, reply) => {
                let response =
                    PendingItemResult { collector: RequestResultCollector::new(1, reply), index: 0 };
                let Some(partition) = self.find_partition(&tp) else {
                    return response.complete(Err(not_leader_error()));
                };
                partition.outbox.seek = Some((offset, retries));
                partition.outbox.responses.push(response);
            }
            QueueCommand::ForceAck(tp, offsets, reply) => {
                let response =
                    PendingItemResult { collector: RequestResultCollector::new(1, reply), index: 0 };
                match self.find_partition(&tp) {
                    None => response.complete(Err(not_leader_error())),
                    Some(_) if *tp.topic == *delayed_record_delivery::SCHEDULE_TOPIC => {
                        self.cancels.push((tp, offsets, response))
                    }
                    Some(partition) => force_ack(partition, offsets, response),
                }
            }
            QueueCommand::Park(lease, topic) => {
                let dispatcher = self
                    .find_partition(&lease.topic_partition)
                    .and_then(|partition| partition.dispatcher.as_mut());
                dispatcher
                    .into_iter()
                    .for_each(|dispatcher| dispatcher.park(lease.first, lease.number, topic));
            }
            QueueCommand::Unpark(topics) => {
                let now_ms = self.update_time();
                for dispatcher in
                    self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut())
                {
                    topics.iter().for_each(|topic| dispatcher.unpark(*topic, now_ms));
                }
            }
            QueueCommand::GetRecordStatus(tp, offset, reply) => {
                let id = self.queue.id;
                // The requester may have disconnected.
                let _ = reply
                    .send(self.find_partition(&tp).and_then(|partition| partition.record_status(id, offset)));
            }
            QueueCommand::ListDelayed(query) => self.delayed_queries.push(query),
            QueueCommand::SetPartitions(led) => self.set_partitions(led),
            QueueCommand::UpdateSettings(queue) => self.update_settings(queue),
        }
    }

    /// Processes pending cancellations of delayed records. A record that is ready, is leased or has had a
    /// failed attempt cannot be cancelled, because it may be in its target topic already or is about to be
    /// written.
    fn process_cancels(&mut self) {
        let id = self.queue.id;
        for (tp, offsets, response) in std::mem::take(&mut self.cancels) {
            let Some(partition) = self.find_partition(&tp) else {
                response.complete(Err(not_leader_error()));
                continue;
            };
            let is_unacked = offsets.iter().all(|offset| partition.is_unacked(id, *offset));
            let cancellable = |offset: &u64| partition.dispatcher.as_ref()?.is_cancellable(*offset);
            let cancellable: Option<Vec<bool>> = offsets.iter().map(cancellable).collect();
            match cancellable {
                _ if !is_unacked => {
                    response.complete(Err(delayed_record_delivery::not_cancellable(&tp, &offsets)))
                }
                Some(all) if all.iter().all(|is_cancellable| *is_cancellable) => {
                    force_ack(partition, offsets, response)
                }
                Some(_) => response.complete(Err(delayed_record_delivery::not_cancellable(&tp, &offsets)
                    .reason("the delayed record has already reached its delivery time"))),
                None if partition.init_failed || partition.backoff_until.is_some() => {
                    response.complete(Err(not_leader_error()))
                }
                // The dispatcher is full, and it is unknown when it will resume reading.
                None if partition.dispatcher.as_ref().is_some_and(QueueDispatcher::is_full) => {
                    response.complete(Err(schedule_backlog_error()))
                }
                None => self.cancels.push((tp, offsets, response)),
            }
        }
    }

    fn update_settings(&mut self, queue: Arc<QueueDefinition>) {
        // The filter was validated when it was set.
        self.filter = queue.settings.filter.as_deref().and_then(|text| Filter::parse(text).ok());
        let now_ms = self.update_time();
        let dispatchers = self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut());
        for dispatcher in dispatchers {
            dispatcher.set_max_attempts(queue.settings.max_attempts);
            if should_retry_now(&self.queue, &queue) {
                dispatcher.retry_now(now_ms);
            }
        }
        self.queue = queue;
    }

    fn set_partitions(&mut self, led: Vec<LocalLeaderPartition>) {
        let mut previous = std::mem::take(&mut self.partitions);
        for (id, topic, replica) in led {
            let is_same = |partition: &QueuePartitionLeaderState| {
                Arc::ptr_eq(&partition.replica, &replica) && partition.topic == topic
            };
            let existing = previous.remove(&id).filter(is_same);
            self.partitions.insert(
                id,
                existing.unwrap_or_else(|| {
                    QueuePartitionLeaderState::new(id, topic, replica, self.generations.clone())
                }),
            );
        }
        for partition in previous.values_mut() {
            partition.reset_dispatcher(&not_leader_error());
            partition.update_budget(&self.read_ahead);
        }
    }

    fn settle(&mut self, settlements: Vec<(LeaseToken, RequestedSettlement)>, reply: ItemResultsSender) {
        let collector = RequestResultCollector::new(settlements.len(), reply);
        let now_ms = self.update_time();
        let mut settlements: Vec<_> = settlements.into_iter().enumerate().collect();
        // Settle in offset order, because the outcome of a record affects later records with the same key.
        settlements.sort_by_key(|(_, (lease, _))| lease.first);
        for (index, (lease, outcome)) in settlements {
            let response = PendingItemResult { collector: collector.clone(), index };
            match self.partitions.values_mut().find(|partition| partition.matches(&lease.topic_partition)) {
                None => response.complete(Err(not_leader_error())),
                Some(partition) if partition.dispatcher.is_none() => {
                    partition.deferred.push((lease, outcome, response))
                }
                Some(partition) => {
                    self.jitter = next_jitter(self.jitter);
                    settle_in_partition(
                        partition,
                        &self.queue,
                        (lease, outcome, response),
                        (now_ms, self.jitter),
                    );
                }
            }
        }
    }

    fn find_partition(&mut self, tp: &TopicPartition) -> Option<&mut QueuePartitionLeaderState> {
        self.partitions.values_mut().find(|partition| partition.matches(tp))
    }

    /// Up to `limit` delayed records from each partition, starting at `from`.
    fn list_delayed(&self, from: (i64, u64), limit: usize) -> Vec<DelayedRecordDueEntry> {
        let entries_of = |partition: &QueuePartitionLeaderState| -> Vec<DelayedRecordDueEntry> {
            let delayed =
                partition.dispatcher.iter().flat_map(|dispatcher| dispatcher.delayed_from(from).take(limit));
            delayed.map(|(due_ms, offset)| (due_ms, partition.id.partition, offset)).collect()
        };
        self.partitions.values().flat_map(entries_of).collect()
    }

    fn statuses(&self, with_acked: bool) -> QueueStatusByPartition {
        let status_of = |partition: &QueuePartitionLeaderState| {
            let last_stable_offset = partition.replica.last_stable_offset().0;
            let read = |state: &AckState| {
                let acked = if with_acked { state.done.clone() } else { OffsetRanges::default() };
                (state.floor, state.backlog_until(last_stable_offset), state.retries.len(), acked)
            };
            let state = partition.replica.with_ack_state(self.queue.id, read);
            let is_initialized = state.is_some();
            let (floor, backlog, retries, acked) = state.unwrap_or_default();
            let (leased, waiting) = partition
                .dispatcher
                .as_ref()
                .map_or((0, retries), |dispatcher| (dispatcher.leased_count(), dispatcher.delayed_count()));
            let status = QueuePartitionStatus {
                floor,
                last_stable_offset,
                backlog,
                leased: u64::try_from(leased).unwrap_or(u64::MAX),
                waiting: u64::try_from(waiting).unwrap_or(u64::MAX),
                oldest_ms: 0,
                lost: partition.dispatcher.as_ref().map_or(0, QueueDispatcher::lost_count),
                lost_ms: partition.dispatcher.as_ref().map_or(0, QueueDispatcher::lost_ms),
                is_initialized,
            };
            let tp = TopicPartition { topic: partition.topic.to_string(), partition: partition.id.partition };
            (tp, (status, acked))
        };
        self.partitions.values().map(status_of).collect()
    }

    fn handle_event(&mut self, event: QueueIoCompletion) {
        match event {
            QueueIoCompletion::Initialized(id, generation, state) => {
                let (policy, queue) = (delivery_policy(&self.queue), self.queue.clone());
                self.jitter = next_jitter(self.jitter);
                let (now_ms, jitter) = (self.update_time(), self.jitter);
                let Some(partition) = self.current_partition(id, generation) else { return };
                partition.in_flight.initializing = false;
                match state {
                    Ok(LoadedAckState { ack_state: state, epoch }) => {
                        (partition.epoch, partition.seeks) = (epoch, state.seeks);
                        let issued = partition.replica.last_lease.load(Ordering::Relaxed);
                        let last_lease = issued.max(u64::from(epoch.0) << 32);
                        let mut dispatcher = QueueDispatcher::new(&state, policy, last_lease);
                        // Cancellations that are still in the outbox are not in the ack state yet, so apply
                        // them to the new dispatcher.
                        let cancelled = partition.outbox.acked.iter().flat_map(|(first, end)| first..end);
                        cancelled.for_each(|offset| dispatcher.cancel(offset));
                        partition.dispatcher = Some(dispatcher);
                        (partition.has_ack_state, partition.init_failed) = (true, false);
                        for settlement in std::mem::take(&mut partition.deferred) {
                            settle_in_partition(partition, &queue, settlement, (now_ms, jitter));
                        }
                    }
                    Err(error) => {
                        partition.init_failed = true;
                        partition.fail_deferred(&error);
                        back_off(partition, &error);
                    }
                }
            }
            QueueIoCompletion::Read(id, generation, chunk) => self.on_chunk_read(id, generation, chunk),
            QueueIoCompletion::Readable(id) => {
                if let Some(partition) = self.partitions.get_mut(&id) {
                    partition.in_flight.watching_log = false;
                }
            }
            QueueIoCompletion::AcksWritten(id, generation, written, result) => {
                self.on_acks_written(id, generation, written, &result)
            }
            QueueIoCompletion::Delivered(undelivered) => {
                let now_ms = self.update_time();
                for UndeliveredRecords { partition_id: id, generation, records, reason } in undelivered {
                    let Some(partition) = self.current_partition(id, generation) else { continue };
                    match (reason, &mut partition.dispatcher) {
                        (UndeliveredReason::Failed(error), _) => {
                            partition.reset_dispatcher(&error);
                            back_off(partition, &error);
                        }
                        (UndeliveredReason::NotSent, Some(dispatcher)) => {
                            // Undo in reverse order, because requeuing a record also revokes the leases of
                            // later records with the same key.
                            let reversed = records.iter().rev();
                            reversed.for_each(|(offset, lease)| {
                                dispatcher.undo_delivery(*offset, *lease, now_ms)
                            });
                        }
                        (UndeliveredReason::Removed, Some(dispatcher)) => {
                            for (offset, _) in records {
                                dispatcher.cancel(offset);
                                partition.outbox.acked.add(offset, offset + 1);
                            }
                        }
                        (_, None) => {}
                    }
                }
            }
            QueueIoCompletion::DeadLettersWritten(id, generation, results) => {
                self.on_dead_letters_written(id, generation, results)
            }
        }
    }

    fn on_dead_letters_written(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        results: Vec<(PendingDeadLetter, Result<(), ApiError>)>,
    ) {
        let queue = self.queue.clone();
        let Some(partition) = self.current_partition(id, generation) else { return };
        partition.in_flight.dead_lettering = false;
        let mut written = 0;
        for (dead, result) in results {
            let Err(error) = result else {
                partition.outbox.acked.add(dead.offset, dead.offset + 1);
                written += 1;
                continue;
            };
            partition.dead_letters.push_back(dead);
            if partition.dlq_backoff_until.is_none() {
                let partition = partition.replica.name();
                tracing::warn!(queue = %queue.name, %partition, %error, "failed to write dead letters");
            }
            partition.dlq_backoff_until = Some(Instant::now() + DEAD_LETTER_BACKOFF);
        }
        self.dead_lettered += written;
    }

    /// The partition that an operation was started for, or `None` if its dispatcher generation has changed
    /// since.
    fn current_partition(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
    ) -> Option<&mut QueuePartitionLeaderState> {
        self.partitions.get_mut(&id).filter(|partition| partition.generation == generation)
    }

    fn on_acks_written(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        write: InFlightAckStateWrite,
        result: &Result<(), ApiError>,
    ) {
        self.writing.remove(&id);
        write.responses.into_iter().for_each(|response| response.complete(result.clone()));
        let now_ms = self.update_time();
        let Some(partition) = self.current_partition(id, generation) else { return };
        match result {
            Ok(()) => {
                let Some(dispatcher) = &mut partition.dispatcher else { return };
                write
                    .acked
                    .into_iter()
                    .flat_map(|(first, end)| first..end)
                    .for_each(|offset| dispatcher.on_ack_committed(offset, now_ms));
            }
            Err(error) => {
                partition.reset_dispatcher(error);
                back_off(partition, error);
            }
        }
    }

    fn on_chunk_read(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        chunk: Result<RecordsReadFromLog, ApiError>,
    ) {
        let now_ms = self.update_time();
        let (queue, read_ahead) = (self.queue.clone(), self.read_ahead.clone());
        let filter = self.filter.take();
        if let Some(partition) = self.current_partition(id, generation) {
            partition.in_flight.reading = false;
            match chunk {
                Ok(chunk) => {
                    partition_io::add_chunk(partition, chunk, &queue, filter.as_ref(), now_ms, &read_ahead)
                }
                Err(error) => back_off(partition, &error),
            }
            partition.update_budget(&read_ahead);
        }
        self.filter = filter;
    }

    /// Advances timers, serves waiting requests, and starts every operation that can run now.
    fn advance(&mut self) {
        let (now_ms, max_leased) = (self.update_time(), self.max_leased());
        for partition in self.partitions.values_mut() {
            if let Some(dispatcher) = &mut partition.dispatcher {
                dispatcher.set_max_leased(max_leased);
                dispatcher.truncate_before(partition.replica.log_start().0, now_ms);
                partition.outbox.retries.extend(dispatcher.tick(now_ms));
                partition.dead_letters.extend(dispatcher.take_dead_letters());
            }
        }
        self.process_cancels();
        let is_paused = self.queue.settings.paused.is_some();
        if !is_paused {
            self.serve_waiters(now_ms);
        }
        if self.waiters.iter().any(|waiter| waiter.no_wait) {
            let busy: Vec<_> =
                self.partitions.values().filter(|partition| !is_exhausted(partition)).collect();
            let is_finished = |waiter: &PendingReceive| {
                waiter.no_wait && (is_paused || !busy.iter().any(|partition| waiter.reads(&partition.id)))
            };
            let (finished, waiters) = self.waiters.drain(..).partition(is_finished);
            self.waiters = waiters;
            Vec::from(finished)
                .into_iter()
                .for_each(|waiter: PendingReceive| drop(waiter.reply.send(Vec::new())));
        }
        if !self.delayed_queries.is_empty() && self.partitions.values().all(is_caught_up) {
            for ListDelayedCommand { from, limit, reply } in std::mem::take(&mut self.delayed_queries) {
                drop(reply.send(self.list_delayed(from, limit)));
            }
        }
        let is_idle = self.waiters.is_empty()
            && self.ready_watchers.is_empty()
            && self.delayed_queries.is_empty()
            && self.cancels.is_empty();
        if is_idle && self.last_request.elapsed() >= CACHE_IDLE_TIMEOUT {
            self.partitions
                .values_mut()
                .filter_map(|partition| partition.dispatcher.as_mut())
                .for_each(QueueDispatcher::clear_cache);
        }
        let now = Instant::now();
        let (id, ops, version) = (self.queue.id, &self.ops, self.api.metadata_version());
        for partition in self.partitions.values_mut() {
            partition.update_budget(&self.read_ahead);
            if partition.backoff_until.is_some_and(|until| until > now) {
                continue;
            }
            partition.backoff_until = None;
            // A queue that starts at the latest offset must be initialized immediately, even while it is
            // idle.
            if partition.dispatcher.is_none()
                && !partition.in_flight.initializing
                && !self.writing.contains(&partition.id)
            {
                partition.has_ack_state = partition.has_ack_state || partition.replica.has_ack_state(id);
                if !partition.has_ack_state || !is_idle || !partition.deferred.is_empty() {
                    partition_io::start_init(partition, &self.queue, version, ops);
                }
            }
            if self.queue.settings.dead_letters.is_none() {
                self.discarded += partition_io::discard_dead_letters(partition);
            }
            partition_io::write_dead_letters(partition, &self.queue, &self.api, ops);
            partition_io::flush_outbox(partition, id, self.last_time.0, &mut self.writing, ops);
            if !is_idle && self.queue.settings.paused.is_none() && !partition.replica.is_restoring() {
                partition_io::start_read(partition, ops);
            }
        }
    }

    /// The limit on leased records in each partition. Group settings do not apply to push subscriptions.
    fn max_leased(&self) -> usize {
        let image = self.api.access.deps().metadata.image();
        // A consumer group can have the name of an internal queue.
        let is_internal = self.queue.name.0.starts_with(wire::topic_name::INTERNAL_PREFIX);
        let is_share_group = self.queue.settings.push.is_none() && !is_internal;
        let config = image.group_configs.get(&self.queue.name).filter(|_| is_share_group);
        config.map_or(usize::MAX, |config| config.number(&SHARE_MAX_RECORD_LOCKS) as usize)
    }

    /// Delivers ready records to the waiting workers in FIFO order.
    fn serve_waiters(&mut self, now_ms: i64) {
        let is_ready = |partition: &QueuePartitionLeaderState| {
            !partition.replica.is_restoring()
                && partition.dispatcher.as_ref().is_some_and(QueueDispatcher::is_ready)
        };
        // Share consumers that do not read the ready partitions keep their place in the order.
        let mut skipped = Vec::new();
        while self.partitions.values().any(is_ready)
            && let Some(waiter) = self.waiters.pop_front()
        {
            if waiter.reply.is_closed() {
                continue;
            }
            let deliveries = self.lease_records(&waiter, now_ms);
            if deliveries.is_empty() {
                skipped.push(waiter);
            } else {
                waiter.is_served.store(true, Ordering::Relaxed);
                self.ops.push(Box::pin(deliver(deliveries, waiter.max_bytes, waiter.reply)));
            }
        }
        skipped.into_iter().rev().for_each(|waiter| self.waiters.push_front(waiter));
        while self.waiters.front().is_some_and(|waiter| waiter.reply.is_closed()) {
            self.waiters.pop_front();
        }
        if !self.ready_watchers.is_empty() && self.partitions.values().any(is_ready) {
            // A send fails only if the watcher has disconnected, which is harmless.
            self.ready_watchers.drain(..).for_each(|watcher| _ = watcher.send(()));
        }
    }

    fn lease_records(&mut self, waiter: &PendingReceive, now_ms: i64) -> Vec<PendingLeasedDelivery> {
        let PendingReceive { mut max_records, max_bytes, in_order, .. } = *waiter;
        let lease_ms = waiter.lease_ms.unwrap_or(self.queue.settings.lease_ms);
        let level = self.api.access.deps().metadata.image().feature_level;
        let count = self.partitions.len().max(1);
        self.rotation = (self.rotation + 1) % count;
        let (mut deliveries, mut records, mut total_bytes) = (Vec::new(), 0, 0);
        let rotation = self.rotation;
        let order: Vec<TopicIdPartition> = self
            .partitions
            .keys()
            .skip(rotation)
            .chain(self.partitions.keys().take(rotation))
            .copied()
            .filter(|id| waiter.reads(id))
            .collect();
        for id in order {
            if records >= max_records || total_bytes >= max_bytes {
                break;
            }
            let Some(partition) =
                self.partitions.get_mut(&id).filter(|partition| !partition.replica.is_restoring())
            else {
                continue;
            };
            let Some(dispatcher) = partition.dispatcher.as_mut().filter(|dispatcher| dispatcher.is_ready())
            else {
                continue;
            };
            let mut limit = max_records - records;
            if waiter.share_partitions.is_some() {
                limit = dispatcher.ready_before_last_attempt(limit, now_ms);
                limit = dispatcher.ready_within_bytes(limit, max_bytes - total_bytes, now_ms);
            }
            let is_alone = limit == 0;
            if is_alone && records > 0 {
                continue;
            }
            let remaining = LeaseRequestOptions {
                max_records: limit.max(1),
                max_bytes: max_bytes - total_bytes,
                lease_ms,
                in_order,
            };
            let leased = dispatcher.lease_records(remaining, now_ms);
            partition.replica.last_lease.fetch_max(dispatcher.last_lease(), Ordering::Relaxed);
            partition.dead_letters.extend(dispatcher.take_dead_letters());
            if leased.is_empty() {
                continue;
            }
            if is_alone {
                max_records = 1;
            }
            records += leased.len();
            total_bytes += leased.iter().map(|record| record.bytes).sum::<usize>();
            deliveries.push(PendingLeasedDelivery::new(partition, self.queue.id, level, leased));
        }
        deliveries
    }

    /// When the task must wake up if no command or event arrives.
    fn next_wakeup(&self) -> Option<Instant> {
        let (ClusterTimeSample { now_ms, .. }, now) = self.last_time;
        let dispatchers = self.partitions.values().filter_map(|partition| partition.dispatcher.as_ref());
        let event = dispatchers.filter_map(QueueDispatcher::next_event_ms).min();
        let event =
            event.map(|at_ms| now + Duration::from_millis(u64::try_from(at_ms - now_ms).unwrap_or(0).max(1)));
        let backoff = self
            .partitions
            .values()
            .filter_map(|partition| next_retry(partition.backoff_until, partition.dlq_backoff_until))
            .min();
        let has_cache = self.partitions.values().any(|partition| partition.charged_bytes > 0);
        let cache_expiry =
            has_cache.then(|| (self.last_request + CACHE_IDLE_TIMEOUT).max(now + CACHE_IDLE_TIMEOUT / 5));
        let is_restoring = self.partitions.values().any(|partition| partition.replica.is_restoring());
        let restore_poll = is_restoring.then(|| now + RESTORE_POLL_INTERVAL);
        [event, backoff, cache_expiry, restore_poll].into_iter().flatten().min()
    }
}

/// True if failed pushes may succeed now, because the endpoint URL changed or the subscription was resumed.
fn should_retry_now(previous: &QueueDefinition, updated: &QueueDefinition) -> bool {
    let url = |queue: &QueueDefinition| queue.settings.push.as_ref().map(|push| push.url.clone());
    updated.settings.push.is_some()
        && (url(previous) != url(updated)
            || previous.settings.paused.is_some() && updated.settings.paused.is_none())
}

/// Advances the linear congruential generator used for jitter.
fn next_jitter(last: u64) -> u64 {
    last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407)
}

/// True if the partition has no ready records and nothing left to read.
fn is_exhausted(partition: &QueuePartitionLeaderState) -> bool {
    partition.replica.is_restoring()
        || is_caught_up(partition)
            && partition.dispatcher.as_ref().is_none_or(|dispatcher| !dispatcher.is_ready())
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

fn schedule_backlog_error() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the delayed record has not been loaded by the scheduler yet")
        .reason("too many overdue delayed records are waiting for their topics to accept them")
        .retry_after_ms(1_000)
}

/// Acknowledges records without a lease, even if a worker holds them.
fn force_ack(partition: &mut QueuePartitionLeaderState, offsets: Vec<u64>, response: PendingItemResult) {
    for offset in offsets {
        partition.dispatcher.iter_mut().for_each(|dispatcher| dispatcher.cancel(offset));
        partition.outbox.acked.add(offset, offset + 1);
    }
    partition.outbox.responses.push(response);
}

/// Applies a settlement, and completes its response immediately or once the change is written.
fn settle_in_partition(
    partition: &mut QueuePartitionLeaderState,
    queue: &QueueDefinition,
    (lease, outcome, response): (LeaseToken, RequestedSettlement, PendingItemResult),
    now: (i64, u64),
) {
    match apply_settlement(partition, queue, &lease, outcome, now) {
        SettlementWriteStatus::Finished(result) => response.complete(result),
        SettlementWriteStatus::Buffered if mutant::is_active(Mutant::AckNotAwaited) => {
            response.complete(Ok(()))
        }
        SettlementWriteStatus::Buffered => partition.outbox.responses.push(response),
    }
}

async fn sleep_until(wakeup: Option<Instant>) {
    match wakeup {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

fn delivery_policy(queue: &QueueDefinition) -> DeliveryPolicy {
    let settings = &queue.settings;
    DeliveryPolicy {
        keyed: settings.mode == engine::queue::QueueMode::KeyedQueue,
        max_attempts: settings.max_attempts,
    }
}

fn back_off(partition: &mut QueuePartitionLeaderState, error: &ApiError) {
    tracing::debug!(partition = %partition.replica.name(), %error, "queue operation on partition failed, backing off");
    partition.backoff_until = Some(Instant::now() + PARTITION_BACKOFF);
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
        let pending = expired + PARTITION_BACKOFF;
        assert_eq!(next_retry(Some(pending), Some(expired)), Some(pending));
        assert_eq!(next_retry(None, Some(expired)), Some(expired));
    }
}
