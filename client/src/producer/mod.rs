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
mod changes;
pub(crate) mod delivery;
mod identity;
mod lane;
mod line;
mod link;
mod losses;
mod pace;
pub(crate) mod partitioner;
mod queues;
mod record;
mod recut;
mod request;
mod sender;
mod tickets;
mod timed;
pub(crate) mod transaction;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{BATCH_HEADER_LEN, Compression};

use self::accumulator::{Accumulator, NotTaken, charge_of};
use self::delivery::Delivery;
use self::lane::LaneContext;
use self::line::Line;
use self::pace::Pace;
use self::record::Times;
use self::sender::Sender;
use self::turns::Turns;
use crate::config::ProducerConfig;
use crate::core::ClientCore;
use crate::error::{ClientError, SendError};
use crate::metadata::{TOPIC_GRACE, TopicView};
use crate::metrics::ProducerMetrics;
use crate::tasks::Tasks;
use crate::time::ms;

pub use self::record::ProducerRecord;

/// Sends records to topics. Cheap to clone. If the last handle is dropped without calling
/// [`close`](Self::close), records that have not been acknowledged yet fail.
#[derive(Debug, Clone)]
pub struct Producer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    core: Arc<ClientCore>,
    config: ProducerConfig,
    accumulator: Arc<Accumulator>,
    turns: Turns,
    pace: Option<Pace>,
    /// Pending records that have a delay, a delivery time or a TTL.
    timed: Arc<Line>,
    tasks: Tasks,
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Detach the sender instead of aborting it, because it must report the outcome of every record.
        self.tasks.let_go();
    }
}

impl Producer {
    pub(crate) fn start(core: Arc<ClientCore>, config: ProducerConfig) -> Result<Self, ClientError> {
        config.validate()?;
        let config = config.within(&core.config);
        config.partitioner.seed(core.random.next());
        let accumulator = Arc::new(Accumulator::new(config.clone()));
        let cx = LaneContext {
            config: config.clone(),
            retry: core.config.retry.clone(),
            random: Arc::clone(&core.random),
            accumulator: Arc::clone(&accumulator),
        };
        let tasks = Tasks::new(&core.runtime);
        tasks.spawn(Sender::new(Arc::clone(&core), cx, tasks.token()).run());
        let pace = (config.rate_limit_per_s > 0).then(|| Pace::new(config.rate_limit_per_s));
        let (turns, timed) = (Turns::default(), Arc::default());
        Ok(Self { shared: Arc::new(Shared { core, config, accumulator, turns, pace, timed, tasks }) })
    }

    /// Adds a record to the buffer, to be sent in the background. Returns as soon as the record is buffered.
    /// Await the returned [`Delivery`] to get the outcome.
    ///
    /// Records that one task sends to one partition keep their order. If a task awaits several calls
    /// concurrently, they are ordered by when they were first polled. A call that was started but is no
    /// longer polled blocks later calls, which fail after `max_block_ms`.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the record was not accepted. It will not be written.
    ///
    /// # Cancel safety
    /// Cancel safe: if the call is cancelled, the record is not accepted.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, SendError> {
        let shared = &self.shared;
        if let Some(times) = Times::among(&record.headers) {
            // Boxed because this future is large and most records have no delay or TTL.
            return Box::pin(shared.send_timed(record, times)).await;
        }
        if let Some(taken) = shared.try_send(&record) {
            return taken;
        }
        let began = Instant::now();
        let place = shared.turns.join(&record.topic);
        let Some(_turn) = place.turn(shared.look_patience()).await else {
            return Err(SendError::BufferFull {
                waited_ms: began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            });
        };
        shared.send_in_turn(&record, began).await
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
        let accumulator = &self.shared.accumulator;
        let losses = accumulator.losses.listen();
        let below = accumulator.start_flush();
        // The sender resolves every record by its delivery deadline. If that takes longer, the sender has
        // stopped.
        let patience = ms(self.shared.config.delivery_timeout_ms) + FLUSH_GRACE;
        let resolved = tokio::time::timeout(patience, accumulator.tickets.resolved_below(below)).await;
        resolved.map_err(|_elapsed| ClientError::Closed)?;
        if losses.has_news() {
            // Yield so that deliveries awaited in the same task can report their own failures first.
            tokio::task::yield_now().await;
        }
        losses.end()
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
        self.shared.accumulator.close();
        let flushed = self.flush().await;
        self.shared.tasks.stop();
        flushed
    }

    /// Returns the size, in bytes, of the records that are accepted but not yet acknowledged or failed.
    pub fn buffered_bytes(&self) -> usize {
        self.shared.accumulator.buffered_bytes()
    }

    /// Returns the most recent retriable error that is delaying buffered records, such as a broker that is
    /// out of disk space, or `None` if nothing is delaying them. Such records are retried until their
    /// delivery deadline.
    pub fn waits_for(&self) -> Option<ApiError> {
        self.shared.accumulator.trouble()
    }

    /// Returns the metrics of this producer and all of its clones. Cheap enough to call every second.
    pub fn metrics(&self) -> ProducerMetrics {
        self.shared.accumulator.metrics()
    }

    /// Returns the producer's effective configuration.
    pub fn config(&self) -> &ProducerConfig {
        &self.shared.config
    }
}

/// Extra time after the last delivery deadline for the sender to report the remaining outcomes.
const FLUSH_GRACE: Duration = Duration::from_secs(5);

/// Minimum time allowed for the first metadata lookup of a topic, even if `max_block_ms` is shorter.
const FIRST_LOOK: Duration = Duration::from_secs(1);

impl Shared {
    /// The fast path of `send`, taken when the topic is known, buffer space is available and no earlier call
    /// from this task is waiting. Returns `None` if the record has to wait. Runs for every record, so it must
    /// be cheap.
    pub(super) fn try_send(&self, record: &ProducerRecord) -> Option<Result<Delivery, SendError>> {
        let accumulator = &self.accumulator;
        let charge = charge_of(record);
        if self.turns.is_taken(&record.topic) || !accumulator.try_reserve(charge) {
            return None;
        }
        // Choose the partition last. Partitioners may be stateful, so a record that has to wait must not be
        // assigned a partition until its turn comes.
        let chosen = accumulator.queue(&record.topic, |shape| {
            let is_going = (charge <= shape.batch_bytes_max() || self.is_compressed())
                && self.pace.as_ref().is_none_or(Pace::try_pass);
            is_going.then(|| self.choose(record, shape.partitions()))
        });
        let Some(queue) = chosen else {
            accumulator.unreserve(charge);
            return None;
        };
        match accumulator.append(&queue, record, self.timestamp(record), charge) {
            Ok(delivery) => Some(Ok(delivery)),
            Err(NotTaken::Closed) => Some(Err(SendError::Closed)),
            Err(NotTaken::Retired) => None,
        }
    }

    /// The slow path of `send`, which waits for the rate limit, topic metadata and buffer space. `started_at`
    /// is when the `send` call started.
    pub(super) async fn send_in_turn(
        &self,
        record: &ProducerRecord,
        began: Instant,
    ) -> Result<Delivery, SendError> {
        let accumulator = &self.accumulator;
        if let Some(pace) = &self.pace {
            pace.wait().await;
        }
        let charge = charge_of(record);
        loop {
            if accumulator.is_closed() {
                return Err(SendError::Closed);
            }
            self.know(record, began).await?;
            accumulator.reserve(charge, began + self.patience()).await?;
            let mut outside = None;
            let queue = accumulator.queue(&record.topic, |shape| {
                let (chosen, partitions) = (self.choose(record, shape.partitions()), shape.partitions());
                outside = Some((chosen, partitions)).filter(|_| chosen >= partitions);
                Some(chosen)
            });
            if let Some(queue) = queue {
                match accumulator.append(&queue, record, self.timestamp(record), charge) {
                    Ok(delivery) => return Ok(delivery),
                    Err(NotTaken::Closed) => return Err(SendError::Closed),
                    Err(NotTaken::Retired) => {}
                }
            } else {
                accumulator.unreserve(charge);
                // A partitioner that chooses a nonexistent partition is an error. A partition specified by
                // the caller is looked up again, because it may have just been added.
                if let Some((chosen, partitions)) = outside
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
            if Instant::now() >= self.deadline(began) {
                return Err(SendError::Refused(changing(&record.topic)));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the record's topic and partition are known, and checks that the topic accepts a record of
    /// its size.
    pub(super) async fn know(&self, record: &ProducerRecord, began: Instant) -> Result<(), SendError> {
        let topic = &record.topic;
        let bytes = if self.is_compressed() { 0 } else { bytes_at_least(record) };
        let has_partition = |partitions: u32| record.partition.unwrap_or(0) < partitions;
        let known = self.accumulator.known(topic);
        if known.is_some_and(|(partitions, most)| has_partition(partitions) && bytes <= most) {
            return Ok(());
        }
        let deadline = self.deadline(began);
        let wanted = |topic: &TopicView| has_partition(topic.partition_count());
        let grace = TOPIC_GRACE.min(self.patience());
        let look = || self.core.metadata.look(topic, deadline, grace, wanted);
        let refused = |error: ClientError| SendError::Refused(error.into_api());
        let mut found = look().await.map_err(refused)?;
        if found.is_none() && self.core.is_made_for_writing(topic).await {
            found = look().await.map_err(refused)?;
        }
        let found = found.ok_or_else(|| refused(self.core.metadata.not_found(topic)))?;
        if !has_partition(found.partition_count()) {
            let message =
                format!("topic \"{topic}\" has {} partitions, numbered from 0", found.partition_count());
            return Err(SendError::Refused(ApiError::new(ErrorCode::UnknownPartition, message)));
        }
        if let Some(limit) = found.batch_bytes_max.filter(|limit| bytes > *limit) {
            return Err(SendError::RecordTooLarge { bytes, limit });
        }
        loop {
            let mut reshaped = std::pin::pin!(self.accumulator.reshaped.notified());
            reshaped.as_mut().enable();
            if self.accumulator.learn(topic, &found) {
                return Ok(());
            }
            // The existing queues belong to an earlier topic with the same name. Wait until the sender has
            // replaced them.
            if tokio::time::timeout_at(deadline, reshaped).await.is_err() {
                return Err(SendError::Refused(changing(topic)));
            }
        }
    }

    pub(super) fn choose(&self, record: &ProducerRecord, partitions: u32) -> u32 {
        record.partition.unwrap_or_else(|| {
            self.config.partitioner.partition(&record.topic, record.key.as_deref(), partitions)
        })
    }

    pub(super) fn timestamp(&self, record: &ProducerRecord) -> i64 {
        record.timestamp_ms.unwrap_or_else(|| self.core.config.clock.now_ms())
    }

    fn patience(&self) -> Duration {
        ms(self.config.max_block_ms)
    }

    /// Returns the maximum blocking time of a `send` call that may need the first metadata lookup of its
    /// topic.
    pub(super) fn look_patience(&self) -> Duration {
        self.patience().max(FIRST_LOOK)
    }

    pub(super) fn deadline(&self, began: Instant) -> Instant {
        began + self.look_patience()
    }

    fn is_compressed(&self) -> bool {
        self.config.compression != Compression::None
    }
}

fn changing(topic: &str) -> ApiError {
    let message =
        format!("topic \"{topic}\" was recreated while records for the previous topic are still in flight");
    ApiError::new(ErrorCode::Unavailable, message)
}

/// Returns a lower bound on the size of a batch that contains only this record.
fn bytes_at_least(record: &ProducerRecord) -> usize {
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let length = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
    BATCH_HEADER_LEN + length(&record.key) + length(&record.value) + headers
}
