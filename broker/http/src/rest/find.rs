//! Searches a topic backwards, one page per request. The client sees the progress and can stop when it has
//! found enough.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use api::{BrokerState, PartitionDescription, RequestContext};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};
use wire::place::Place;

use super::cursor::Cursor;
use super::lookup;
use super::operation::{Answered, Asked, operations};
use super::query::Parameter;
use super::read::{PAGE, PAGE_BYTES};
use super::reader::{Reader, Reading, Start, silent};
use super::record::{Record, RecordDocument, TopicMark};
use super::search::{CONTAINS, FILTER, Filter, HEADER, KEY, PARTITION, TEXT, keep_wanted, partitions_of};
use crate::problem::Problem;

/// Approximate time to spend scanning for one page. `REQUEST_TIMEOUT` is the hard limit.
const PIECE_WITHIN: Duration = Duration::from_millis(700);
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// Factor by which the scan window grows in each round until the page is full.
const GROWTH: u64 = 4;
/// How long to wait for records when the rest of a range may contain only offsets that readers cannot see.
const PAUSE: Duration = Duration::from_millis(50);

const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "from",
        "The oldest position to search, in the same syntax as for reading (default: the start of the log)",
    ),
    Parameter::text(
        "to",
        "The position to search backwards from, in the same syntax, or the `next` value of the \
             previous response (default: the end of the log)",
    ),
    Parameter::number("limit", (1, 1_000), "Maximum number of records (default: 100)"),
    PARTITION,
    KEY,
    HEADER,
    CONTAINS,
    TEXT,
    FILTER,
];

operations! {
    "GET /api/v1/topics/{topic}/search"
        "Search records, newest first; repeat the request until `next` is null"
        => new(search), parameters(PARAMETERS);
}

/// One page of search results.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Found")]
struct Found {
    /// The matching records, newest first. The order is exact within a partition and approximate across
    /// partitions.
    messages: Vec<RecordDocument>,
    /// Number of records scanned.
    searched: u64,
    /// Number of records that remain to be scanned.
    left: u64,
    /// All records since this time (Unix time in milliseconds) have been scanned. Null if the search is
    /// complete or scanned no records.
    back_to_ms: Option<i64>,
    /// The `to` value for the next page, or null if the search is complete.
    next: Option<String>,
    /// Partitions that were skipped because they are currently unavailable.
    unread: Vec<Unread>,
}

/// A partition that is currently unavailable.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Unread")]
struct Unread {
    /// The partition index.
    partition: u32,
    /// Why the partition is unavailable.
    reason: String,
}

/// The offset ranges that remain to be searched.
struct Left {
    parts: BTreeMap<TopicPartition, Range<u64>>,
    /// The timestamp of the oldest record scanned in each partition.
    times: BTreeMap<TopicPartition, i64>,
}

/// Collects the newest matching records of a scan, up to a limit.
struct Newest<'a> {
    filter: &'a Filter,
    room: usize,
    /// The highest timestamp seen so far in each partition. Sorting by it preserves offset order even if
    /// timestamps are out of order.
    latest: BTreeMap<u32, i64>,
    kept: Vec<(i64, Record)>,
    /// The offset and timestamp of the newest match in each partition that did not fit.
    dropped: BTreeMap<u32, (u64, i64)>,
}

async fn search(asked: Asked) -> Result<Answered<Found>, Problem> {
    let context = asked.context.until(Instant::now() + ANSWER_WITHIN);
    let filter = Filter::of(&asked.query)?;
    let limit = asked.query.count("limit").unwrap_or(PAGE);
    let (mut left, mut cursor, mark, unread) = what_is_left(&asked, &context).await?;
    let whole = left.size();
    let (mut messages, mut bytes, mut wanted) = (Vec::new(), 0, limit as u64);
    // Start the budget only now, so that the scan makes progress however long the setup took.
    let until = Instant::now() + PIECE_WITHIN;
    while left.size() > 0 && messages.len() < limit && bytes < PAGE_BYTES && Instant::now() < until {
        let mut newest = Newest::with_room(limit - messages.len(), &filter);
        left.look(&asked, &context, wanted, &mut newest).await?;
        bytes += newest.kept.iter().map(|(_, record)| record.bytes()).sum::<usize>();
        messages.extend(newest.kept.iter().map(|(_, record)| RecordDocument::from(record)));
        wanted = wanted.saturating_mul(GROWTH);
    }
    for (at, part) in &left.parts {
        cursor.set(at.clone(), mark, part.end);
    }
    let open = left.parts.iter().filter(|(_, part)| !part.is_empty());
    let back_to_ms = open.filter_map(|(at, _)| left.times.get(at).copied()).max();
    let (searched, left) = (whole - left.size(), left.size());
    let next = (left > 0).then(|| cursor.to_string());
    Ok(Found { messages, searched, left, back_to_ms, next, unread }.into())
}

/// Returns the ranges that remain to be searched, the client's cursor, the topic's ID prefix and the
/// unavailable partitions.
async fn what_is_left(
    asked: &Asked,
    context: &RequestContext,
) -> Result<(Left, Cursor, Option<TopicMark>, Vec<Unread>), Problem> {
    let (api, query) = (&asked.api, &asked.query);
    let mut topic = lookup::topic(api, context, &asked.parameter("topic")).await?;
    api.begin_reading(context, &topic.name)?;
    keep_wanted(&mut topic, query)?;
    let mark = topic.id.map(TopicMark::from);
    let (cursor, to): (Cursor, Place) = match query.text("to") {
        Some(text) if Cursor::is_cursor(text) => (text.parse()?, Place::Latest),
        Some(text) => (Cursor::default(), lookup::place(text)?),
        None => (Cursor::default(), Place::Latest),
    };
    let from = query.text("from").map_or(Ok(Place::Earliest), lookup::place)?;
    // Skip partitions whose leader is missing or fenced. A request for them would block until a new leader is
    // elected.
    let down: Vec<BrokerId> = api.list_brokers(context).map_or_else(
        |_| Vec::new(),
        |brokers| brokers.iter().filter(|one| one.state == BrokerState::Fenced).map(|one| one.id).collect(),
    );
    let silence = |partition: &PartitionDescription| match partition.leader {
        None => Some("the partition has no leader".to_owned()),
        Some(leader) => {
            down.contains(&leader).then(|| format!("the partition leader (broker {leader}) is down"))
        }
    };
    let without = |one: &PartitionDescription| Some(Unread { partition: one.index.0, reason: silence(one)? });
    let mut unread: Vec<Unread> = topic.partitions.iter().filter_map(without).collect();
    topic.partitions.retain(|one| silence(one).is_none());
    let mut of = partitions_of(&topic)?;
    let mut reader = Reader::new(api.clone(), context.clone());
    if !of.is_empty() && reader.add(&of, &Start::At(from), Some(to)).await.is_err() {
        for (at, error) in silent(api, context, &of).await? {
            of.retain(|one| *one != at);
            unread.push(Unread { partition: at.partition.0, reason: error.message });
        }
        if !of.is_empty() {
            reader.add(&of, &Start::At(from), Some(to)).await?;
        }
    }
    let mut parts = reader.parts();
    for (at, part) in &mut parts {
        part.end = cursor.next_of(at, mark).map_or(part.end, |end| end.min(part.end)).max(part.start);
    }
    Ok((Left { parts, times: BTreeMap::new() }, cursor, mark, unread))
}

impl Left {
    fn size(&self) -> u64 {
        self.parts.values().map(|part| part.end - part.start).sum()
    }

    /// Scans about `window` of the newest remaining records. It scans at least `newest.capacity` per
    /// partition, so that the newest records overall are among them.
    async fn look(
        &mut self,
        asked: &Asked,
        context: &RequestContext,
        wanted: u64,
        newest: &mut Newest<'_>,
    ) -> Result<(), ApiError> {
        let (all, room) = (self.size().max(1), newest.room as u64);
        let mut reader = Reader::new(asked.api.clone(), context.clone());
        let mut begins = BTreeMap::new();
        for (at, part) in self.parts.iter().filter(|(_, part)| !part.is_empty()) {
            let size = part.end - part.start;
            // Split the window in proportion to the range sizes, so that all partitions are exhausted at the
            // same time.
            let share = u128::from(wanted) * u128::from(size) / u128::from(all);
            let begin = part.end - u64::try_from(share).unwrap_or(size).max(room).min(size);
            reader.add_part(at.clone(), begin..part.end);
            begins.insert(at.clone(), begin);
        }
        let mut oldest = BTreeMap::new();
        loop {
            match reader.next(Instant::now() + PAUSE).await? {
                Reading::Records(records) => {
                    for record in &records {
                        oldest.entry(record.partition).or_insert(record.record.timestamp_ms);
                    }
                    newest.take(records);
                }
                Reading::Done => break,
                Reading::Missed(_) | Reading::CaughtUp | Reading::Idle => {
                    if context.deadline <= Instant::now() {
                        return Err(ApiError::new(ErrorCode::Timeout, "search timed out"));
                    }
                }
            }
        }
        newest.trim();
        for (at, begin) in begins {
            let dropped = newest.dropped.get(&at.partition.0).copied();
            let oldest = oldest.get(&at.partition.0).copied();
            if let Some(time) = dropped.map(|(_, time)| time).or(oldest) {
                self.times.insert(at.clone(), time);
            }
            if let Some(part) = self.parts.get_mut(&at) {
                part.end = dropped.map_or(begin, |(offset, _)| offset + 1).max(part.start);
            }
        }
        Ok(())
    }
}

impl<'a> Newest<'a> {
    fn with_room(room: usize, filter: &'a Filter) -> Self {
        Self { filter, room, latest: BTreeMap::new(), kept: Vec::new(), dropped: BTreeMap::new() }
    }

    fn take(&mut self, records: Vec<Record>) {
        for record in records {
            let latest = self.latest.entry(record.partition).or_insert(i64::MIN);
            *latest = record.record.timestamp_ms.max(*latest);
            if self.filter.takes(&record) {
                self.kept.push((*latest, record));
            }
        }
        self.trim();
    }

    /// Sorts the matches newest first and drops the oldest ones beyond the record and byte limits.
    fn trim(&mut self) {
        self.kept
            .sort_by_key(|(time, record)| (Reverse(*time), record.partition, Reverse(record.record.offset)));
        let mut bytes = 0;
        let fits = |(at, (_, record)): (usize, &(i64, Record))| {
            let has_room = at == 0 || at < self.room && bytes < PAGE_BYTES;
            bytes += record.bytes();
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
    fn the_newest_stay_and_where_to_go_on_is_known() {
        let record = |partition, offset, timestamp_ms| {
            let (key, value, headers) = (None, None, Vec::new());
            let record = OwnedRecord { offset: Offset(offset), timestamp_ms, key, value, headers };
            Record { topic: "t".into(), mark: None, partition, record }
        };
        let filter = Filter::default();
        let mut newest = Newest::with_room(3, &filter);
        // The second record of partition 0 has an earlier timestamp than the first.
        newest.take([record(0, 5, 20), record(0, 6, 10), record(1, 1, 15), record(1, 2, 30)].into());
        newest.take([record(0, 7, 25)].into());
        let kept: Vec<_> = newest.kept.iter().map(|(_, one)| (one.partition, one.record.offset.0)).collect();
        assert_eq!(kept, [(1, 2), (0, 7), (0, 6)]);
        assert_eq!(newest.dropped, [(0, (5, 20)), (1, (1, 15))].into());
    }
}
