//! Reads partitions continuously from whichever brokers lead them. Pages, streams and WebSockets all get
//! their records from this reader.
//!
//! While catching up, the reader fetches all partitions together, so that records arrive in approximate
//! timestamp order. After that, it keeps one long-poll fetch in flight per leader. A deleted topic is first
//! detected through the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Api, DescribeTopicResult, FetchRequest, FetchResult, Isolation, ListOffsetsRequest, OffsetQuery,
    OffsetSpec, PartitionFetchRequest, PartitionFetchResult, RequestContext, TopicDescription, TopicWatcher,
};
use engine::queue::Filter;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use wire::place::LogPosition;

use super::cursor::ResumeCursor;
use super::partition_read_state::{FetchFailure, PartitionReadState};
use super::pending_timestamp_lookups::{PendingTimestampLookups, TimestampLookupOutcome, offsets_for_times};
use crate::rest::framework::argument_lookup;
use crate::rest::last_n_records::{RecordChunkStream, find_newest};
use crate::rest::record_json::{RecordWithTopicPartition, TopicIdPrefix};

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

/// The position at which a reader starts.
#[derive(Debug, Clone)]
pub(crate) enum StartPosition {
    /// The same position in every partition.
    At(LogPosition),
    /// Resume from a cursor. A partition that is not in the cursor, or whose topic has been recreated since,
    /// starts at its first record.
    After(ResumeCursor),
}

/// The current start and end offsets of a partition, and the offsets for the requested timestamps.
struct PartitionBounds {
    first: u64,
    end: u64,
    timestamp_offsets: Vec<u64>,
}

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

    /// Adds partitions to read, up to `to` or indefinitely. `LogPosition::Before(n)` refers to the newest `n`
    /// records across all of them.
    pub(crate) async fn add(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
        to: Option<LogPosition>,
    ) -> Result<(), ApiError> {
        self.update_topic_ids(tps);
        let positions: Vec<LogPosition> = match start {
            StartPosition::At(position) => [Some(*position), to].into_iter().flatten().collect(),
            StartPosition::After(_) => to.into_iter().collect(),
        };
        let timestamps = self.timestamps(&positions);
        let bounds = query_bounds(&self.api, &self.context, tps, &timestamps).await?;
        let bounds = bounds.into_iter().collect::<Result<Vec<PartitionBounds>, ApiError>>()?;
        let start = &self.resolve_cursor_timestamps(tps, start).await?;
        self.add_with_bounds(tps, &bounds, start, to, &positions).await
    }

    /// Adds an offset range of a partition to read. The end is exclusive.
    pub(crate) fn add_range(&mut self, tp: TopicPartition, offsets: Range<u64>) {
        self.partitions.insert(tp, PartitionReadState::new(offsets.start, Some(offsets.end)));
    }

    /// Reads offset ranges to their ends, and skips records that were removed meanwhile.
    fn into_stream(mut self, ranges: Vec<(TopicPartition, Range<u64>)>) -> RecordChunkStream {
        for (tp, offsets) in ranges {
            self.add_range(tp, offsets);
        }
        Box::pin(futures::stream::try_unfold(self, |mut reader| async move {
            Ok(match reader.next(Instant::now()).await? {
                ReadEvent::Records(records) => Some((records, reader)),
                ReadEvent::MissedRange(_) => Some((Vec::new(), reader)),
                ReadEvent::CaughtUp | ReadEvent::Idle | ReadEvent::Done => None,
            })
        }))
    }

    /// Returns the unread offset range of each partition that has an end offset.
    pub(crate) fn remaining_ranges(&self) -> BTreeMap<TopicPartition, Range<u64>> {
        let to_range =
            |(tp, state): (&TopicPartition, &PartitionReadState)| Some((tp.clone(), state.next..state.end?));
        self.partitions.iter().filter_map(to_range).collect()
    }

    /// Returns `start` with the timestamps in its cursor resolved to offsets. A cursor has timestamps for
    /// partitions that had no leader when it was issued.
    async fn resolve_cursor_timestamps(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
    ) -> Result<StartPosition, ApiError> {
        let StartPosition::After(cursor) = start else { return Ok(start.clone()) };
        let id_prefix = |tp: &TopicPartition| self.topic_ids.get(&tp.topic).copied();
        let timestamps: BTreeMap<TopicPartition, i64> = tps
            .iter()
            .filter_map(|tp| Some((tp.clone(), cursor.start_timestamp(tp, id_prefix(tp))?)))
            .collect();
        let mut cursor = cursor.clone();
        if !timestamps.is_empty() {
            let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
            for item in self.api.records.list_offsets(&context, offsets_for_times(&timestamps)).await? {
                let tp = TopicPartition { topic: item.topic, partition: item.partition };
                cursor.set(tp.clone(), id_prefix(&tp), item.result?.offset.0);
            }
        }
        Ok(StartPosition::After(cursor))
    }

    /// Like [`MultiPartitionReader::add`], but with no end. A partition without a leader does not block the others; it is
    /// read once it has a leader.
    pub(crate) async fn follow(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
    ) -> Result<(), ApiError> {
        self.update_topic_ids(tps);
        let now_ms = self.api.access.now_ms();
        let positions: Vec<LogPosition> =
            if let StartPosition::At(position) = start { vec![*position] } else { Vec::new() };
        let found = query_bounds(&self.api, &self.context, tps, &self.timestamps(&positions)).await?;
        let (mut with_leader, mut known, mut failed) = (Vec::new(), Vec::new(), None);
        for (tp, found) in tps.iter().zip(found) {
            let id_prefix = self.topic_ids.get(&tp.topic).copied();
            let time = if let StartPosition::After(cursor) = start {
                cursor.start_timestamp(tp, id_prefix)
            } else {
                None
            };
            match (found, time) {
                (_, Some(from_ms)) => self.pending_seeks.insert(tp.clone(), from_ms),
                (Ok(bounds), None) => {
                    with_leader.push(tp.clone());
                    known.push(bounds);
                }
                (Err(error), None) if error.retriable() => {
                    self.follow_leaderless(tp, start, now_ms);
                    failed = Some(error);
                }
                (Err(error), None) => return Err(error),
            }
        }
        if failed.is_some() {
            self.errors.extend(failed.clone());
            // The error is already queued above, so record it as reported.
            _ = self.pending_seeks.dedup_error(failed);
        }
        self.add_with_bounds(&with_leader, &known, start, None, &positions).await
    }

    /// Adds a partition that currently has no leader. `now_ms` is when the client requested it.
    fn follow_leaderless(&mut self, tp: &TopicPartition, start: &StartPosition, now_ms: i64) {
        let from_ms = match start {
            StartPosition::After(cursor) => {
                let next = cursor.next_offset(tp, self.topic_ids.get(&tp.topic).copied());
                return self.add_from_offset(tp.clone(), next);
            }
            StartPosition::At(LogPosition::Earliest) => return self.add_from_offset(tp.clone(), None),
            StartPosition::At(LogPosition::Offset(offset)) => {
                self.partitions.insert(tp.clone(), PartitionReadState::new(*offset, None));
                return;
            }
            StartPosition::At(LogPosition::Time(ms)) => *ms,
            StartPosition::At(LogPosition::Ago(ms)) => argument_lookup::timestamp_ago(&self.api, *ms),
            StartPosition::At(LogPosition::Latest | LogPosition::Before(_)) => now_ms,
        };
        self.pending_seeks.insert(tp.clone(), from_ms);
    }

    /// Adds partitions whose bounds are known.
    async fn add_with_bounds(
        &mut self,
        tps: &[TopicPartition],
        bounds: &[PartitionBounds],
        start: &StartPosition,
        to: Option<LogPosition>,
        positions: &[LogPosition],
    ) -> Result<(), ApiError> {
        let mut newest: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for position in positions {
            if let LogPosition::Before(count) = position {
                let logs: Vec<_> = bounds.iter().map(|bounds| bounds.first..bounds.end).collect();
                let (api, context) = (&self.api, &self.context);
                let read = |ranges| Self::new(api.clone(), context.clone()).into_stream(ranges);
                newest.insert(*count, find_newest(read, tps, &logs, *count).await?);
            }
        }
        for (index, (tp, bounds)) in tps.iter().zip(bounds).enumerate() {
            let mut timestamps = bounds.timestamp_offsets.iter().copied();
            let mut offset = |position: LogPosition| {
                let requested = match position {
                    LogPosition::Earliest => bounds.first,
                    LogPosition::Latest => bounds.end,
                    LogPosition::Offset(offset) => offset,
                    LogPosition::Before(count) => {
                        *newest.get(&count).and_then(|starts| starts.get(index)).unwrap_or(&bounds.end)
                    }
                    LogPosition::Time(_) | LogPosition::Ago(_) => timestamps.next().unwrap_or(bounds.end),
                };
                requested.clamp(bounds.first, bounds.end.max(bounds.first))
            };
            let next = match start {
                StartPosition::At(position) => offset(*position),
                StartPosition::After(cursor) => {
                    let next = cursor.next_offset(tp, self.topic_ids.get(&tp.topic).copied());
                    let next = next.unwrap_or(bounds.first);
                    self.missed.extend(missed_range(tp, next, bounds.first));
                    next.max(bounds.first)
                }
            };
            let end = match to {
                // The cursor is past the end: either a new leader does not know its high watermark yet, or
                // the topic was recreated and is shorter. Reading one more record makes the leader resolve
                // which it is.
                Some(LogPosition::Latest) if next > bounds.end => Some(next.saturating_add(1)),
                to => to.map(&mut offset),
            };
            let state = PartitionReadState::new(next, end);
            self.partitions.insert(tp.clone(), state);
        }
        // The in-flight catch-up fetch does not include the new partitions.
        self.catch_up_fetch = None;
        self.refresh_metadata();
        Ok(())
    }

    /// Adds a partition to read indefinitely, from `next` or else from its first record.
    pub(crate) fn add_from_offset(&mut self, tp: TopicPartition, next: Option<u64>) {
        let state = PartitionReadState {
            is_contiguous: next.is_some(),
            ..PartitionReadState::new(next.unwrap_or(0), None)
        };
        self.partitions.insert(tp, state);
        self.catch_up_fetch = None;
        self.refresh_metadata();
    }

    /// Returns true if the partition is being read and `offset` is at or beyond its last known high
    /// watermark.
    pub(crate) fn is_beyond_end(&self, tp: &TopicPartition, offset: u64) -> bool {
        self.partitions.get(tp).and_then(|state| state.known_end).is_some_and(|end| offset >= end)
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
        let (api, request) = (self.api.clone(), fetch_request(&tps, wait, self.filter.clone()));
        let future = async move {
            let response = api.records.fetch(&context, request).await;
            (tps, response)
        };
        future.boxed()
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
        let (mut per_partition, mut failure, mut budget) = (Vec::new(), None, MAX_DECODED_BYTES);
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
            match result.and_then(|fetched| state.decode_fetched(&tp, known, &fetched, &mut budget)) {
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
                Err(error) if state.record_error(&error) => failure = Some(FetchFailure::Persistent(error)),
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

    /// Returns the timestamps of the time-based positions, in order.
    fn timestamps(&self, positions: &[LogPosition]) -> Vec<i64> {
        let time = |position: &LogPosition| match position {
            LogPosition::Time(ms) => Some(*ms),
            LogPosition::Ago(ms) => Some(argument_lookup::timestamp_ago(&self.api, *ms)),
            _ => None,
        };
        positions.iter().filter_map(time).collect()
    }
}

/// Returns the missed range if the `next` offset is before the partition's `first` available offset.
fn missed_range(tp: &TopicPartition, next: u64, first: u64) -> Option<DeletedUnreadRange> {
    let missed =
        || DeletedUnreadRange { topic: tp.topic.clone(), partition: tp.partition.0, from: next, to: first };
    (next < first).then(missed)
}

/// Returns the partitions whose leaders do not respond, each with its error.
pub(crate) async fn unavailable_partitions(
    api: &Api,
    context: &RequestContext,
    tps: &[TopicPartition],
) -> Result<Vec<(TopicPartition, ApiError)>, ApiError> {
    let found = query_bounds(api, context, tps, &[]).await?;
    Ok(tps.iter().zip(found).filter_map(|(tp, found)| Some((tp.clone(), found.err()?))).collect())
}

/// Queries the leaders for the bounds of each partition. A partition without a leader gets an error.
async fn query_bounds(
    api: &Api,
    context: &RequestContext,
    tps: &[TopicPartition],
    timestamps: &[i64],
) -> Result<Vec<Result<PartitionBounds, ApiError>>, ApiError> {
    let specs = [OffsetSpec::Earliest, OffsetSpec::Latest].into_iter();
    let specs: Vec<OffsetSpec> = specs.chain(timestamps.iter().copied().map(OffsetSpec::Timestamp)).collect();
    let query =
        |tp: &TopicPartition, spec| OffsetQuery { topic: tp.topic.clone(), partition: tp.partition, spec };
    let queries = tps.iter().flat_map(|tp| specs.iter().map(move |spec| query(tp, *spec))).collect();
    let request = ListOffsetsRequest { queries, linearizable: false };
    let context = context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
    let found = api.records.list_offsets(&context, request).await?;
    let bounds = found.chunks(specs.len()).map(|items| {
        let offsets = items.iter().map(|item| Ok(item.result.as_ref().map_err(ApiError::clone)?.offset.0));
        match offsets.collect::<Result<Vec<u64>, ApiError>>()?.as_slice() {
            [first, end, timestamp_offsets @ ..] => Ok(PartitionBounds {
                first: *first,
                end: *end,
                timestamp_offsets: timestamp_offsets.to_vec(),
            }),
            _ => Err(argument_lookup::missing_result()),
        }
    });
    Ok(bounds.collect())
}

fn fetch_request(tps: &[(TopicPartition, u64)], wait: Duration, filter: Option<Arc<Filter>>) -> FetchRequest {
    // Give every partition an equal share. Otherwise the records of a starved partition would arrive long
    // after others with the same timestamp.
    let max_bytes = MAX_PARTITION_FETCH_BYTES.min(MAX_FETCH_BYTES / tps.len().max(1));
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
        max_bytes: MAX_FETCH_BYTES,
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
