//! The standalone consumer: reads manually assigned partitions in order, tracking positions and prefetching
//! records.
//!
//! ```text
//! broker ⇄ fetcher (one task: long polls, leaders, backoff) ─► shared (positions, chunks) ─► poll() decodes
//! ```
//!
//! **Invariant:** within one assignment and between seeks, every record of a partition is returned exactly
//! once and in offset order: only the response to the latest fetch for a position is accepted, and records
//! before the position are skipped during decoding.
//!
//! **Invariant:** a position belongs to a topic ID, not to a topic name. If the name is reused by a new
//! topic, that topic is read from the start, or an error reports the change; see `TopicIdTracker`.

mod chunk_decoder;
mod consumer_types;
mod fetcher;
mod in_flight_fetches;
mod notices;
mod offset_lookup;
mod partition_state;
mod response_grace;
mod shared_state;
mod topic_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use self::chunk_decoder::FetchedChunkDecoder;
use self::fetcher::Fetcher;
use self::notices::NoticeListener;
use self::offset_lookup::OffsetResults;
use self::shared_state::{PollQueueEntry, WholeTopicAssignment};
use crate::background_task_set::BackgroundTaskSet;
use crate::config::ConsumerConfig;
use crate::error::ClientError;
use crate::metadata::unknown_partition;
use crate::metrics::ConsumerMetrics;
use crate::shared_client_state::ClientCore;
use crate::time::{deadline_after, ms};

pub(crate) use self::consumer_types::topic_partition;
pub use self::consumer_types::{ConsumedRecord, Position};
pub use self::notices::Notice;
pub(crate) use self::shared_state::SharedConsumerState;

/// A consumer that reads manually assigned partitions. Dropping it stops all background tasks.
#[derive(Debug)]
pub struct Consumer {
    core: Arc<ClientCore>,
    config: ConsumerConfig,
    pub(crate) shared: Arc<SharedConsumerState>,
    /// The fetched chunk whose records are currently being returned.
    open_chunk: Option<FetchedChunkDecoder>,
    listener: NoticeListener,
    tasks: BackgroundTaskSet,
}

impl Consumer {
    pub(crate) fn start(core: Arc<ClientCore>, config: ConsumerConfig) -> Result<Self, ClientError> {
        config.validate()?;
        let shared = Arc::new(SharedConsumerState::new(config.prefetch_bytes as usize));
        let tasks = BackgroundTaskSet::new(&core.runtime);
        tasks.spawn(Fetcher::new(Arc::clone(&core), config.clone(), Arc::clone(&shared)).run(tasks.token()));
        Ok(Self { core, config, shared, open_chunk: None, listener: NoticeListener::default(), tasks })
    }

    /// Replaces the assignment with the given partitions. Partitions that were already assigned keep their
    /// position. New partitions start according to `offset_reset` (at the oldest record with
    /// `OffsetReset::Error`); use [`seek`](Self::seek) to start elsewhere.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, or no broker responded. The assignment is unchanged on error.
    pub async fn assign<S: Into<String>>(
        &mut self,
        partitions: impl IntoIterator<Item = (S, u32)>,
    ) -> Result<(), ClientError> {
        let assignment: BTreeSet<TopicPartition> =
            partitions.into_iter().map(|(topic, partition)| topic_partition(topic, partition)).collect();
        for tp in &assignment {
            let partition_count = self.partition_count(&tp.topic).await?;
            if tp.partition.0 >= partition_count {
                return Err(ClientError::Failed(unknown_partition(tp, partition_count)));
            }
        }
        self.shared.assign(assignment, None, self.initial_position());
        Ok(())
    }

    /// Assigns all partitions of a topic, like [`assign`](Self::assign). Partitions added later are assigned
    /// automatically and read from their first record.
    ///
    /// # Errors
    /// Same as [`assign`](Self::assign).
    pub async fn assign_topic(&mut self, topic: &str) -> Result<(), ClientError> {
        let partitions = self.partition_count(topic).await?;
        let topic_assignment = WholeTopicAssignment { topic: topic.to_owned(), partitions };
        self.shared.assign(
            (0..partitions).map(|partition| topic_partition(topic, partition)).collect(),
            Some(topic_assignment),
            self.initial_position(),
        );
        Ok(())
    }

    /// Registers a callback for each [`Notice`], such as a gap in a partition or a recreated topic. It is called
    /// inside [`poll`](Self::poll), after all records before the gap have been returned and before any record
    /// after it. Without a listener, notices are logged.
    pub fn on_notice(&mut self, listener: impl FnMut(Notice) + Send + 'static) {
        self.listener.set(Box::new(listener));
    }

    /// Moves the position of a partition and discards its prefetched records.
    ///
    /// # Errors
    /// `InvalidRequest` if the partition is not assigned.
    pub fn seek(&mut self, topic: &str, partition: u32, to: Position) -> Result<(), ClientError> {
        let tp = topic_partition(topic, partition);
        self.shared.seek(&tp, to).then_some(()).ok_or_else(|| not_assigned(&tp))
    }

    /// [`seek`](Self::seek) for every assigned partition.
    pub fn seek_all(&mut self, to: Position) {
        for (tp, _) in self.shared.positions() {
            self.shared.seek(&tp, to);
        }
    }

    /// Returns up to `max_poll_records` records, waiting up to `timeout` for at least one.
    ///
    /// # Errors
    /// The next record of a partition cannot be read. All preceding records of that partition were returned
    /// by earlier calls, and other partitions are not affected.
    /// - `OffsetOutOfRange` with [`OffsetReset::Error`](crate::OffsetReset::Error), also if the topic was
    ///   deleted and recreated: the partition is halted until a [`seek`](Self::seek).
    /// - `UnknownTopic`, returned once, if a topic has been missing for 2 s. Reading resumes if the topic
    ///   reappears.
    /// - Any other error, such as `Denied` or `CorruptBatch`: the partition is retried with exponential
    ///   backoff (0.5 to 10 s), and the error is returned again for as long as it persists.
    ///
    /// # Cancel safety
    /// Cancel safe: records that were not returned are returned by the next call.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        self.wait_for_records(self.config.max_poll_records as usize, deadline_after(timeout)).await
    }

    /// Returns an endless stream of records. Errors do not end the stream; see [`poll`](Self::poll). The
    /// stream can be dropped and recreated at any time, and mixed with calls to `poll`, because it never
    /// buffers records.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumedRecord, ClientError>> + '_ {
        futures::stream::unfold(self, async |consumer| {
            loop {
                match consumer.wait_for_records(1, deadline_after(STREAM_POLL_TIMEOUT)).await {
                    Ok(mut records) => {
                        if let Some(record) = records.pop() {
                            return Some((Ok(record), consumer));
                        }
                    }
                    Err(error) => return Some((Err(error), consumer)),
                }
            }
        })
    }

    /// The offset of the next record of each assigned partition; `None` while it is being looked up.
    pub fn positions(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.shared.positions()
    }

    /// Pauses a partition until [`resume`](Self::resume), keeping its position. Returns false if the
    /// partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: u32) -> bool {
        let is_assigned = self.shared.set_paused(topic, partition, true);
        // Keep the unreturned records of the open chunk if they cannot be fetched again.
        if let Some(open_chunk) =
            self.open_chunk.take_if(|open_chunk| self.shared.is_chunk_paused(&open_chunk.chunk))
        {
            self.shared.requeue(open_chunk.into_remaining());
        }
        is_assigned
    }

    /// Resumes a paused partition. Returns false if the partition is not assigned.
    pub fn resume(&mut self, topic: &str, partition: u32) -> bool {
        self.shared.set_paused(topic, partition, false)
    }

    /// The high watermark of each partition as of its last fetch response; `None` before the first response.
    pub fn high_watermarks(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.shared.high_watermarks()
    }

    /// Counters of this consumer, and its lag. Cheap enough to call every second.
    pub fn metrics(&self) -> ConsumerMetrics {
        self.shared.metrics()
    }

    /// The offset after the newest committed record of each partition. Includes every record acknowledged
    /// before the call.
    ///
    /// # Errors
    /// The first partition's error, after retries.
    pub async fn end_offsets(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
        collect_offsets(self.find_offsets(partitions, Position::Latest, self.request_timeout() * 3).await)
    }

    /// The offset of the oldest record of each partition.
    ///
    /// # Errors
    /// The first partition's error, after retries.
    pub async fn beginning_offsets(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
        collect_offsets(self.find_offsets(partitions, Position::Earliest, self.request_timeout() * 3).await)
    }

    /// The offset of the first record at or after a timestamp in each partition, or the end offset if there
    /// is no such record.
    ///
    /// # Errors
    /// The first partition's error, after retries.
    pub async fn offsets_for_time(
        &self,
        partitions: &[TopicPartition],
        timestamp_ms: i64,
    ) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
        collect_offsets(
            self.find_offsets(partitions, Position::Timestamp(timestamp_ms), self.request_timeout() * 3)
                .await,
        )
    }

    /// Resolves `position` to an offset in each partition, with a separate result per partition. A leaderless
    /// partition delays the call by at most `timeout`. `Latest` includes every record acknowledged before the
    /// call.
    pub async fn find_offsets(
        &self,
        partitions: &[TopicPartition],
        position: Position,
        timeout: Duration,
    ) -> BTreeMap<TopicPartition, Result<u64, ClientError>> {
        if let Position::Offset(offset) = position {
            return partitions.iter().map(|tp| (tp.clone(), Ok(offset))).collect_map();
        }
        let linearizable = position == Position::Latest;
        offset_lookup::list(&self.core, partitions, position, linearizable, deadline_after(timeout)).await
    }

    /// Stops reading. Dropping the consumer does the same.
    pub fn close(self) {
        self.tasks.stop();
    }

    async fn partition_count(&self, topic: &str) -> Result<u32, ClientError> {
        self.core.metadata.partition_count(topic, Instant::now() + self.request_timeout()).await
    }

    fn request_timeout(&self) -> Duration {
        ms(self.core.config.request_timeout_ms)
    }

    fn initial_position(&self) -> Position {
        self.config.offset_reset.start_position().unwrap_or(Position::Earliest)
    }

    /// Returns up to `limit` records, waiting until `deadline` for at least one.
    async fn wait_for_records(
        &mut self,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        loop {
            let records = self.take_buffered(limit)?;
            if !records.is_empty() {
                return Ok(records);
            }
            let shared = Arc::clone(&self.shared);
            if tokio::time::timeout_at(deadline, shared.wait_for_event()).await.is_err() {
                return self.take_buffered(limit);
            }
        }
    }

    /// Returns up to `limit` already fetched records without waiting.
    pub(crate) fn take_buffered(&mut self, limit: usize) -> Result<Vec<ConsumedRecord>, ClientError> {
        let mut out = Vec::new();
        while out.len() < limit {
            if self.open_chunk.is_none() {
                match self.shared.next_event(out.is_empty()) {
                    Some(PollQueueEntry::Chunk(chunk)) => {
                        self.open_chunk = Some(FetchedChunkDecoder::new(chunk))
                    }
                    Some(PollQueueEntry::PositionReset(resume)) => {
                        resume.notice.into_iter().for_each(|notice| self.listener.notify(notice));
                    }
                    Some(PollQueueEntry::Notice(notice)) => self.listener.notify(notice),
                    Some(PollQueueEntry::Error(_, error)) => return Err(error),
                    None => break,
                }
            }
            let Some(open_chunk) = &mut self.open_chunk else { continue };
            match open_chunk.read(&self.config, &self.shared, limit, &mut out) {
                Ok(true) => {}
                Ok(false) => {
                    if let Some(finished) = self.open_chunk.take() {
                        self.shared.release_chunk(&finished.chunk);
                    }
                }
                Err(error) => {
                    if let Some(finished) = self.open_chunk.take() {
                        self.shared.release_chunk(&finished.chunk);
                        self.shared.handle_decode_error(&finished.chunk, error);
                    }
                }
            }
        }
        Ok(out)
    }
}

/// Timeout of each internal poll in [`Consumer::stream`]. It only affects how often an idle stream wakes up.
const STREAM_POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns all offsets, or the first per-partition error.
fn collect_offsets(offsets: OffsetResults) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
    offsets.into_iter().map(|(tp, offset)| Ok((tp, offset?))).collect()
}

fn not_assigned(tp: &TopicPartition) -> ClientError {
    ClientError::Failed(ApiError::new(
        ErrorCode::InvalidRequest,
        format!("{tp} is not assigned to this consumer"),
    ))
}
