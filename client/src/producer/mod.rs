//! Sending records: bounded buffer, batches, partitions, order, retries, receipts.
//!
//! ```text
//! send() ─ turn ─ room ─ partitioner ─► accumulator ─► sender ─┬─ lane (order of one partition)
//!   many tasks                          a batch per    one     ├─ lane
//!                                       partition      task    └─ link (stream to one broker) ⇄ broker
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

/// Sends records. Cheap to clone. When the last handle is dropped without [`close`](Self::close), unresolved
/// records are given up.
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
    /// Records with times of their own.
    timed: Arc<Line>,
    tasks: Tasks,
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Let the sender finish, because it must report the outcome of each record.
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

    /// Adds a record to the buffer, from where it is sent in the background. Returns as soon as it is in the
    /// buffer; the [`Delivery`] has the outcome. Records that one task sends to one partition keep their
    /// order. If the task awaits several calls at once, the order in which they are first polled counts. A
    /// call that was started and is no longer polled blocks later ones, which give up after `max_block_ms`.
    ///
    /// # Errors
    /// [`SendError`]: the record was not accepted and will not be written.
    ///
    /// # Cancel safety
    /// Safe: the record of a cancelled call was not accepted.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, SendError> {
        let shared = &self.shared;
        if let Some(times) = Times::among(&record.headers) {
            // Boxed: most records have no times, and the others' future is large.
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

    /// Sends everything that was accepted before this call without lingering, and waits until all of it is
    /// resolved, at most until its delivery deadlines.
    ///
    /// # Errors
    /// Some records were not written ([`ClientError::Failed`]), or may not have been
    /// ([`ClientError::Unknown`]); the message has their number since the last flush, without those whose
    /// [`Delivery`] has already returned the failure. [`ClientError::Closed`] if the producer stopped
    /// meanwhile.
    ///
    /// # Cancel safety
    /// Safe: the records are sent all the same, and the next flush reports what this one did not.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let accumulator = &self.shared.accumulator;
        let losses = accumulator.losses.listen();
        let below = accumulator.start_flush();
        // The sender resolves everything by its delivery deadline; if it takes longer, it has ended.
        let patience = ms(self.shared.config.delivery_timeout_ms) + FLUSH_GRACE;
        let resolved = tokio::time::timeout(patience, accumulator.tickets.resolved_below(below)).await;
        resolved.map_err(|_elapsed| ClientError::Closed)?;
        if losses.has_news() {
            // Let deliveries that are awaited in the same task report their failures first.
            tokio::task::yield_now().await;
        }
        losses.end()
    }

    /// Flushes and stops the producer with all its clones. Another call waits for the same end.
    ///
    /// # Errors
    /// As [`flush`](Self::flush): the number of failed records.
    ///
    /// # Cancel safety
    /// No more records are accepted, and accepted ones are still sent as long as there is a handle; call it
    /// again to wait for them.
    pub async fn close(&self) -> Result<(), ClientError> {
        self.shared.accumulator.close();
        let flushed = self.flush().await;
        self.shared.tasks.stop();
        flushed
    }

    /// Size of records that are accepted but not resolved yet.
    pub fn buffered_bytes(&self) -> usize {
        self.shared.accumulator.buffered_bytes()
    }

    /// What the records that wait met last, such as a broker without room; `None` while nothing holds them up. They are sent
    /// again until their delivery deadline.
    pub fn waits_for(&self) -> Option<ApiError> {
        self.shared.accumulator.trouble()
    }

    /// Counters of this producer and all its clones. Cheap enough to call every second.
    pub fn metrics(&self) -> ProducerMetrics {
        self.shared.accumulator.metrics()
    }

    /// The settings it runs with.
    pub fn config(&self) -> &ProducerConfig {
        &self.shared.config
    }
}

/// Time for reporting the last outcomes after the last deadline.
const FLUSH_GRACE: Duration = Duration::from_secs(5);

/// Time for the first lookup of a topic, even for senders that do not want to wait.
const FIRST_LOOK: Duration = Duration::from_secs(1);

impl Shared {
    /// The fast path: the topic is known, there is buffer space, and no other call of this task waits.
    /// `None`: the record has to wait for something. Runs for each record, so it must be cheap.
    pub(super) fn try_send(&self, record: &ProducerRecord) -> Option<Result<Delivery, SendError>> {
        let accumulator = &self.accumulator;
        let charge = charge_of(record);
        if self.turns.is_taken(&record.topic) || !accumulator.try_reserve(charge) {
            return None;
        }
        // Choose the partition last: partitioners may count, and a record that has to wait must be assigned
        // when it is its turn.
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

    /// Waits for what is missing. `began` is when the call started.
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
                // Look up a partition that the caller named once more, because it may be new.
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
            // The topic changed meanwhile.
            if Instant::now() >= self.deadline(began) {
                return Err(SendError::Refused(changing(&record.topic)));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns when the record's partition is known and accepts a record of its size.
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
            // The name belonged to another topic: wait until the sender has replaced its queues.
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

    /// Maximum wait of a call that also needs the first lookup of its topic.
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

/// Minimum size of a batch with only this record.
fn bytes_at_least(record: &ProducerRecord) -> usize {
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let length = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
    BATCH_HEADER_LEN + length(&record.key) + length(&record.value) + headers
}
