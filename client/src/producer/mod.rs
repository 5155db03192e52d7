//! The producer: bounded buffering, batching, partitioning, ordering, retries and acknowledgements.
//!
//! ```text
//! send()        application tasks: wait for earlier sends and for buffer space, choose a partition
//!   ▼
//! accumulator   one open batch per partition
//!   ▼
//! sender        one background task
//!   ├─ pipeline   one per partition: ordering and retries
//!   └─ stream     one per broker: produce requests and responses
//! ```

mod accumulator;
mod batch_rebuild;
pub(crate) mod delivery_future;
mod flush_tracker;
mod partition_pipeline;
mod partition_queue;
pub(crate) mod partitioner;
mod produce_request;
mod produce_stream;
mod producer_id;
mod rate_limiter;
mod record;
mod send_wait_queues;
mod sender;
mod timed_record_queue;
mod timed_record_sender;
mod topic_changes;
pub(crate) mod transaction;
mod unreported_failures;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{BATCH_HEADER_LEN, Compression};

use self::accumulator::{Accumulator, AppendError, max_encoded_bytes};
use self::delivery_future::Delivery;
use self::partition_pipeline::SharedPipelineContext;
use self::rate_limiter::RateLimiter;
use self::record::RecordDelayAndTtl;
use self::send_wait_queues::SendWaitQueues;
use self::sender::Sender;
use self::timed_record_queue::DelayAndTtlSendQueue;
use crate::background_task_set::BackgroundTaskSet;
use crate::config::ProducerConfig;
use crate::error::{ClientError, SendError};
use crate::metadata::{CachedTopicMetadata, MISSING_TOPIC_GRACE};
use crate::metrics::ProducerMetrics;
use crate::shared_client_state::ClientCore;
use crate::time::ms;

pub use self::record::ProducerRecord;

/// Sends records to topics. Cheap to clone. If the last handle is dropped without calling
/// [`close`](Self::close), records that have not been acknowledged yet fail.
#[derive(Debug, Clone)]
pub struct Producer {
    inner: Arc<ProducerInner>,
}

#[derive(Debug)]
struct ProducerInner {
    core: Arc<ClientCore>,
    config: ProducerConfig,
    accumulator: Arc<Accumulator>,
    send_order: SendWaitQueues,
    rate_limiter: Option<RateLimiter>,
    /// Pending records that have a delay, a delivery time or a TTL.
    delayed: Arc<DelayAndTtlSendQueue>,
    tasks: BackgroundTaskSet,
}

impl Drop for ProducerInner {
    fn drop(&mut self) {
        // Detach the sender instead of aborting it, because it must report the outcome of every record.
        self.tasks.stop_and_detach();
    }
}

impl Producer {
    pub(crate) fn start(core: Arc<ClientCore>, config: ProducerConfig) -> Result<Self, ClientError> {
        config.validate()?;
        let config = config.clamp_to_limits(&core.config);
        config.partitioner.seed(core.random.next());
        let accumulator = Arc::new(Accumulator::new(config.clone()));
        let cx = SharedPipelineContext {
            config: config.clone(),
            retry: core.config.retry.clone(),
            random: Arc::clone(&core.random),
            accumulator: Arc::clone(&accumulator),
        };
        let tasks = BackgroundTaskSet::new(&core.runtime);
        tasks.spawn(Sender::new(Arc::clone(&core), cx, tasks.token()).run());
        let rate_limiter = (config.rate_limit_per_s > 0).then(|| RateLimiter::new(config.rate_limit_per_s));
        let (send_order, delayed) = (SendWaitQueues::default(), Arc::default());
        Ok(Self {
            inner: Arc::new(ProducerInner {
                core,
                config,
                accumulator,
                send_order,
                rate_limiter,
                delayed,
                tasks,
            }),
        })
    }

    /// Adds a record to the buffer, to be sent in the background. Returns as soon as the record is buffered.
    /// Await the returned [`Delivery`] to get the outcome.
    ///
    /// Records that one task sends to one partition keep their order, unless they have a delay, a delivery
    /// time or a TTL. If a task awaits several calls concurrently, they are ordered by when they were first
    /// polled. A call that was started but is no longer polled blocks the task's later calls for the same
    /// topic, which fail after `max_block_ms` (at least 1 s).
    ///
    /// # Errors
    /// Returns a [`SendError`] if the record was not accepted. It will not be written.
    ///
    /// # Cancel safety
    /// Cancel safe: if the call is cancelled, the record is not accepted.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, SendError> {
        let inner = &self.inner;
        if let Some(timing) = RecordDelayAndTtl::from_headers(&record.headers) {
            // Boxed because this future is large and most records have no delay or TTL.
            return Box::pin(inner.send_delayed(record, timing)).await;
        }
        if let Some(result) = inner.try_send(&record) {
            return result;
        }
        let started_at = Instant::now();
        let waiter = inner.send_order.join(&record.topic);
        let Some(_turn) = waiter.wait_for_turn(inner.max_block_with_lookup()).await else {
            return Err(SendError::BufferFull {
                waited_ms: started_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            });
        };
        inner.send_slow_path(&record, started_at).await
    }

    /// Sends all previously accepted records without lingering, and waits until each one is acknowledged or
    /// has failed. The wait is bounded by the records' delivery deadlines.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if some records were not written, or [`ClientError::Unknown`] if their
    /// outcome is unknown. The message counts the records that failed since the last flush, excluding those
    /// whose [`Delivery`] has already returned the error. Returns [`ClientError::Closed`] if the producer
    /// stops during the flush.
    ///
    /// # Cancel safety
    /// Cancel safe: the records are still sent, and the next flush reports the failures that this one did
    /// not.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let accumulator = &self.inner.accumulator;
        let failures = accumulator.failures.begin_flush();
        let ticket_bound = accumulator.start_flush();
        // The sender resolves every record by its delivery deadline. If that takes longer, the sender has
        // stopped.
        let timeout = ms(self.inner.config.delivery_timeout_ms) + FLUSH_GRACE;
        let resolved =
            tokio::time::timeout(timeout, accumulator.flush_tracker.wait_resolved_below(ticket_bound)).await;
        resolved.map_err(|_elapsed| ClientError::Closed)?;
        if failures.has_failures() {
            // Yield so that deliveries awaited in the same task can report their own failures first.
            tokio::task::yield_now().await;
        }
        failures.finish()
    }

    /// Flushes and stops the producer, including all of its clones. Concurrent or repeated calls wait for the
    /// same shutdown.
    ///
    /// # Errors
    /// Same as [`flush`](Self::flush).
    ///
    /// # Cancel safety
    /// If the call is cancelled, the producer accepts no more records, but keeps sending the accepted ones as
    /// long as a handle exists. Call `close` again to wait for them.
    pub async fn close(&self) -> Result<(), ClientError> {
        self.inner.accumulator.close();
        let flushed = self.flush().await;
        self.inner.tasks.stop();
        flushed
    }

    /// Returns the size, in bytes, of the records that are accepted but not yet acknowledged or failed.
    pub fn buffered_bytes(&self) -> usize {
        self.inner.accumulator.buffered_bytes()
    }

    /// Returns a retriable error that is delaying the buffered records of some partition, such as a broker
    /// that is out of disk space, or `None` if nothing is delaying them. Such records are retried until their
    /// delivery deadline.
    pub fn waits_for(&self) -> Option<ApiError> {
        self.inner.accumulator.last_error()
    }

    /// Returns the metrics of this producer and all of its clones. Cheap enough to call every second.
    pub fn metrics(&self) -> ProducerMetrics {
        self.inner.accumulator.metrics()
    }

    /// Returns the producer's effective configuration.
    pub fn config(&self) -> &ProducerConfig {
        &self.inner.config
    }
}

/// Extra time after the last delivery deadline for the sender to report the remaining outcomes.
const FLUSH_GRACE: Duration = Duration::from_secs(5);

/// Minimum time allowed for the first metadata lookup of a topic, even if `max_block_ms` is shorter.
const MIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl ProducerInner {
    /// The fast path of `send`, taken when the topic is known, buffer space is available and no earlier call
    /// from this task is waiting. Returns `None` if the record has to wait. Runs for every record, so it must
    /// be cheap.
    pub(super) fn try_send(&self, record: &ProducerRecord) -> Option<Result<Delivery, SendError>> {
        let accumulator = &self.accumulator;
        let reserved_bytes = max_encoded_bytes(record);
        if self.send_order.has_waiter(&record.topic) || !accumulator.try_reserve(reserved_bytes) {
            return None;
        }
        // Choose the partition last. Partitioners may be stateful, so a record that has to wait must not be
        // assigned a partition until its turn comes.
        let chosen = accumulator.select_queue(&record.topic, |limits| {
            let can_send = (reserved_bytes <= limits.batch_bytes_max() || self.is_compressed())
                && self.rate_limiter.as_ref().is_none_or(RateLimiter::try_acquire);
            can_send.then(|| self.choose_partition(record, limits.partitions()))
        });
        let Some(queue) = chosen else {
            accumulator.unreserve(reserved_bytes);
            return None;
        };
        match accumulator.append(&queue, record, self.timestamp(record), reserved_bytes) {
            Ok(delivery) => Some(Ok(delivery)),
            Err(AppendError::Closed) => Some(Err(SendError::Closed)),
            Err(AppendError::Retired) => None,
        }
    }

    /// The slow path of `send`, which waits for the rate limit, topic metadata and buffer space. `started_at`
    /// is when the `send` call started.
    pub(super) async fn send_slow_path(
        &self,
        record: &ProducerRecord,
        started_at: Instant,
    ) -> Result<Delivery, SendError> {
        let accumulator = &self.accumulator;
        if let Some(rate_limiter) = &self.rate_limiter {
            rate_limiter.acquire().await;
        }
        let reserved_bytes = max_encoded_bytes(record);
        loop {
            if accumulator.is_closed() {
                return Err(SendError::Closed);
            }
            self.wait_for_metadata(record, started_at).await?;
            accumulator.reserve(reserved_bytes, started_at + self.max_block()).await?;
            let mut out_of_range = None;
            let queue = accumulator.select_queue(&record.topic, |limits| {
                let (chosen, partitions) =
                    (self.choose_partition(record, limits.partitions()), limits.partitions());
                out_of_range = (chosen >= partitions).then_some((chosen, partitions));
                Some(chosen)
            });
            if let Some(queue) = queue {
                match accumulator.append(&queue, record, self.timestamp(record), reserved_bytes) {
                    Ok(delivery) => return Ok(delivery),
                    Err(AppendError::Closed) => return Err(SendError::Closed),
                    Err(AppendError::Retired) => {}
                }
            } else {
                accumulator.unreserve(reserved_bytes);
                // A partitioner that chooses a nonexistent partition is an error. A partition specified by
                // the caller is looked up again, because it may have just been added.
                if let Some((chosen, partitions)) = out_of_range
                    && record.partition.is_none()
                {
                    let message = format!(
                        "the partitioner chose partition {chosen}, but topic \"{}\" has {partitions} \
                             partitions, numbered from 0",
                        record.topic
                    );
                    return Err(SendError::Refused(ApiError::new(ErrorCode::UnknownPartition, message)));
                }
            }
            // The topic changed concurrently. Retry until the deadline.
            if Instant::now() >= self.deadline(started_at) {
                return Err(SendError::Refused(topic_recreated_error(&record.topic)));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the record's topic and partition are known, and checks that the topic accepts a record of
    /// its size.
    pub(super) fn wait_for_metadata<'a>(
        &'a self,
        record: &'a ProducerRecord,
        started_at: Instant,
    ) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(async move {
            let topic = &record.topic;
            let bytes = if self.is_compressed() { 0 } else { min_batch_bytes(record) };
            let has_partition = |partitions: u32| record.partition.unwrap_or(0) < partitions;
            let cached_limits = self.accumulator.topic_limits(topic);
            if cached_limits
                .is_some_and(|(partitions, max_bytes)| has_partition(partitions) && bytes <= max_bytes)
            {
                return Ok(());
            }
            let deadline = self.deadline(started_at);
            let is_acceptable = |topic: &CachedTopicMetadata| has_partition(topic.partition_count());
            let grace = MISSING_TOPIC_GRACE.min(self.max_block());
            let lookup = || self.core.metadata.wait_for_topic(topic, deadline, grace, is_acceptable);
            let to_send_error = |error: ClientError| SendError::Refused(error.into_api());
            let mut found = lookup().await.map_err(to_send_error)?;
            if found.is_none() && self.core.try_auto_create_topic(topic).await {
                found = lookup().await.map_err(to_send_error)?;
            }
            let found =
                found.ok_or_else(|| to_send_error(self.core.metadata.topic_not_found_error(topic)))?;
            if !has_partition(found.partition_count()) {
                let message =
                    format!("topic \"{topic}\" has {} partitions, numbered from 0", found.partition_count());
                return Err(SendError::Refused(ApiError::new(ErrorCode::UnknownPartition, message)));
            }
            if let Some(limit) = found.batch_bytes_max.filter(|limit| bytes > *limit) {
                return Err(SendError::RecordTooLarge { bytes, limit });
            }
            loop {
                let mut queues_replaced = std::pin::pin!(self.accumulator.queues_replaced.notified());
                queues_replaced.as_mut().enable();
                if self.accumulator.ensure_queues(topic, &found) {
                    return Ok(());
                }
                // The existing queues belong to an earlier topic with the same name. Wait until the sender has
                // replaced them.
                if tokio::time::timeout_at(deadline, queues_replaced).await.is_err() {
                    return Err(SendError::Refused(topic_recreated_error(topic)));
                }
            }
        })
    }

    pub(super) fn choose_partition(&self, record: &ProducerRecord, partitions: u32) -> u32 {
        record.partition.unwrap_or_else(|| {
            self.config.partitioner.partition(&record.topic, record.key.as_deref(), partitions)
        })
    }

    pub(super) fn timestamp(&self, record: &ProducerRecord) -> i64 {
        record.timestamp_ms.unwrap_or_else(|| self.core.config.clock.now_ms())
    }

    fn max_block(&self) -> Duration {
        ms(self.config.max_block_ms)
    }

    /// Returns the maximum blocking time of a `send` call that may need the first metadata lookup of its
    /// topic.
    pub(super) fn max_block_with_lookup(&self) -> Duration {
        self.max_block().max(MIN_LOOKUP_TIMEOUT)
    }

    pub(super) fn deadline(&self, started_at: Instant) -> Instant {
        started_at + self.max_block_with_lookup()
    }

    fn is_compressed(&self) -> bool {
        self.config.compression != Compression::None
    }
}

fn topic_recreated_error(topic: &str) -> ApiError {
    let message =
        format!("topic \"{topic}\" was recreated while records for the previous topic are still in flight");
    ApiError::new(ErrorCode::Unavailable, message)
}

/// Returns a lower bound on the size of a batch that contains only this record.
fn min_batch_bytes(record: &ProducerRecord) -> usize {
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let length = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
    BATCH_HEADER_LEN + length(&record.key) + length(&record.value) + headers
}
