//! Reads partitions continuously from whichever brokers lead them. Pages, streams and WebSockets all get
//! their records from this reader.
//!
//! While catching up, the reader fetches all partitions together, so that records arrive in approximate
//! timestamp order. After that, it keeps one long-poll fetch in flight per leader. A deleted topic is first
//! detected through the metadata.

mod start_position;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Api, DescribeTopicResult, FetchRequest, FetchResult, Isolation, PartitionFetchRequest,
    PartitionFetchResult, RequestContext, ResponseMemory, ResponseReservation, TopicDescription,
    TopicWatcher,
};
use engine::queue::Filter;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};

use super::cursor::ResumeCursor;
use super::partition_bounds::query_bounds;
use super::partition_read_state::{FetchFailure, PartitionReadState};
use super::pending_timestamp_lookups::{PendingTimestampLookups, TimestampLookupOutcome};
use crate::rest::record_json::{RecordWithTopicPartition, TopicIdPrefix};

pub(crate) use start_position::StartPosition;

/// Byte limit of one fetch across all partitions; `MAX_PARTITION_FETCH_BYTES` is the limit per partition. The
/// first batch is returned whatever its size.
const MAX_FETCH_BYTES: usize = 2 << 20;
const MAX_PARTITION_FETCH_BYTES: usize = 128 << 10;
/// Maximum record bytes decoded from one fetch response, whose batches may decompress to many times their
/// size. The rest is fetched again.
const MAX_DECODED_BYTES: usize = 32 << 20;
/// How long a leader waits for new records in a long-poll fetch.
const FETCH_MAX_WAIT: Duration = Duration::from_secs(20);
/// Timeout for one request, in addition to its long-poll wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum time between metadata refreshes, because the metadata of some clusters changes constantly.
const METADATA_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A range of records that were deleted before they were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Missed")]
pub(crate) struct DeletedUnreadRange {
    /// The topic name.
    topic: String,
    /// The partition index.
    partition: u32,
    /// The first missing offset.
    from: u64,
    /// The next available offset.
    to: u64,
}

/// The result of one call to [`MultiPartitionReader::next`].
#[derive(Debug)]
pub(crate) enum ReadEvent {
    /// Records, in offset order within each partition.
    Records(Vec<RecordWithTopicPartition>),
    /// The next records were deleted. Reading continues after them.
    MissedRange(DeletedUnreadRange),
    /// All existing records have been read. Returned only once.
    CaughtUp,
    /// No records arrived before the deadline.
    Idle,
    /// There is nothing more to read, or the broker is stopping.
    Done,
}

/// Reads records from a set of partitions.
pub(crate) struct MultiPartitionReader {
    api: Api,
    context: RequestContext,
    partitions: BTreeMap<TopicPartition, PartitionReadState>,
    /// The ID prefix of each topic, which identifies the topic that the offsets belong to.
    topic_ids: BTreeMap<String, TopicIdPrefix>,
    long_polls: FuturesUnordered<BoxFuture<'static, FetchOutcome>>,
    /// The in-flight fetch of all partitions. Used until the reader has caught up.
    catch_up_fetch: Option<BoxFuture<'static, FetchOutcome>>,
    /// Partitions whose start offset has not been resolved yet.
    pending_seeks: PendingTimestampLookups,
    /// Partitions whose next offset is no longer in the log.
    out_of_range: Vec<TopicPartition>,
    /// Missed ranges and errors that have not been returned to the caller yet.
    missed: Vec<DeletedUnreadRange>,
    errors: Vec<ApiError>,
    has_caught_up: bool,
    /// Whether partitions that are added to the topics later are read too.
    follows_new_partitions: bool,
    /// Whether topics, partitions or leaders may have changed since the last metadata refresh.
    is_metadata_stale: bool,
    refreshed_at: Instant,
    changes: TopicWatcher,
    /// A filter that the leaders apply, so that they send only matching records.
    pub(crate) filter: Option<Arc<Filter>>,
}

/// The requested partitions with their fetch offsets, and the response.
type FetchOutcome = (Vec<(TopicPartition, u64)>, Result<Vec<PartitionFetchResult>, ApiError>);

impl MultiPartitionReader {
    /// Creates a reader with no partitions.
    pub(crate) fn new(api: Api, context: RequestContext) -> Self {
        let (partitions, long_polls, out_of_range) = (BTreeMap::new(), FuturesUnordered::new(), Vec::new());
        let (has_caught_up, follows_new_partitions, is_metadata_stale) = (false, false, false);
        Self {
            changes: api.topics.watch_topics(),
            api,
            context,
            partitions,
            topic_ids: BTreeMap::new(),
            long_polls,
            catch_up_fetch: None,
            pending_seeks: PendingTimestampLookups::default(),
            out_of_range,
            missed: Vec::new(),
            errors: Vec::new(),
            has_caught_up,
            follows_new_partitions,
            is_metadata_stale,
            refreshed_at: Instant::now(),
            filter: None,
        }
    }

    /// Also reads partitions that are added to the reader's topics later.
    pub(crate) fn follow_new_partitions(&mut self) {
        self.follows_new_partitions = true;
        // Partitions may have been added since the topics were described.
        self.is_metadata_stale = true;
    }

    /// Returns the unread offset range of each partition that has an end offset.
    pub(crate) fn remaining_ranges(&self) -> BTreeMap<TopicPartition, Range<u64>> {
        let to_range =
            |(tp, state): (&TopicPartition, &PartitionReadState)| Some((tp.clone(), state.next..state.end?));
        self.partitions.iter().filter_map(to_range).collect_map()
    }

    /// Returns true if the partition is being read and `offset` is at or beyond its last known high
    /// watermark.
    pub(crate) fn is_beyond_end(&self, tp: &TopicPartition, offset: u64) -> bool {
        self.partitions.get(tp).and_then(|state| state.known_end).is_some_and(|end| offset >= end)
    }

    /// The memory to which the records of the latest event are charged.
    pub(crate) fn response_memory(&self) -> Option<&ResponseMemory> {
        self.context.response_memory.as_ref()
    }

    /// Charges the records of the latest event until the result is dropped.
    pub(crate) fn charge_records(&self, records: &[RecordWithTopicPartition]) -> Option<ResponseReservation> {
        let bytes = records.iter().map(RecordWithTopicPartition::estimated_size).sum();
        self.response_memory()?.charge_decoded_records(bytes)
    }

    /// Stops reading a partition.
    pub(crate) fn remove(&mut self, tp: &TopicPartition) {
        self.partitions.remove(tp);
        self.pending_seeks.remove(tp);
        let first = TopicPartition { topic: tp.topic.clone(), partition: PartitionIndex(0) };
        if self.partitions.range(first..).next().is_none_or(|(other, _)| other.topic != tp.topic) {
            // That was the topic's last partition, so its ID is no longer needed.
            self.topic_ids.remove(&tp.topic);
        }
    }

    /// Returns true if the partition is being read.
    pub(crate) fn contains(&self, tp: &TopicPartition) -> bool {
        self.partitions.contains_key(tp) || self.pending_seeks.contains(tp)
    }

    /// Returns the current read position as a cursor.
    pub(crate) fn cursor(&self) -> ResumeCursor {
        let mut cursor = ResumeCursor::default();
        for (tp, state) in &self.partitions {
            cursor.set(tp.clone(), self.topic_ids.get(&tp.topic).copied(), state.next);
        }
        for (tp, from_ms) in self.pending_seeks.iter() {
            cursor.set_timestamp(tp.clone(), self.topic_ids.get(&tp.topic).copied(), from_ms);
        }
        cursor
    }

    /// Returns the next offset of each partition.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (TopicPartition, u64)> {
        self.partitions.iter().map(|(tp, state)| (tp.clone(), state.next))
    }

    /// Returns true if records may remain between `cursor` and the end offsets.
    pub(crate) fn has_more(&self, cursor: &ResumeCursor) -> bool {
        let is_behind = |(tp, state): (&TopicPartition, &PartitionReadState)| {
            let next = cursor.next_offset(tp, self.topic_ids.get(&tp.topic).copied());
            state.end.is_none_or(|end| next.is_some_and(|next| next < end))
        };
        self.partitions.iter().any(is_behind)
    }

    /// Returns the next records or another event. Waits for new records until `deadline`.
    ///
    /// # Errors
    /// A partition or topic cannot be read. The next call continues with the others.
    ///
    /// # Cancel safety
    /// Cancel safe: anything not returned is returned by the next call.
    pub(crate) async fn next(&mut self, deadline: Instant) -> Result<ReadEvent, ApiError> {
        self.is_metadata_stale |= self.changes.next().now_or_never().is_some();
        if self.is_metadata_stale && self.refreshed_at.elapsed() >= METADATA_REFRESH_INTERVAL {
            self.refresh_metadata();
        }
        if let Some(error) = self.errors.pop() {
            return Err(error);
        }
        if let Some(missed) = self.missed.pop() {
            return Ok(ReadEvent::MissedRange(missed));
        }
        if self.partitions.is_empty() {
            // No partition has been added yet, so do not report `CaughtUp`.
            return tokio::select! {
                resolved = self.pending_seeks.next(&self.api, &self.context) => self.start_resolved(resolved).map(|()| ReadEvent::Idle),
                () = tokio::time::sleep_until(deadline) => Ok(ReadEvent::Idle),
                () = self.api.access.stopping() => Ok(ReadEvent::Done),
            };
        }
        if self.partitions.values().all(PartitionReadState::is_done) || self.api.access.is_stopping() {
            return Ok(ReadEvent::Done);
        }
        if !self.has_caught_up {
            let records = self.catch_up().await?;
            if let Some(missed) = self.missed.pop() {
                return Ok(ReadEvent::MissedRange(missed));
            }
            self.has_caught_up = records.is_none();
            return Ok(records.map_or(ReadEvent::CaughtUp, ReadEvent::Records));
        }
        loop {
            if let Some(error) = self.errors.pop() {
                return Err(error);
            }
            self.reset_out_of_range().await?;
            if let Some(missed) = self.missed.pop() {
                return Ok(ReadEvent::MissedRange(missed));
            }
            self.start_long_polls();
            let (tps, response) = tokio::select! {
                Some(outcome) = self.long_polls.next(), if !self.long_polls.is_empty() => outcome,
                () = self.changes.next(), if !self.is_metadata_stale => {
                    self.is_metadata_stale = true;
                    continue;
                }
                () = tokio::time::sleep_until(self.refreshed_at + METADATA_REFRESH_INTERVAL), if self.is_metadata_stale => {
                    self.refresh_metadata();
                    continue;
                }
                resolved = self.pending_seeks.next(&self.api, &self.context) => {
                    self.start_resolved(resolved)?;
                    continue;
                }
                () = tokio::time::sleep_until(deadline) => return Ok(ReadEvent::Idle),
                () = self.api.access.stopping() => return Ok(ReadEvent::Done),
            };
            let (records, failure) = self.process_fetch(tps, response);
            match failure {
                failure if !records.is_empty() => {
                    self.errors.extend(failure.and_then(FetchFailure::into_persistent));
                    return Ok(ReadEvent::Records(records));
                }
                Some(FetchFailure::Persistent(error)) => return Err(error),
                Some(FetchFailure::Transient) => tokio::time::sleep(RETRY_BACKOFF).await,
                None => {}
            }
        }
    }

    /// Like [`MultiPartitionReader::fetch_all`], but returns `None` if no offset advanced. Offsets can advance without any
    /// records if the filter rejects them all.
    async fn catch_up(&mut self) -> Result<Option<Vec<RecordWithTopicPartition>>, ApiError> {
        let offset_sum = |reader: &Self| reader.partitions.values().map(|state| state.next).sum::<u64>();
        let before = offset_sum(self);
        let records = self.fetch_all().await?;
        Ok(Some(records).filter(|records| !records.is_empty() || offset_sum(self) != before))
    }

    /// Starts reading the partitions whose offsets were resolved, and returns the lookup error of any other.
    fn start_resolved(&mut self, resolved: TimestampLookupOutcome) -> Result<(), ApiError> {
        if !resolved.start_offsets.is_empty() {
            self.partitions.extend(
                resolved
                    .start_offsets
                    .into_iter()
                    .map(|(tp, next)| (tp, PartitionReadState::new(next, None))),
            );
            self.refresh_metadata();
        }
        resolved.error.map_or(Ok(()), Err)
    }

    /// Fetches the available records of all partitions, up to the byte limit. Returns no records if a missed
    /// range must be reported first.
    async fn fetch_all(&mut self) -> Result<Vec<RecordWithTopicPartition>, ApiError> {
        loop {
            self.reset_out_of_range().await?;
            if !self.missed.is_empty() {
                return Ok(Vec::new());
            }
            let Some(pending_fetch) = self.ensure_catch_up_fetch() else { return Ok(Vec::new()) };
            let (tps, response) = pending_fetch.await;
            self.catch_up_fetch = None;
            let (records, failure) = self.process_fetch(tps, response);
            match failure {
                None if self.out_of_range.is_empty() => return Ok(records),
                failure if !records.is_empty() => {
                    self.errors.extend(failure.and_then(FetchFailure::into_persistent));
                    return Ok(records);
                }
                Some(FetchFailure::Persistent(error)) => return Err(error),
                Some(FetchFailure::Transient) => tokio::time::sleep(RETRY_BACKOFF).await,
                None => {}
            }
        }
    }

    /// Returns the in-flight fetch of all partitions, and starts one if necessary. The fetch survives
    /// cancellation of [`MultiPartitionReader::next`]. Otherwise a client that sends something after every record would
    /// make the leaders read everything again each time.
    fn ensure_catch_up_fetch(&mut self) -> Option<&mut BoxFuture<'static, FetchOutcome>> {
        if self.catch_up_fetch.is_none() {
            let unfinished = self.partitions.iter().filter(|(_, state)| !state.is_done());
            let tps: Vec<_> = unfinished.map(|(tp, state)| (tp.clone(), state.next)).collect();
            self.catch_up_fetch = (!tps.is_empty()).then(|| self.fetch(tps, Duration::ZERO));
        }
        self.catch_up_fetch.as_mut()
    }

    /// Sends a long-poll fetch to each leader for its partitions that have no fetch in flight.
    fn start_long_polls(&mut self) {
        let mut by_leader: BTreeMap<Option<BrokerId>, Vec<(TopicPartition, u64)>> = BTreeMap::new();
        for (tp, state) in
            self.partitions.iter_mut().filter(|(_, state)| !state.is_fetch_in_flight && !state.is_done())
        {
            state.is_fetch_in_flight = true;
            by_leader.entry(state.leader).or_default().push((tp.clone(), state.next));
        }
        for tps in by_leader.into_values() {
            self.long_polls.push(self.fetch(tps, FETCH_MAX_WAIT));
        }
    }

    /// Fetches the partitions from the given offsets.
    fn fetch(&self, tps: Vec<(TopicPartition, u64)>, wait: Duration) -> BoxFuture<'static, FetchOutcome> {
        let context = self.context.with_deadline(Instant::now() + wait + REQUEST_TIMEOUT);
        let max_bytes =
            self.response_memory().map_or(usize::MAX, ResponseMemory::allowance).min(MAX_FETCH_BYTES);
        let request = fetch_request(&tps, max_bytes, wait, self.filter.clone());
        self.api.records.fetch_in_background(context, request).map(|response| (tps, response)).boxed()
    }

    /// Decodes a fetch response and advances the partitions. Returns the records and any failure.
    fn process_fetch(
        &mut self,
        tps: Vec<(TopicPartition, u64)>,
        response: Result<Vec<PartitionFetchResult>, ApiError>,
    ) -> (Vec<RecordWithTopicPartition>, Option<FetchFailure>) {
        let results: Vec<(Option<TopicIdPrefix>, Result<FetchResult, ApiError>)> = match response {
            Ok(items) => {
                let id_prefix =
                    |item: &PartitionFetchResult| item.shape.map(|shape| TopicIdPrefix::from(shape.id));
                items.into_iter().map(|item| (id_prefix(&item), item.result)).collect()
            }
            Err(error) => vec![(None, Err(error)); tps.len()],
        };
        let (mut per_partition, mut failure) = (Vec::new(), None);
        let with_records =
            results.iter().flat_map(|(_, result)| result).filter(|fetched| !fetched.batches.is_empty());
        let total_budget = self
            .response_memory()
            .map_or(usize::MAX, ResponseMemory::decoded_allowance)
            .min(MAX_DECODED_BYTES);
        let budget = total_budget / with_records.count().max(1);
        for ((tp, from), (id_prefix, result)) in tps.into_iter().zip(results) {
            // The partition may have been removed in the meantime, and even added again.
            let Some(state) = self.partitions.get_mut(&tp).filter(|state| state.next == from) else {
                continue;
            };
            state.is_fetch_in_flight = false;
            let known = self.topic_ids.get(&tp.topic).copied();
            if TopicIdPrefix::differ(known, id_prefix) {
                // The topic was deleted and recreated. Discard the response and fetch again from the start of
                // the new topic.
                failure = failure.or(Some(FetchFailure::Transient));
                continue;
            }
            match result.and_then(|fetched| state.decode_fetched(&tp, known, &fetched, budget)) {
                Ok(records) => {
                    state.failing_since = None;
                    per_partition.push(records);
                }
                Err(error) if error.code == ErrorCode::OffsetOutOfRange => self.out_of_range.push(tp),
                Err(error) if error.code == ErrorCode::UnknownTopic => {
                    self.remove_topic(&tp.topic);
                    failure = Some(FetchFailure::Persistent(error));
                }
                Err(error) if error.code == ErrorCode::UnknownPartition => {
                    self.remove(&tp);
                    failure = Some(FetchFailure::Persistent(error));
                }
                Err(error) if state.record_error(&error) || self.api.access.withdrawal().is_some() => {
                    failure = Some(FetchFailure::Persistent(error))
                }
                Err(_) => failure = failure.or(Some(FetchFailure::Transient)),
            }
        }
        if failure.is_some() {
            self.refresh_metadata();
        }
        (merge_by_timestamp(per_partition), failure)
    }

    /// Moves each partition whose offset is out of range to its log start offset.
    async fn reset_out_of_range(&mut self) -> Result<(), ApiError> {
        if self.out_of_range.is_empty() {
            return Ok(());
        }
        // If this fails, the partitions are fetched again and, unless they were deleted, are reported as out
        // of range again.
        let out_of_range = std::mem::take(&mut self.out_of_range);
        let bounds = query_bounds(&self.api, &self.context, &out_of_range, &[]).await?;
        for (tp, bounds) in out_of_range.into_iter().zip(bounds) {
            // A partition whose leader did not respond is fetched again and reported as out of range again.
            if let (Some(state), Ok(bounds)) = (self.partitions.get_mut(&tp), bounds) {
                self.missed
                    .extend(missed_range(&tp, state.next, bounds.first).filter(|_| state.is_contiguous));
                state.next = bounds.first;
            }
        }
        Ok(())
    }

    /// Returns true if a stream should end after an error, so that its client reconnects to another broker.
    pub(crate) fn has_broker_withdrawn(&self) -> bool {
        self.api.access.withdrawal().is_some()
    }

    /// Stops reading a deleted topic.
    fn remove_topic(&mut self, topic: &str) {
        self.partitions.retain(|tp, _| tp.topic != topic);
        self.topic_ids.remove(topic);
    }

    /// Refreshes the partition leaders, and detects new partitions and deleted topics.
    fn refresh_metadata(&mut self) {
        (self.refreshed_at, self.is_metadata_stale) = (Instant::now(), false);
        // If the leaders are unknown, a single fetch covers all partitions.
        for DescribeTopicResult { name, result } in self.describe(self.partitions.keys()) {
            let topic = match result {
                Ok(topic) => topic,
                Err(error) => {
                    // Ignore other errors: a broker that is isolated from the cluster cannot know whether the
                    // topic exists.
                    if error.code == ErrorCode::UnknownTopic {
                        self.remove_topic(&name);
                        self.errors.push(error);
                    }
                    continue;
                }
            };
            self.update_topic_id(&topic);
            for partition in topic.partitions {
                let tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                if self.follows_new_partitions && !self.contains(&tp) {
                    self.partitions.insert(tp.clone(), PartitionReadState::new(0, None));
                    self.catch_up_fetch = None;
                }
                if let Some(state) = self.partitions.get_mut(&tp) {
                    state.leader = partition.leader;
                }
            }
        }
    }

    /// Describes the topics of the given partitions. Returns an empty list on failure.
    fn describe<'a>(&self, tps: impl Iterator<Item = &'a TopicPartition>) -> Vec<DescribeTopicResult> {
        let names: BTreeSet<&String> = tps.map(|tp| &tp.topic).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        if names.is_empty() {
            // An empty list would describe all topics.
            return Vec::new();
        }
        let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
        self.api.topics.describe_topics(&context, &names).unwrap_or_default()
    }

    fn update_topic_ids(&mut self, tps: &[TopicPartition]) {
        for topic in self.describe(tps.iter()).into_iter().filter_map(|named| named.result.ok()) {
            self.update_topic_id(&topic);
        }
    }

    /// Records the topic's ID. If the topic was recreated, restarts it at offset 0, because the offsets
    /// belong to the old topic.
    fn update_topic_id(&mut self, topic: &TopicDescription) {
        let Some(id_prefix) = topic.id.map(TopicIdPrefix::from) else { return };
        let known = self.topic_ids.insert(topic.name.clone(), id_prefix);
        if TopicIdPrefix::differ(known, Some(id_prefix)) {
            for (_, state) in self.partitions.iter_mut().filter(|(tp, _)| tp.topic == topic.name) {
                *state = PartitionReadState::new(0, state.end);
            }
            self.catch_up_fetch = None;
        }
    }
}

/// Returns the missed range if the `next` offset is before the partition's `first` available offset.
fn missed_range(tp: &TopicPartition, next: u64, first: u64) -> Option<DeletedUnreadRange> {
    let missed =
        || DeletedUnreadRange { topic: tp.topic.clone(), partition: tp.partition.0, from: next, to: first };
    (next < first).then(missed)
}

fn fetch_request(
    tps: &[(TopicPartition, u64)],
    total_bytes: usize,
    wait: Duration,
    filter: Option<Arc<Filter>>,
) -> FetchRequest {
    // Give every partition an equal share. Otherwise the records of a starved partition would arrive long
    // after others with the same timestamp.
    let max_bytes = MAX_PARTITION_FETCH_BYTES.min(total_bytes / tps.len().max(1));
    let items = tps.iter().map(|(tp, next)| PartitionFetchRequest {
        topic: tp.topic.clone(),
        partition: tp.partition,
        offset: Offset(*next),
        max_bytes,
        leader_epoch: None,
    });
    FetchRequest {
        items: items.collect(),
        min_bytes: 1,
        max_bytes: total_bytes,
        wait,
        isolation: Isolation::Committed,
        filter,
    }
}

/// Merges the records of several partitions by timestamp. Each partition stays in offset order even if its
/// timestamps are out of order.
fn merge_by_timestamp(per_partition: Vec<Vec<RecordWithTopicPartition>>) -> Vec<RecordWithTopicPartition> {
    let mut records: Vec<(i64, RecordWithTopicPartition)> =
        Vec::with_capacity(per_partition.iter().map(Vec::len).sum());
    for partition_records in per_partition {
        let mut max_timestamp = i64::MIN;
        records.extend(partition_records.into_iter().map(|record| {
            max_timestamp = max_timestamp.max(record.record.timestamp_ms);
            (max_timestamp, record)
        }));
    }
    records.sort_by_key(|(time, _)| *time);
    records.into_iter().map(|(_, record)| record).collect()
}
