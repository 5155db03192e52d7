//! Searches a topic backwards, one page per request. The client sees the progress and can stop when it has
//! found enough.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use api::{BrokerState, DescribePartitionsRequest, OffsetGaps, PartitionDescription, RequestContext};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, TopicPartition};
use wire::place::LogPosition;

use super::cursor::ResumeCursor;
use super::multi_partition_reader::{MultiPartitionReader, ReadEvent, StartPosition};
use super::partition_bounds::unavailable_partitions;
use super::read_or_stream::{DEFAULT_PAGE_SIZE, MAX_PAGE_BYTES};
use super::read_session::{
    CONTAINS, FILTER, HEADER, KEY, PARTITION, RecordFilter, TEXT, partitions_of, retain_requested_partitions,
};
use crate::problem_json::HttpProblem;
use crate::rest::framework::argument_lookup;
use crate::rest::framework::operation_definition::{JsonResponse, RestRequest, operations};
use crate::rest::framework::query_params::ParameterSpec;
use crate::rest::last_n_records::window_start;
use crate::rest::record_json::{RecordDocument, RecordWithTopicPartition, TopicIdPrefix};
use crate::rest::schema_conversion::{DECODE, DECODE_CHUNK_RECORDS, RecordDecoder};

/// Approximate time to spend scanning for one page. `REQUEST_TIMEOUT` is the hard limit.
const PAGE_TIME_BUDGET: Duration = Duration::from_millis(700);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the brokers' local start offsets. An unresponsive follower must not use up the request.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Factor by which the scan window grows in each round until the page is full.
const WINDOW_GROWTH_FACTOR: u64 = 4;
/// How long to wait for records when the rest of a range may contain only offsets that readers cannot see.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

const PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "from",
        "The oldest position to search, in the same syntax as for reading (default: the start of the log)",
    ),
    ParameterSpec::text(
        "to",
        "The position to search backwards from, in the same syntax, or the `next` value of the \
             previous response (default: the end of the log)",
    ),
    ParameterSpec::number("limit", 1, 1_000, "Maximum number of records (default: 100)"),
    PARTITION,
    KEY,
    HEADER,
    CONTAINS,
    TEXT,
    FILTER,
    DECODE,
];

operations! {
    "GET /api/v1/topics/{topic}/search"
        "Search records, newest first; repeat the request until `next` is null"
        => new(search), parameters(PARAMETERS);
}

/// One page of search results.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Found")]
struct RecordSearchPage {
    /// The matching records, newest first. The order is exact within a partition and approximate across
    /// partitions.
    messages: Vec<RecordDocument>,
    /// Number of records scanned.
    searched: u64,
    /// Number of records that remain to be scanned.
    remaining: u64,
    /// Deprecated: use `remaining`.
    left: u64,
    /// All records since this time (Unix time in milliseconds) have been scanned. Null if the search is
    /// complete or scanned no records.
    searched_since_ms: Option<i64>,
    /// Deprecated: use `searched_since_ms`.
    back_to_ms: Option<i64>,
    /// The `to` value for the next page, or null if the search is complete.
    next: Option<String>,
    /// Partitions that were skipped because they are currently unavailable, or whose records in remote storage
    /// were left for a later page.
    unavailable: Vec<UnavailablePartition>,
    /// Deprecated: use `unavailable`.
    unread: Vec<UnavailablePartition>,
}

/// A partition that is currently unavailable.
#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Unread")]
struct UnavailablePartition {
    /// The partition index.
    partition: u32,
    /// Why the partition is unavailable.
    reason: String,
}

/// The offset ranges that remain to be searched.
struct UnsearchedOffsetRanges {
    ranges: BTreeMap<TopicPartition, Range<u64>>,
    /// Has the same keys as `ranges`.
    gaps: BTreeMap<TopicPartition, OffsetGaps>,
    /// The timestamp of the oldest record scanned in each partition.
    oldest_timestamps: BTreeMap<TopicPartition, i64>,
    /// The offsets below which this page does not scan, because remote storage has failed.
    local_starts: BTreeMap<TopicPartition, u64>,
}

/// Collects the newest matching records of a scan, up to a limit.
struct NewestMatchCollector<'a> {
    filter: &'a RecordFilter,
    capacity: usize,
    /// The highest timestamp seen so far in each partition. Sorting by it preserves offset order even if
    /// timestamps are out of order.
    max_timestamps: BTreeMap<u32, i64>,
    kept: Vec<(i64, RecordWithTopicPartition)>,
    /// The offset and timestamp of the newest match in each partition that did not fit.
    dropped: BTreeMap<u32, (u64, i64)>,
}

async fn search(req: RestRequest) -> Result<JsonResponse<RecordSearchPage>, HttpProblem> {
    let context = req.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
    let filter = RecordFilter::from_query(&req.query)?;
    let limit = req.query.count("limit").unwrap_or(DEFAULT_PAGE_SIZE);
    let (mut remaining, mut cursor, id_prefix, mut unavailable) = plan_search(&req, &context).await?;
    let total = remaining.size();
    let (mut messages, mut bytes, mut window) = (Vec::new(), 0, limit as u64);
    // Start the budget only now, so that the scan makes progress however long the setup took.
    let mut scan_deadline = Instant::now() + PAGE_TIME_BUDGET;
    while remaining.scannable().next().is_some()
        && messages.len() < limit
        && bytes < MAX_PAGE_BYTES
        && Instant::now() < scan_deadline
    {
        let mut newest = NewestMatchCollector::with_capacity(limit - messages.len(), &filter);
        if let Err(error) = remaining.scan(&req, &context, window, &mut newest).await {
            if error.code != ErrorCode::RemoteStorageUnavailable || !remaining.local_starts.is_empty() {
                return Err(error.into());
            }
            unavailable.extend(remaining.defer_remote_records(&req, &context).await?);
            // A page without progress would make the client repeat its request forever.
            let is_stuck = remaining.size() == total && remaining.scannable().next().is_none();
            if is_stuck || remaining.local_starts.is_empty() {
                return Err(error.into());
            }
            scan_deadline = Instant::now() + PAGE_TIME_BUDGET;
            continue;
        }
        bytes += newest.kept.iter().map(|(_, record)| record.estimated_size()).sum::<usize>();
        messages.extend(newest.kept.iter().map(|(_, record)| RecordDocument::from(record)));
        window = window.saturating_mul(WINDOW_GROWTH_FACTOR);
    }
    for (tp, range) in &remaining.ranges {
        cursor.set(tp.clone(), id_prefix, range.end);
    }
    let unfinished = remaining.ranges.iter().filter(|(_, range)| !range.is_empty());
    let back_to_ms = unfinished.filter_map(|(tp, _)| remaining.oldest_timestamps.get(tp).copied()).max();
    let (searched, remaining) = (total - remaining.size(), remaining.size());
    let next = (remaining > 0).then(|| cursor.to_string());
    Ok(RecordSearchPage {
        messages,
        searched,
        remaining,
        left: remaining,
        searched_since_ms: back_to_ms,
        back_to_ms,
        next,
        unread: unavailable.clone(),
        unavailable,
    }
    .into())
}

/// Returns the ranges that remain to be searched, the client's cursor, the topic's ID prefix and the
/// unavailable partitions.
async fn plan_search(
    req: &RestRequest,
    context: &RequestContext,
) -> Result<
    (UnsearchedOffsetRanges, ResumeCursor, Option<TopicIdPrefix>, Vec<UnavailablePartition>),
    HttpProblem,
> {
    let (api, query) = (&req.api, &req.query);
    let mut topic = argument_lookup::find_topic(api, context, &req.path_param("topic")).await?;
    api.records.authorize_fetch(context, &topic.name)?;
    retain_requested_partitions(&mut topic, query)?;
    let id_prefix = topic.id.map(TopicIdPrefix::from);
    let (cursor, to): (ResumeCursor, LogPosition) = match query.text("to") {
        Some(text) if ResumeCursor::is_cursor(text) => (text.parse()?, LogPosition::Latest),
        Some(text) => (ResumeCursor::default(), argument_lookup::parse_position(text)?),
        None => (ResumeCursor::default(), LogPosition::Latest),
    };
    let from = query.text("from").map_or(Ok(LogPosition::Earliest), argument_lookup::parse_position)?;
    // Skip partitions whose leader is missing or fenced. A request for them would block until a new leader is
    // elected.
    let fenced: Vec<BrokerId> = api.routing.list_brokers(context).map_or_else(
        |_| Vec::new(),
        |brokers| {
            brokers
                .iter()
                .filter(|broker| broker.state == BrokerState::Fenced)
                .map(|broker| broker.id)
                .collect()
        },
    );
    let unavailable_reason = |partition: &PartitionDescription| match partition.leader {
        None => Some("the partition has no leader".to_owned()),
        Some(leader) => {
            fenced.contains(&leader).then(|| format!("the partition leader (broker {leader}) is down"))
        }
    };
    let as_unavailable = |partition: &PartitionDescription| {
        Some(UnavailablePartition { partition: partition.index.0, reason: unavailable_reason(partition)? })
    };
    let mut unavailable: Vec<UnavailablePartition> =
        topic.partitions.iter().filter_map(as_unavailable).collect();
    topic.partitions.retain(|partition| unavailable_reason(partition).is_none());
    let mut partitions = partitions_of(&topic)?;
    let mut reader = MultiPartitionReader::new(api.clone(), context.clone());
    if !partitions.is_empty() && reader.add(&partitions, &StartPosition::At(from), Some(to)).await.is_err() {
        for (tp, error) in unavailable_partitions(api, context, &partitions).await? {
            partitions.retain(|other| *other != tp);
            unavailable.push(UnavailablePartition { partition: tp.partition.0, reason: error.message });
        }
        if !partitions.is_empty() {
            reader.add(&partitions, &StartPosition::At(from), Some(to)).await?;
        }
    }
    let mut ranges = reader.remaining_ranges();
    for (tp, range) in &mut ranges {
        range.end =
            cursor.next_offset(tp, id_prefix).map_or(range.end, |end| end.min(range.end)).max(range.start);
    }
    let gaps = ranges.keys().map(|tp| (tp.clone(), api.records.offset_gaps(tp))).collect_map();
    Ok((
        UnsearchedOffsetRanges {
            ranges,
            gaps,
            oldest_timestamps: BTreeMap::new(),
            local_starts: BTreeMap::new(),
        },
        cursor,
        id_prefix,
        unavailable,
    ))
}

impl UnsearchedOffsetRanges {
    fn size(&self) -> u64 {
        self.ranges.iter().map(|(tp, range)| self.count(tp, range)).sum()
    }

    fn count(&self, tp: &TopicPartition, range: &Range<u64>) -> u64 {
        self.gaps[tp].count_records(Offset(range.start)..Offset(range.end))
    }

    /// Returns the non-empty ranges that this page can still scan.
    fn scannable(&self) -> impl Iterator<Item = (&TopicPartition, Range<u64>)> {
        self.ranges.iter().filter_map(|(tp, range)| {
            let start = self.local_starts.get(tp).copied().unwrap_or(range.start);
            (start < range.end).then_some((tp, start..range.end))
        })
    }

    /// Limits this page to local records, and returns the affected partitions. Their remote records stay
    /// unsearched, so the next page tries them again.
    async fn defer_remote_records(
        &mut self,
        req: &RestRequest,
        context: &RequestContext,
    ) -> Result<Vec<UnavailablePartition>, ApiError> {
        let request =
            DescribePartitionsRequest { topic: Some(req.path_param("topic")), ..Default::default() };
        let context = context.with_deadline(Instant::now() + DESCRIBE_TIMEOUT);
        for replica in req.api.describe_partitions(&context, request).await? {
            let (tp, local_start) = (replica.topic_partition, replica.local_start.0);
            if self.ranges.get(&tp).is_some_and(|range| range.start < local_start.min(range.end)) {
                let highest = self.local_starts.entry(tp).or_default();
                *highest = local_start.max(*highest);
            }
        }
        let as_unavailable = |tp: &TopicPartition| UnavailablePartition {
            partition: tp.partition.0,
            reason: "a read from remote storage failed, so only local records are included".to_owned(),
        };
        Ok(self.local_starts.keys().map(as_unavailable).collect())
    }

    /// Scans about `window` of the newest remaining records. It scans at least `newest.capacity` per
    /// partition, so that the newest records overall are among them.
    async fn scan(
        &mut self,
        req: &RestRequest,
        context: &RequestContext,
        window: u64,
        newest: &mut NewestMatchCollector<'_>,
    ) -> Result<(), ApiError> {
        let total: u64 = self.scannable().map(|(tp, range)| self.count(tp, &range)).sum();
        let capacity = newest.capacity as u64;
        let mut reader = MultiPartitionReader::new(req.api.clone(), context.clone());
        let mut starts = BTreeMap::new();
        for (tp, range) in self.scannable() {
            let size = self.count(tp, &range);
            // Split the window in proportion to the range sizes, so that all partitions are exhausted at the
            // same time.
            let share = u128::from(window) * u128::from(size) / u128::from(total.max(1));
            let start =
                window_start(&range, u64::try_from(share).unwrap_or(size).max(capacity), &self.gaps[tp]);
            reader.add_range(tp.clone(), start..range.end);
            starts.insert(tp.clone(), start);
        }
        let mut oldest = BTreeMap::new();
        loop {
            match reader.next(Instant::now() + POLL_TIMEOUT).await? {
                ReadEvent::Records(records) => {
                    for record in &records {
                        oldest.entry(record.partition).or_insert(record.record.timestamp_ms);
                    }
                    let mut records = VecDeque::from(records);
                    while !records.is_empty() {
                        let chunk = RecordDecoder::from_request(req)
                            .decode_chunk(&mut records, DECODE_CHUNK_RECORDS)
                            .await;
                        newest.add(chunk);
                    }
                }
                ReadEvent::Done => break,
                ReadEvent::MissedRange(_) | ReadEvent::CaughtUp | ReadEvent::Idle => {
                    if context.deadline <= Instant::now() {
                        return Err(ApiError::new(ErrorCode::Timeout, "search timed out"));
                    }
                }
            }
        }
        newest.trim();
        for (tp, start) in starts {
            let dropped = newest.dropped.get(&tp.partition.0).copied();
            let oldest = oldest.get(&tp.partition.0).copied();
            if let Some(time) = dropped.map(|(_, time)| time).or(oldest) {
                self.oldest_timestamps.insert(tp.clone(), time);
            }
            if let Some(range) = self.ranges.get_mut(&tp) {
                range.end = dropped.map_or(start, |(offset, _)| offset + 1).max(range.start);
            }
        }
        Ok(())
    }
}

impl<'a> NewestMatchCollector<'a> {
    fn with_capacity(capacity: usize, filter: &'a RecordFilter) -> Self {
        Self { filter, capacity, max_timestamps: BTreeMap::new(), kept: Vec::new(), dropped: BTreeMap::new() }
    }

    fn add(&mut self, records: Vec<RecordWithTopicPartition>) {
        for record in records {
            let max_timestamp = self.max_timestamps.entry(record.partition).or_insert(i64::MIN);
            *max_timestamp = record.record.timestamp_ms.max(*max_timestamp);
            if self.filter.matches(&record) {
                self.kept.push((*max_timestamp, record));
            }
        }
        self.trim();
    }

    /// Sorts the matches newest first and drops the oldest ones beyond the record and byte limits.
    fn trim(&mut self) {
        self.kept
            .sort_by_key(|(time, record)| (Reverse(*time), record.partition, Reverse(record.record.offset)));
        let mut bytes = 0;
        let fits = |(index, (_, record)): (usize, &(i64, RecordWithTopicPartition))| {
            let has_room = index == 0 || index < self.capacity && bytes < MAX_PAGE_BYTES;
            bytes += record.estimated_size();
            has_room
        };
        let fitting = self.kept.iter().enumerate().map(fits).take_while(|fits| *fits).count();
        for (_, record) in self.kept.drain(fitting..) {
            let (offset, time) = (record.record.offset.0, record.record.timestamp_ms);
            let newest = self.dropped.entry(record.partition).or_insert((offset, time));
            *newest = (*newest).max((offset, time));
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::Offset;
    use wire::record::OwnedRecord;

    use super::*;

    #[test]
    fn newest_matches_are_kept_and_resume_offsets_recorded() {
        let record = |partition, offset, timestamp_ms| {
            let (key, value, headers) = (None, None, Vec::new());
            let record = OwnedRecord { offset: Offset(offset), timestamp_ms, key, value, headers };
            RecordWithTopicPartition {
                topic: "t".into(),
                id_prefix: None,
                partition,
                record,
                decoded: Default::default(),
            }
        };
        let filter = RecordFilter::default();
        let mut newest = NewestMatchCollector::with_capacity(3, &filter);
        // The second record of partition 0 has an earlier timestamp than the first.
        newest.add([record(0, 5, 20), record(0, 6, 10), record(1, 1, 15), record(1, 2, 30)].into());
        newest.add([record(0, 7, 25)].into());
        let kept: Vec<_> = newest
            .kept
            .iter()
            .map(|(_, kept_record)| (kept_record.partition, kept_record.record.offset.0))
            .collect();
        assert_eq!(kept, [(1, 2), (0, 7), (0, 6)]);
        assert_eq!(newest.dropped, [(0, (5, 20)), (1, (1, 15))].into());
    }
}
