//! The record accumulator, which buffers unsent records up to a byte limit. Each partition has one open batch
//! and any number of sealed batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{RecordBatchBuilder, RecordError};

use super::delivery_future::{BatchOutcome, BatchReceipt, Delivery, RecordOutcomeRef};
use super::flush_tracker::FlushTracker;
use super::partition_queue::{
    OpenBatch, PartitionBatchQueueState, PartitionCountAndBatchLimit, PartitionQueue, SealedBatch,
    TopicBatchQueues, UnresolvedBatchResources,
};
use super::record::ProducerRecord;
use super::unreported_failures::UnreportedFailureTracker;
use crate::config::ProducerConfig;
use crate::error::{DeliveryError, SendError};
use crate::metadata::CachedTopicMetadata;
use crate::metrics::{ProducerMetrics, SharedMetrics};
use crate::non_poisoning_locks::{Mutex, RwLock};
use crate::time::ms;

/// Maximum encoded size of a record excluding its key, value and headers: lengths, deltas and counts.
const RECORD_OVERHEAD: usize = 36;
const HEADER_OVERHEAD: usize = 10;

/// The reason a record could not be appended to its queue. Its reserved buffer space has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendError {
    Closed,
    /// The topic was deleted or recreated, so the caller must look up the queue again.
    Retired,
}

/// Buffers a producer's records in per-partition queues of batches.
#[derive(Debug)]
pub(crate) struct Accumulator {
    pub(super) config: ProducerConfig,
    pub(super) topics: RwLock<BTreeMap<Arc<str>, TopicBatchQueues>>,
    pub(super) next_pipeline_id: AtomicUsize,
    /// Notified when the queues of a topic are replaced.
    pub(super) queues_replaced: Notify,
    pub(super) failures: UnreportedFailureTracker,
    pub(crate) meter: SharedMetrics<ProducerMetrics>,
    byte_permits: Semaphore,
    record_permits: Option<Semaphore>,
    /// Number of `send` calls waiting for buffer space. While it is nonzero, batches do not linger.
    blocked_sends: AtomicUsize,
    closed: AtomicBool,
    /// True if a record failed with `halt_on_failure` enabled, so no later record may be sent.
    halted: AtomicBool,
    /// Set when batches in any queue may have to be sent before their linger time has elapsed.
    urgent: AtomicBool,
    dirty: Mutex<Vec<Arc<PartitionQueue>>>,
    wake: Notify,
    pub(super) flush_tracker: FlushTracker,
    /// Batches with a flush ticket below this value are sent without lingering.
    flush_below: AtomicU64,
}

impl Accumulator {
    pub(crate) fn new(config: ProducerConfig) -> Self {
        Self {
            topics: RwLock::default(),
            next_pipeline_id: AtomicUsize::new(0),
            queues_replaced: Notify::new(),
            failures: UnreportedFailureTracker::default(),
            meter: SharedMetrics::default(),
            byte_permits: Semaphore::new(config.buffer_bytes as usize),
            record_permits: (config.buffer_records > 0)
                .then(|| Semaphore::new(config.buffer_records as usize)),
            blocked_sends: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
            halted: AtomicBool::new(false),
            urgent: AtomicBool::new(false),
            dirty: Mutex::default(),
            wake: Notify::new(),
            flush_tracker: FlushTracker::default(),
            flush_below: AtomicU64::new(0),
            config,
        }
    }

    /// Returns the queue of the partition that `choose` selects, if it exists. `choose` is called only if the
    /// topic is known.
    pub(super) fn select_queue(
        &self,
        topic: &str,
        choose: impl FnOnce(&PartitionCountAndBatchLimit) -> Option<u32>,
    ) -> Option<Arc<PartitionQueue>> {
        let topics = self.topics.read();
        let topic_queues = topics.get(topic).filter(|topic| !topic.queues.is_empty())?;
        topic_queues.queues.get(choose(&topic_queues.limits)? as usize).cloned()
    }

    /// Creates queues for any partitions of a topic that have none. Returns false if the existing queues
    /// belong to a different topic with the same name. The sender replaces those once none of their batches
    /// is in flight.
    pub(crate) fn ensure_queues(&self, name: &Arc<str>, topic: &CachedTopicMetadata) -> bool {
        let leaderless: Vec<u32> = (0..)
            .zip(&topic.partitions)
            .filter_map(|(partition, leadership)| leadership.broker.is_none().then_some(partition))
            .collect();
        // Update the partitioner before creating the queues, so that even the first record goes to a
        // partition with a leader.
        self.config.partitioner.leaderless(name, &leaderless);
        {
            let topics = self.topics.read();
            if let Some(topic_queues) = topics.get(name) {
                if topic_queues.id != topic.id {
                    return false;
                }
                topic_queues.update_limits(topic);
                if topic_queues.queues.len() >= topic.partitions.len() {
                    return true;
                }
            }
        }
        let mut topics = self.topics.write();
        let topic_queues = topics.entry(Arc::clone(name)).or_insert_with(|| TopicBatchQueues::new(topic));
        if topic_queues.id != topic.id {
            return false;
        }
        topic_queues.update_limits(topic);
        topic_queues.add_missing_queues(name, topic, &self.next_pipeline_id);
        true
    }

    /// Returns the partition count and maximum batch size of a topic, if it has queues.
    pub(crate) fn topic_limits(&self, topic: &str) -> Option<(u32, usize)> {
        let topics = self.topics.read();
        topics.get(topic).map(|topic| (topic.limits.partitions(), topic.limits.batch_bytes_max()))
    }

    /// Returns the size of the records that have no outcome yet, in bytes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        (self.config.buffer_bytes as usize).saturating_sub(self.byte_permits.available_permits())
    }

    /// Returns the producer's metrics.
    pub(crate) fn metrics(&self) -> ProducerMetrics {
        let buffered_bytes = self.buffered_bytes() as u64;
        ProducerMetrics {
            buffered_bytes,
            buffer_bytes: self.config.buffer_bytes.into(),
            ..self.meter.snapshot()
        }
    }

    /// Returns true after [`close`](Self::close) has been called.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns true once a failed record has halted the producer. The flag is set before that failure is
    /// reported.
    pub(crate) fn is_halted(&self) -> bool {
        self.halted.load(Ordering::Acquire)
    }

    /// Returns the retriable error that is delaying any one of the partitions, if there is one.
    pub(crate) fn last_error(&self) -> Option<ApiError> {
        let topics = self.topics.read();
        topics.values().flat_map(|topic| &topic.queues).find_map(|queue| queue.last_error())
    }

    /// Returns the names of the topics that have queues.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.topics.read().keys().cloned().collect()
    }

    /// Reserves buffer space for a record without waiting. Returns false if there is not enough.
    pub(crate) fn try_reserve(&self, reserved_bytes: usize) -> bool {
        let Some(permits) = self.permits(reserved_bytes) else { return false };
        let record_permit = match &self.record_permits {
            None => None,
            Some(records) => match records.try_acquire() {
                Ok(record_permit) => Some(record_permit),
                Err(_) => return false,
            },
        };
        let Ok(bytes) = self.byte_permits.try_acquire_many(permits) else { return false };
        bytes.forget();
        if let Some(record_permit) = record_permit {
            record_permit.forget();
        }
        true
    }

    /// Returns the number of semaphore permits that a record needs, or `None` if the record can never fit.
    fn permits(&self, reserved_bytes: usize) -> Option<u32> {
        u32::try_from(reserved_bytes).ok().filter(|_| reserved_bytes <= self.record_bytes_max())
    }

    fn record_bytes_max(&self) -> usize {
        self.config.max_request_bytes.min(self.config.buffer_bytes) as usize
    }

    /// Reserves `reserved_bytes` of buffer space for a record, waiting until `deadline` at most.
    ///
    /// # Cancel safety
    /// Cancel safe: nothing remains reserved.
    pub(crate) async fn reserve(&self, reserved_bytes: usize, deadline: Instant) -> Result<(), SendError> {
        let Some(permits) = self.permits(reserved_bytes) else {
            return Err(SendError::RecordTooLarge { bytes: reserved_bytes, limit: self.record_bytes_max() });
        };
        let record_permit = match &self.record_permits {
            None => None,
            Some(records) => Some(self.acquire(records, 1, deadline).await?),
        };
        self.acquire(&self.byte_permits, permits, deadline).await?.forget();
        if let Some(record_permit) = record_permit {
            record_permit.forget();
        }
        Ok(())
    }

    async fn acquire<'s>(
        &self,
        semaphore: &'s Semaphore,
        permits: u32,
        deadline: Instant,
    ) -> Result<tokio::sync::SemaphorePermit<'s>, SendError> {
        if let Ok(permit) = semaphore.try_acquire_many(permits) {
            return Ok(permit);
        }
        if semaphore.is_closed() {
            return Err(SendError::Closed);
        }
        let _blocked = BufferWaiterCountGuard::new(self);
        match tokio::time::timeout_at(deadline, semaphore.acquire_many(permits)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_closed)) => Err(SendError::Closed),
            Err(_elapsed) => Err(SendError::BufferFull { waited_ms: u64::from(self.config.max_block_ms) }),
        }
    }

    /// Releases the space that [`reserve`](Self::reserve) acquired for a record that was not appended.
    pub(crate) fn unreserve(&self, reserved_bytes: usize) {
        self.release_permits(reserved_bytes, 1);
    }

    /// Appends a record to a partition queue. Buffer space must already be reserved for it.
    pub(crate) fn append(
        &self,
        queue: &Arc<PartitionQueue>,
        record: &ProducerRecord,
        timestamp_ms: i64,
        reserved_bytes: usize,
    ) -> Result<Delivery, AppendError> {
        let mut state = queue.state.lock();
        // Check this under the queue lock, so that `close` and the task that drains the queue cannot miss the
        // record.
        let is_closed = self.closed.load(Ordering::Acquire);
        if is_closed || state.retired {
            drop(state);
            self.unreserve(reserved_bytes);
            return Err(if is_closed { AppendError::Closed } else { AppendError::Retired });
        }
        let (location, should_notify) =
            self.append_to_batch(queue, &mut state, record, timestamp_ms, reserved_bytes, |capacity| {
                self.open_batch(capacity)
            });
        if should_notify && !state.is_dirty {
            state.is_dirty = true;
            drop(state);
            self.notify_sender(queue);
        }
        Ok(Delivery::new(location, timestamp_ms))
    }

    /// Marks a queue as dirty and wakes the sender.
    pub(super) fn notify_sender(&self, queue: &Arc<PartitionQueue>) {
        self.dirty.lock().push(Arc::clone(queue));
        self.wake.notify_one();
    }

    /// Appends a record to the open batch, starting a new batch if it is full. The returned flag is true if
    /// the sender must be notified, because a batch was either opened (starting its linger timer) or sealed
    /// (making it ready to send).
    pub(super) fn append_to_batch(
        &self,
        queue: &PartitionQueue,
        state: &mut PartitionBatchQueueState,
        record: &ProducerRecord,
        timestamp_ms: i64,
        reserved_bytes: usize,
        new_batch: impl FnOnce(usize) -> OpenBatch,
    ) -> (RecordOutcomeRef, bool) {
        let batch_limit = queue.limits.batch_bytes_max().min(self.config.batch_size as usize);
        let mut completed = false;
        if state
            .open
            .as_ref()
            .is_some_and(|open| open.builder.estimated_bytes() + reserved_bytes > batch_limit)
        {
            self.seal(queue, state);
            completed = true;
        }
        let capacity = state.capacity_hint;
        let batch = state.open.get_or_insert_with(|| new_batch(capacity));
        push_record(&mut batch.builder, record, timestamp_ms);
        let index = batch.handle.add(reserved_bytes, record.partition.is_some());
        let location = RecordOutcomeRef { outcome: batch.outcome.clone(), index };
        if batch.builder.estimated_bytes() >= batch_limit {
            self.seal(queue, state);
            completed = true;
        }
        (location, index == 0 || completed)
    }

    /// Returns the queues that have changed since the last call.
    pub(crate) fn take_dirty(&self) -> Vec<Arc<PartitionQueue>> {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        dirty.retain(|queue| {
            let mut state = queue.state.lock();
            state.is_dirty = false;
            !state.retired
        });
        dirty
    }

    /// Returns whether batches were told to stop lingering since the last call, and clears that flag.
    pub(crate) fn take_urgent(&self) -> bool {
        self.urgent.swap(false, Ordering::AcqRel)
    }

    fn signal_urgent(&self) {
        self.urgent.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    /// Waits until a queue changes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Removes and returns the next batch that is ready to send: it is sealed, its linger time has elapsed,
    /// or it must not linger.
    pub(crate) fn pop(&self, queue: &PartitionQueue, now: Instant) -> Option<SealedBatch> {
        let mut state = queue.state.lock();
        if state.sealed.is_empty() && self.linger_deadline(&state).is_some_and(|send_at| send_at <= now) {
            self.seal(queue, &mut state);
        }
        state.sealed.pop_front()
    }

    /// Returns when [`pop`](Self::pop) will return a batch if no more records are appended.
    pub(crate) fn ready_at(&self, queue: &PartitionQueue, now: Instant) -> Option<Instant> {
        let state = queue.state.lock();
        if state.sealed.is_empty() { self.linger_deadline(&state) } else { Some(now) }
    }

    /// Returns the earliest delivery deadline in a queue.
    pub(crate) fn deadline(&self, queue: &PartitionQueue) -> Option<Instant> {
        let state = queue.state.lock();
        state
            .sealed
            .front()
            .map(|batch| batch.deadline)
            .or_else(|| state.open.as_ref().map(|open| open.deadline))
    }

    /// Fails the batches that passed their delivery deadline before being sent at all.
    pub(crate) fn expire(&self, queue: &PartitionQueue, now: Instant) {
        loop {
            let mut state = queue.state.lock();
            if state.sealed.is_empty() && state.open.as_ref().is_some_and(|open| open.deadline <= now) {
                self.seal(queue, &mut state);
            }
            if state.sealed.front().is_none_or(|batch| batch.deadline > now) {
                return;
            }
            let expired_batch = state.sealed.pop_front();
            drop(state);
            if let Some(batch) = expired_batch {
                let reason = delivery_timeout_error(self.config.delivery_timeout_ms, queue, None);
                self.resolve(batch.handle, Err(DeliveryError::Failed(reason)));
            }
        }
    }

    /// Reports a batch's outcome and releases its buffer space.
    pub(crate) fn resolve(
        &self,
        handle: UnresolvedBatchResources,
        outcome: Result<BatchReceipt, DeliveryError>,
    ) {
        if outcome.is_err() && self.config.halt_on_failure && !self.halted.swap(true, Ordering::AcqRel) {
            self.close();
            self.signal_urgent();
        }
        let elapsed = handle.created_at.elapsed();
        self.meter
            .update(|metrics| metrics.record_batch_outcome(handle.record_count, outcome.is_ok(), elapsed));
        let outcome = match outcome {
            Ok(receipt) => BatchOutcome::Written(receipt),
            Err(error) => {
                let failure = self.failures.add(handle.record_count, &error);
                BatchOutcome::Failed(error, failure)
            }
        };
        // The receiver may be gone, because callers can drop their `Delivery`.
        let _ignored = handle.outcome_tx.send(outcome);
        self.release_permits(handle.reserved_bytes, handle.record_count as usize);
        self.flush_tracker.release(handle.ticket);
    }

    /// Makes all existing batches ready without lingering. Returns a ticket above all of theirs, which the
    /// flush waits on.
    pub(crate) fn start_flush(&self) -> u64 {
        let ticket_bound = self.flush_tracker.next_ticket();
        self.flush_below.fetch_max(ticket_bound, Ordering::AcqRel);
        self.signal_urgent();
        ticket_bound
    }

    /// Rejects all further records.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.byte_permits.close();
        if let Some(records) = &self.record_permits {
            records.close();
        }
    }

    /// Fails all batches that were never sent. Must only be called after [`close`](Self::close).
    pub(crate) fn drain_all(&self, reason: &ApiError) {
        let topics = self.topics.read();
        for queue in topics.values().flat_map(|topic| &topic.queues) {
            let mut state = queue.state.lock();
            self.seal(queue, &mut state);
            let sealed = std::mem::take(&mut state.sealed);
            drop(state);
            for batch in sealed {
                self.resolve(batch.handle, Err(DeliveryError::Failed(reason.clone())));
            }
        }
    }

    /// Opens a new batch with its own flush ticket.
    fn open_batch(&self, capacity: usize) -> OpenBatch {
        let timeout = ms(self.config.delivery_timeout_ms);
        self.open_batch_with_ticket(self.flush_tracker.issue(), Instant::now() + timeout, capacity)
    }

    pub(super) fn open_batch_with_ticket(
        &self,
        ticket: u64,
        deadline: Instant,
        capacity: usize,
    ) -> OpenBatch {
        let (handle, outcome) = UnresolvedBatchResources::new(ticket, Instant::now());
        OpenBatch {
            builder: RecordBatchBuilder::new(self.config.compression).with_capacity(capacity),
            opened_at: handle.created_at,
            deadline,
            handle,
            outcome,
        }
    }

    /// Creates the handle for a single record that is sent outside of any batch. Buffer space must already be
    /// reserved for it.
    pub(super) fn single_record_handle(
        &self,
        reserved_bytes: usize,
    ) -> (UnresolvedBatchResources, RecordOutcomeRef) {
        let (mut handle, outcome) = UnresolvedBatchResources::new(self.flush_tracker.issue(), Instant::now());
        let index = handle.add(reserved_bytes, false);
        (handle, RecordOutcomeRef { outcome, index })
    }

    /// Encodes the open batch and moves it to the sealed batches. The partitioner is notified, so that
    /// records without a key move on to another partition.
    pub(super) fn seal(&self, queue: &PartitionQueue, state: &mut PartitionBatchQueueState) {
        let Some(open) = state.open.take() else { return };
        let OpenBatch { builder, deadline, handle, .. } = open;
        // Add about 3% for longer varints, because a buffer that is a few bytes too small has to be
        // reallocated and copied.
        state.capacity_hint = builder.estimated_bytes() / 32 * 33;
        self.config.partitioner.batch_done(&queue.topic, queue.partition, queue.limits.partitions());
        match self.encode(builder) {
            Ok(bytes) => state.sealed.push_back(SealedBatch { bytes, deadline, handle }),
            Err(error) => self.resolve(handle, Err(DeliveryError::Failed(error.into()))),
        }
    }

    pub(super) fn encode(&self, builder: RecordBatchBuilder) -> Result<Bytes, RecordError> {
        // For an idempotent producer, the producer ID, sequence number and checksum are written when the
        // batch is sent.
        if self.config.is_idempotent() { builder.build_unsealed() } else { builder.build() }
    }

    fn linger_deadline(&self, state: &PartitionBatchQueueState) -> Option<Instant> {
        let open = state.open.as_ref()?;
        let skip_linger = open.handle.ticket < self.flush_below.load(Ordering::Acquire)
            || self.blocked_sends.load(Ordering::Relaxed) > 0
            || self.closed.load(Ordering::Acquire);
        Some(if skip_linger { open.opened_at } else { open.opened_at + ms(self.config.linger_ms) })
    }

    fn release_permits(&self, reserved_bytes: usize, records: usize) {
        self.byte_permits.add_permits(reserved_bytes);
        if let Some(limit) = &self.record_permits {
            limit.add_permits(records);
        }
    }
}

/// Counts a `send` call as waiting for buffer space until this guard is dropped.
struct BufferWaiterCountGuard<'a>(&'a Accumulator);

impl<'a> BufferWaiterCountGuard<'a> {
    fn new(accumulator: &'a Accumulator) -> Self {
        accumulator.blocked_sends.fetch_add(1, Ordering::Relaxed);
        accumulator.signal_urgent();
        Self(accumulator)
    }
}

impl Drop for BufferWaiterCountGuard<'_> {
    fn drop(&mut self) {
        self.0.blocked_sends.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the buffer space to reserve for a record: an upper bound on its encoded size.
pub(crate) fn max_encoded_bytes(record: &ProducerRecord) -> usize {
    let headers: usize =
        record.headers.iter().map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD).sum();
    RECORD_OVERHEAD
        + record.key.as_ref().map_or(0, Bytes::len)
        + record.value.as_ref().map_or(0, Bytes::len)
        + headers
}

pub(super) fn push_record(builder: &mut RecordBatchBuilder, record: &ProducerRecord, timestamp_ms: i64) {
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    if record.headers.is_empty() {
        builder.push(timestamp_ms, key, value, &[]);
    } else {
        let headers: Vec<(&str, &[u8])> =
            record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
        builder.push(timestamp_ms, key, value, &headers);
    }
}

/// Returns the error for a record whose delivery timeout expired.
pub(crate) fn delivery_timeout_error(
    timeout_ms: u32,
    queue: &PartitionQueue,
    last_error: Option<&ApiError>,
) -> ApiError {
    let (topic, partition) = (&queue.topic, queue.partition);
    let error = ApiError::new(
        ErrorCode::DeliveryExpired,
        format!("the record could not be delivered to {topic}/{partition} within {timeout_ms} ms"),
    );
    match last_error.cloned().or_else(|| queue.last_error()) {
        // Reuse the hint of the underlying error, because fixing that cause also fixes the timeout.
        Some(last_error) => error.reason(format!("{last_error:#}")).hint(last_error.next_step()),
        None => error,
    }
}
