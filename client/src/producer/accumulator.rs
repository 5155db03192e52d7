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

use super::delivery::{BatchReceipt, Delivery, Outcome, Place};
use super::losses::Losses;
use super::queues::{Claim, OpenBatch, PartitionQueue, SealedBatch, Shape, TopicQueues, Waiting};
use super::record::ProducerRecord;
use super::tickets::Tickets;
use crate::config::ProducerConfig;
use crate::error::{DeliveryError, SendError};
use crate::metadata::TopicView;
use crate::metrics::{Meter, ProducerMetrics};
use crate::sync::{Mutex, RwLock};
use crate::time::ms;

/// Maximum encoded size of a record excluding its key, value and headers: lengths, deltas and counts.
const RECORD_OVERHEAD: usize = 36;
const HEADER_OVERHEAD: usize = 10;

/// The reason a record could not be appended to its queue. Its reserved buffer space has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotTaken {
    Closed,
    /// The topic was deleted or recreated, so the caller must look up the queue again.
    Retired,
}

/// Buffers a producer's records in per-partition queues of batches.
#[derive(Debug)]
pub(crate) struct Accumulator {
    pub(super) config: ProducerConfig,
    pub(super) topics: RwLock<BTreeMap<Arc<str>, TopicQueues>>,
    pub(super) lanes: AtomicUsize,
    /// Notified when the queues of a topic are replaced.
    pub(super) reshaped: Notify,
    pub(super) losses: Losses,
    pub(crate) meter: Meter<ProducerMetrics>,
    bytes: Semaphore,
    records: Option<Semaphore>,
    /// Number of `send` calls waiting for buffer space. While it is nonzero, batches do not linger.
    blocked: AtomicUsize,
    closed: AtomicBool,
    /// True if a record failed with `halt_on_failure` enabled, so no later record may be sent.
    halted: AtomicBool,
    /// Set when batches in any queue may have to be sent before their linger time has elapsed.
    urgent: AtomicBool,
    dirty: Mutex<Vec<Arc<PartitionQueue>>>,
    wake: Notify,
    pub(super) tickets: Tickets,
    /// Batches with a flush ticket below this value are sent without lingering.
    flush_below: AtomicU64,
}

impl Accumulator {
    pub(crate) fn new(config: ProducerConfig) -> Self {
        Self {
            topics: RwLock::default(),
            lanes: AtomicUsize::new(0),
            reshaped: Notify::new(),
            losses: Losses::default(),
            meter: Meter::default(),
            bytes: Semaphore::new(config.buffer_bytes as usize),
            records: (config.buffer_records > 0).then(|| Semaphore::new(config.buffer_records as usize)),
            blocked: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
            halted: AtomicBool::new(false),
            urgent: AtomicBool::new(false),
            dirty: Mutex::default(),
            wake: Notify::new(),
            tickets: Tickets::default(),
            flush_below: AtomicU64::new(0),
            config,
        }
    }

    /// Returns the queue of the partition that `choose` selects, if it exists. `choose` is called only if the
    /// topic is known.
    pub(super) fn queue(
        &self,
        topic: &str,
        choose: impl FnOnce(&Shape) -> Option<u32>,
    ) -> Option<Arc<PartitionQueue>> {
        let topics = self.topics.read();
        let known = topics.get(topic).filter(|topic| !topic.queues.is_empty())?;
        known.queues.get(choose(&known.shape)? as usize).cloned()
    }

    /// Creates queues for any partitions of a topic that have none. Returns false if the existing queues
    /// belong to a different topic with the same name. The sender replaces those once none of their batches
    /// is in flight.
    pub(crate) fn learn(&self, name: &Arc<str>, topic: &TopicView) -> bool {
        let leaderless: Vec<u32> = (0..)
            .zip(&topic.partitions)
            .filter_map(|(partition, leadership)| leadership.broker.is_none().then_some(partition))
            .collect();
        // Update the partitioner before creating the queues, so that even the first record goes to a
        // partition with a leader.
        self.config.partitioner.leaderless(name, &leaderless);
        {
            let topics = self.topics.read();
            if let Some(known) = topics.get(name) {
                if known.id != topic.id {
                    return false;
                }
                known.adjust(topic);
                if known.queues.len() >= topic.partitions.len() {
                    return true;
                }
            }
        }
        let mut topics = self.topics.write();
        let known = topics.entry(Arc::clone(name)).or_insert_with(|| TopicQueues::new(topic));
        if known.id != topic.id {
            return false;
        }
        known.adjust(topic);
        known.grow(name, topic, &self.lanes);
        true
    }

    /// Returns the partition count and maximum batch size of a topic, if it has queues.
    pub(crate) fn known(&self, topic: &str) -> Option<(u32, usize)> {
        let topics = self.topics.read();
        topics.get(topic).map(|topic| (topic.shape.partitions(), topic.shape.batch_bytes_max()))
    }

    /// Returns the size of the records that have no outcome yet, in bytes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        (self.config.buffer_bytes as usize).saturating_sub(self.bytes.available_permits())
    }

    /// Returns the producer's metrics.
    pub(crate) fn metrics(&self) -> ProducerMetrics {
        let buffered_bytes = self.buffered_bytes() as u64;
        ProducerMetrics { buffered_bytes, buffer_bytes: self.config.buffer_bytes.into(), ..self.meter.read() }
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
    pub(crate) fn trouble(&self) -> Option<ApiError> {
        let topics = self.topics.read();
        topics.values().flat_map(|topic| &topic.queues).find_map(|queue| queue.trouble())
    }

    /// Returns the names of the topics that have queues.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.topics.read().keys().cloned().collect()
    }

    /// Reserves buffer space for a record without waiting. Returns false if there is not enough.
    pub(crate) fn try_reserve(&self, charge: usize) -> bool {
        let Some(permits) = self.permits(charge) else { return false };
        let record = match &self.records {
            None => None,
            Some(records) => match records.try_acquire() {
                Ok(record) => Some(record),
                Err(_) => return false,
            },
        };
        let Ok(bytes) = self.bytes.try_acquire_many(permits) else { return false };
        bytes.forget();
        if let Some(record) = record {
            record.forget();
        }
        true
    }

    /// Returns the number of semaphore permits that a record needs, or `None` if the record can never fit.
    fn permits(&self, charge: usize) -> Option<u32> {
        u32::try_from(charge).ok().filter(|_| charge <= self.record_bytes_max())
    }

    fn record_bytes_max(&self) -> usize {
        self.config.max_request_bytes.min(self.config.buffer_bytes) as usize
    }

    /// Reserves `reserved_bytes` of buffer space for a record, waiting until `deadline` at most.
    ///
    /// # Cancel safety
    /// Cancel safe: nothing remains reserved.
    pub(crate) async fn reserve(&self, charge: usize, deadline: Instant) -> Result<(), SendError> {
        let Some(permits) = self.permits(charge) else {
            return Err(SendError::RecordTooLarge { bytes: charge, limit: self.record_bytes_max() });
        };
        let record = match &self.records {
            None => None,
            Some(records) => Some(self.take(records, 1, deadline).await?),
        };
        self.take(&self.bytes, permits, deadline).await?.forget();
        if let Some(record) = record {
            record.forget();
        }
        Ok(())
    }

    async fn take<'s>(
        &self,
        room: &'s Semaphore,
        permits: u32,
        deadline: Instant,
    ) -> Result<tokio::sync::SemaphorePermit<'s>, SendError> {
        if let Ok(permit) = room.try_acquire_many(permits) {
            return Ok(permit);
        }
        if room.is_closed() {
            return Err(SendError::Closed);
        }
        let _blocked = Blocked::new(self);
        match tokio::time::timeout_at(deadline, room.acquire_many(permits)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_closed)) => Err(SendError::Closed),
            Err(_elapsed) => Err(SendError::BufferFull { waited_ms: u64::from(self.config.max_block_ms) }),
        }
    }

    /// Releases the space that [`reserve`](Self::reserve) acquired for a record that was not appended.
    pub(crate) fn unreserve(&self, charge: usize) {
        self.give_back(charge, 1);
    }

    /// Appends a record to a partition queue. Buffer space must already be reserved for it.
    pub(crate) fn append(
        &self,
        queue: &Arc<PartitionQueue>,
        record: &ProducerRecord,
        timestamp_ms: i64,
        charge: usize,
    ) -> Result<Delivery, NotTaken> {
        let mut waiting = queue.waiting.lock();
        // Check this under the queue lock, so that `close` and the task that drains the queue cannot miss the
        // record.
        let is_closed = self.closed.load(Ordering::Acquire);
        if is_closed || waiting.retired {
            drop(waiting);
            self.unreserve(charge);
            return Err(if is_closed { NotTaken::Closed } else { NotTaken::Retired });
        }
        let (place, is_news) =
            self.add(queue, &mut waiting, (record, timestamp_ms, charge), |room| self.open(room));
        if is_news && !waiting.announced {
            waiting.announced = true;
            drop(waiting);
            self.announce(queue);
        }
        Ok(Delivery::new(place, timestamp_ms))
    }

    /// Marks a queue as dirty and wakes the sender.
    pub(super) fn announce(&self, queue: &Arc<PartitionQueue>) {
        self.dirty.lock().push(Arc::clone(queue));
        self.wake.notify_one();
    }

    /// Appends a record to the open batch, starting a new batch if it is full. The returned flag is true if
    /// the sender must be notified, because a batch was either opened (starting its linger timer) or sealed
    /// (making it ready to send).
    pub(super) fn add(
        &self,
        queue: &PartitionQueue,
        waiting: &mut Waiting,
        (record, timestamp_ms, charge): (&ProducerRecord, i64, usize),
        open: impl FnOnce(usize) -> OpenBatch,
    ) -> (Place, bool) {
        let full = queue.shape.batch_bytes_max().min(self.config.batch_size as usize);
        let mut completed = false;
        if waiting.open.as_ref().is_some_and(|open| open.builder.estimated_bytes() + charge > full) {
            self.seal(queue, waiting);
            completed = true;
        }
        let room = waiting.usual_bytes;
        let batch = waiting.open.get_or_insert_with(|| open(room));
        push(&mut batch.builder, record, timestamp_ms);
        let index = batch.claim.add(charge, record.partition.is_some());
        let place = Place { outcome: batch.outcome.clone(), index };
        if batch.builder.estimated_bytes() >= full {
            self.seal(queue, waiting);
            completed = true;
        }
        (place, index == 0 || completed)
    }

    /// Returns the queues that have changed since the last call.
    pub(crate) fn take_dirty(&self) -> Vec<Arc<PartitionQueue>> {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        dirty.retain(|queue| {
            let mut waiting = queue.waiting.lock();
            waiting.announced = false;
            !waiting.retired
        });
        dirty
    }

    /// Returns whether batches were told to stop lingering since the last call, and clears that flag.
    pub(crate) fn take_urgent(&self) -> bool {
        self.urgent.swap(false, Ordering::AcqRel)
    }

    fn hurry(&self) {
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
        let mut waiting = queue.waiting.lock();
        if waiting.sealed.is_empty() && self.ripe_at(&waiting).is_some_and(|at| at <= now) {
            self.seal(queue, &mut waiting);
        }
        waiting.sealed.pop_front()
    }

    /// Returns when [`pop`](Self::pop) will return a batch if no more records are appended.
    pub(crate) fn ready_at(&self, queue: &PartitionQueue, now: Instant) -> Option<Instant> {
        let waiting = queue.waiting.lock();
        if waiting.sealed.is_empty() { self.ripe_at(&waiting) } else { Some(now) }
    }

    /// Returns the earliest delivery deadline in a queue.
    pub(crate) fn deadline(&self, queue: &PartitionQueue) -> Option<Instant> {
        let waiting = queue.waiting.lock();
        waiting
            .sealed
            .front()
            .map(|batch| batch.deadline)
            .or_else(|| waiting.open.as_ref().map(|open| open.deadline))
    }

    /// Fails the batches that passed their delivery deadline before being sent at all.
    pub(crate) fn expire(&self, queue: &PartitionQueue, now: Instant) {
        loop {
            let mut waiting = queue.waiting.lock();
            if waiting.sealed.is_empty() && waiting.open.as_ref().is_some_and(|open| open.deadline <= now) {
                self.seal(queue, &mut waiting);
            }
            if waiting.sealed.front().is_none_or(|batch| batch.deadline > now) {
                return;
            }
            let late = waiting.sealed.pop_front();
            drop(waiting);
            if let Some(batch) = late {
                let why = expired(self.config.delivery_timeout_ms, queue, None);
                self.resolve(batch.claim, Err(DeliveryError::Failed(why)));
            }
        }
    }

    /// Reports a batch's outcome and releases its buffer space.
    pub(crate) fn resolve(&self, claim: Claim, outcome: Result<BatchReceipt, DeliveryError>) {
        if outcome.is_err() && self.config.halt_on_failure && !self.halted.swap(true, Ordering::AcqRel) {
            self.close();
            self.hurry();
        }
        let took = claim.since.elapsed();
        self.meter.count(|now| now.settled(claim.count, outcome.is_ok(), took));
        let outcome = match outcome {
            Ok(receipt) => Outcome::Written(receipt),
            Err(error) => {
                let loss = self.losses.add(claim.count, &error);
                Outcome::Failed(error, loss)
            }
        };
        // The receiver may be gone, because callers can drop their `Delivery`.
        let _ignored = claim.done.send(outcome);
        self.give_back(claim.charge, claim.count as usize);
        self.tickets.give_back(claim.ticket);
    }

    /// Makes all existing batches ready without lingering. Returns a ticket above all of theirs, which the
    /// flush waits on.
    pub(crate) fn start_flush(&self) -> u64 {
        let below = self.tickets.next();
        self.flush_below.fetch_max(below, Ordering::AcqRel);
        self.hurry();
        below
    }

    /// Rejects all further records.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.bytes.close();
        if let Some(records) = &self.records {
            records.close();
        }
    }

    /// Fails all batches that were never sent. Must only be called after [`close`](Self::close).
    pub(crate) fn drain_all(&self, why: &ApiError) {
        let topics = self.topics.read();
        for queue in topics.values().flat_map(|topic| &topic.queues) {
            let mut waiting = queue.waiting.lock();
            self.seal(queue, &mut waiting);
            let sealed = std::mem::take(&mut waiting.sealed);
            drop(waiting);
            for batch in sealed {
                self.resolve(batch.claim, Err(DeliveryError::Failed(why.clone())));
            }
        }
    }

    /// Opens a new batch with its own flush ticket.
    fn open(&self, room: usize) -> OpenBatch {
        let timeout = ms(self.config.delivery_timeout_ms);
        self.open_as(self.tickets.take(), Instant::now() + timeout, room)
    }

    pub(super) fn open_as(&self, ticket: u64, deadline: Instant, room: usize) -> OpenBatch {
        let (claim, outcome) = Claim::new(ticket, Instant::now());
        OpenBatch {
            builder: RecordBatchBuilder::new(self.config.compression).room_for(room),
            opened: claim.since,
            deadline,
            claim,
            outcome,
        }
    }

    /// Creates the handle for a single record that is sent outside of any batch. Buffer space must already be
    /// reserved for it.
    pub(super) fn claim_one(&self, charge: usize) -> (Claim, Place) {
        let (mut claim, outcome) = Claim::new(self.tickets.take(), Instant::now());
        let index = claim.add(charge, false);
        (claim, Place { outcome, index })
    }

    /// Encodes the open batch and moves it to the sealed batches. The partitioner is notified, so that
    /// records without a key move on to another partition.
    pub(super) fn seal(&self, queue: &PartitionQueue, waiting: &mut Waiting) {
        let Some(open) = waiting.open.take() else { return };
        let OpenBatch { builder, deadline, claim, .. } = open;
        // Add about 3% for longer varints, because a buffer that is a few bytes too small has to be
        // reallocated and copied.
        waiting.usual_bytes = builder.estimated_bytes() / 32 * 33;
        self.config.partitioner.batch_done(&queue.topic, queue.partition, queue.shape.partitions());
        match self.encode(builder) {
            Ok(bytes) => waiting.sealed.push_back(SealedBatch { bytes, deadline, claim }),
            Err(error) => self.resolve(claim, Err(DeliveryError::Failed(error.into()))),
        }
    }

    pub(super) fn encode(&self, builder: RecordBatchBuilder) -> Result<Bytes, RecordError> {
        // For an idempotent producer, the producer ID, sequence number and checksum are written when the
        // batch is sent.
        if self.config.is_idempotent() { builder.build_unsealed() } else { builder.build() }
    }

    fn ripe_at(&self, waiting: &Waiting) -> Option<Instant> {
        let open = waiting.open.as_ref()?;
        let hurry = open.claim.ticket < self.flush_below.load(Ordering::Acquire)
            || self.blocked.load(Ordering::Relaxed) > 0
            || self.closed.load(Ordering::Acquire);
        Some(if hurry { open.opened } else { open.opened + ms(self.config.linger_ms) })
    }

    fn give_back(&self, charge: usize, records: usize) {
        self.bytes.add_permits(charge);
        if let Some(limit) = &self.records {
            limit.add_permits(records);
        }
    }
}

/// Counts a `send` call as waiting for buffer space until this guard is dropped.
struct Blocked<'a>(&'a Accumulator);

impl<'a> Blocked<'a> {
    fn new(accumulator: &'a Accumulator) -> Self {
        accumulator.blocked.fetch_add(1, Ordering::Relaxed);
        accumulator.hurry();
        Self(accumulator)
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.blocked.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the buffer space to reserve for a record: an upper bound on its encoded size.
pub(crate) fn charge_of(record: &ProducerRecord) -> usize {
    let headers: usize =
        record.headers.iter().map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD).sum();
    RECORD_OVERHEAD
        + record.key.as_ref().map_or(0, Bytes::len)
        + record.value.as_ref().map_or(0, Bytes::len)
        + headers
}

pub(super) fn push(builder: &mut RecordBatchBuilder, record: &ProducerRecord, timestamp_ms: i64) {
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
pub(crate) fn expired(timeout_ms: u32, queue: &PartitionQueue, last: Option<&ApiError>) -> ApiError {
    let (topic, partition) = (&queue.topic, queue.partition);
    let error = ApiError::new(
        ErrorCode::DeliveryExpired,
        format!("the record could not be delivered to {topic}/{partition} within {timeout_ms} ms"),
    );
    match last.cloned().or_else(|| queue.trouble()) {
        // Reuse the hint of the underlying error, because fixing that cause also fixes the timeout.
        Some(last) => error.reason(format!("{last:#}")).hint(last.next_step()),
        None => error,
    }
}
