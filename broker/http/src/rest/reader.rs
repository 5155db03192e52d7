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
    Api, FetchItem, FetchRequest, Fetched, FetchedItem, Isolation, ListOffsetsRequest, NamedTopic,
    OffsetQuery, OffsetSpec, RequestContext, TopicChanges, TopicDescription,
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
use wire::place::Place;

use super::cursor::Cursor;
use super::late::{Found, Late, at_times};
use super::lookup;
use super::newest::{RecordStream, find_newest};
use super::record::{Record, TopicMark};
use super::span::{Span, Trouble};

/// Byte limit of one fetch across all partitions; `MAX_PARTITION_FETCH_BYTES` is the limit per partition. The
/// first batch is returned whatever its size.
const ROUND_BYTES: usize = 2 << 20;
const PARTITION_BYTES: usize = 128 << 10;
/// Maximum record bytes decoded from one fetch response, whose batches may decompress to many times their
/// size. The rest is fetched again.
const TAKEN_BYTES: usize = 32 << 20;
/// How long a leader waits for new records in a long-poll fetch.
const NEWS_WITHIN: Duration = Duration::from_secs(20);
/// Timeout for one request, in addition to its long-poll wait.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);
/// Minimum time between metadata refreshes, because the metadata of some clusters changes constantly.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A range of records that were deleted before they were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Missed")]
pub(super) struct Missed {
    /// The topic name.
    topic: String,
    /// The partition index.
    partition: u32,
    /// The first missing offset.
    from: u64,
    /// The next available offset.
    to: u64,
}

/// The result of one call to [`Reader::next`].
#[derive(Debug)]
pub(super) enum Reading {
    /// Records, in offset order within each partition.
    Records(Vec<Record>),
    /// The next records were deleted. Reading continues after them.
    Missed(Missed),
    /// All existing records have been read. Returned only once.
    CaughtUp,
    /// No records arrived before the deadline.
    Idle,
    /// There is nothing more to read, or the broker is stopping.
    Done,
}

/// Reads records from a set of partitions.
pub(super) struct Reader {
    api: Api,
    context: RequestContext,
    spans: BTreeMap<TopicPartition, Span>,
    /// The ID prefix of each topic, which identifies the topic that the offsets belong to.
    marks: BTreeMap<String, TopicMark>,
    asked: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// The in-flight fetch of all partitions. Used until the reader has caught up.
    round: Option<BoxFuture<'static, Answer>>,
    /// Partitions whose start offset has not been resolved yet.
    late: Late,
    /// Partitions whose next offset is no longer in the log.
    lost: Vec<TopicPartition>,
    /// Missed ranges and errors that have not been returned to the caller yet.
    missed: Vec<Missed>,
    errors: Vec<ApiError>,
    has_caught_up: bool,
    /// Whether partitions that are added to the topics later are read too.
    reads_new: bool,
    /// Whether topics, partitions or leaders may have changed since the last metadata refresh.
    is_outdated: bool,
    looked_at: Instant,
    changes: TopicChanges,
    /// A filter that the leaders apply, so that they send only matching records.
    pub(super) filter: Option<Arc<Filter>>,
}

/// The requested partitions with their fetch offsets, and the response.
type Answer = (Vec<(TopicPartition, u64)>, Result<Vec<FetchedItem>, ApiError>);

/// The position at which a reader starts.
#[derive(Debug, Clone)]
pub(super) enum Start {
    /// The same position in every partition.
    At(Place),
    /// Resume from a cursor. A partition that is not in the cursor, or whose topic has been recreated since,
    /// starts at its first record.
    After(Cursor),
}

/// The current start and end offsets of a partition, and the offsets for the requested timestamps.
struct Bounds {
    first: u64,
    end: u64,
    at_times: Vec<u64>,
}

impl Reader {
    /// Creates a reader with no partitions.
    pub(super) fn new(api: Api, context: RequestContext) -> Self {
        let (spans, asked, lost) = (BTreeMap::new(), FuturesUnordered::new(), Vec::new());
        let (has_caught_up, reads_new, is_outdated) = (false, false, false);
        Self {
            changes: api.topic_changes(),
            api,
            context,
            spans,
            marks: BTreeMap::new(),
            asked,
            round: None,
            late: Late::default(),
            lost,
            missed: Vec::new(),
            errors: Vec::new(),
            has_caught_up,
            reads_new,
            is_outdated,
            looked_at: Instant::now(),
            filter: None,
        }
    }

    /// Also reads partitions that are added to the reader's topics later.
    pub(super) fn read_new(&mut self) {
        self.reads_new = true;
        // Partitions may have been added since the topics were described.
        self.is_outdated = true;
    }

    /// Adds partitions to read, up to `to` or indefinitely. `Place::Before(n)` refers to the newest `n`
    /// records across all of them.
    pub(super) async fn add(
        &mut self,
        of: &[TopicPartition],
        start: &Start,
        to: Option<Place>,
    ) -> Result<(), ApiError> {
        self.recognise_all(of);
        let places: Vec<Place> = match start {
            Start::At(place) => [Some(*place), to].into_iter().flatten().collect(),
            Start::After(_) => to.into_iter().collect(),
        };
        let times = self.times(&places);
        let bounds = bounds(&self.api, &self.context, of, &times).await?;
        let bounds = bounds.into_iter().collect::<Result<Vec<Bounds>, ApiError>>()?;
        let start = &self.with_offsets(of, start).await?;
        self.place((of, &bounds), start, to, &places).await
    }

    /// Adds an offset range of a partition to read. The end is exclusive.
    pub(super) fn add_part(&mut self, at: TopicPartition, offsets: Range<u64>) {
        self.spans.insert(at, Span::new(offsets.start, Some(offsets.end)));
    }

    /// Reads offset ranges to their ends, and skips records that were removed meanwhile.
    fn into_stream(mut self, ranges: Vec<(TopicPartition, Range<u64>)>) -> RecordStream {
        for (at, offsets) in ranges {
            self.add_part(at, offsets);
        }
        Box::pin(futures::stream::try_unfold(self, |mut reader| async move {
            Ok(match reader.next(Instant::now()).await? {
                Reading::Records(records) => Some((records, reader)),
                Reading::Missed(_) => Some((Vec::new(), reader)),
                Reading::CaughtUp | Reading::Idle | Reading::Done => None,
            })
        }))
    }

    /// Returns the unread offset range of each partition that has an end offset.
    pub(super) fn parts(&self) -> BTreeMap<TopicPartition, Range<u64>> {
        let part = |(at, span): (&TopicPartition, &Span)| Some((at.clone(), span.next..span.end?));
        self.spans.iter().filter_map(part).collect()
    }

    /// Returns `start` with the timestamps in its cursor resolved to offsets. A cursor has timestamps for
    /// partitions that had no leader when it was issued.
    async fn with_offsets(&mut self, of: &[TopicPartition], start: &Start) -> Result<Start, ApiError> {
        let Start::After(cursor) = start else { return Ok(start.clone()) };
        let mark = |at: &TopicPartition| self.marks.get(&at.topic).copied();
        let times: BTreeMap<TopicPartition, i64> =
            of.iter().filter_map(|at| Some((at.clone(), cursor.time_of(at, mark(at))?))).collect();
        let mut cursor = cursor.clone();
        if !times.is_empty() {
            let context = self.context.until(Instant::now() + ANSWER_WITHIN);
            for item in self.api.list_offsets(&context, at_times(&times)).await? {
                let at = TopicPartition { topic: item.topic, partition: item.partition };
                cursor.set(at.clone(), mark(&at), item.result?.offset.0);
            }
        }
        Ok(Start::After(cursor))
    }

    /// Like [`Reader::add`], but with no end. A partition without a leader does not block the others; it is
    /// read once it has a leader.
    pub(super) async fn follow(&mut self, of: &[TopicPartition], start: &Start) -> Result<(), ApiError> {
        self.recognise_all(of);
        let now_ms = self.api.now_ms();
        let places: Vec<Place> = if let Start::At(place) = start { vec![*place] } else { Vec::new() };
        let found = bounds(&self.api, &self.context, of, &self.times(&places)).await?;
        let (mut with_leader, mut known, mut failed) = (Vec::new(), Vec::new(), None);
        for (at, found) in of.iter().zip(found) {
            let mark = self.marks.get(&at.topic).copied();
            let time = if let Start::After(cursor) = start { cursor.time_of(at, mark) } else { None };
            match (found, time) {
                (_, Some(from_ms)) => self.late.insert(at.clone(), from_ms),
                (Ok(bounds), None) => {
                    with_leader.push(at.clone());
                    known.push(bounds);
                }
                (Err(error), None) if error.retriable() => {
                    self.follow_later(at, start, now_ms);
                    failed = Some(error);
                }
                (Err(error), None) => return Err(error),
            }
        }
        if failed.is_some() {
            self.errors.extend(failed.clone());
            // The error is already queued above, so record it as reported.
            _ = self.late.news(failed);
        }
        self.place((&with_leader, &known), start, None, &places).await
    }

    /// Adds a partition that currently has no leader. `now_ms` is when the client requested it.
    fn follow_later(&mut self, at: &TopicPartition, start: &Start, now_ms: i64) {
        let from_ms = match start {
            Start::After(cursor) => {
                let next = cursor.next_of(at, self.marks.get(&at.topic).copied());
                return self.add_at(at.clone(), next);
            }
            Start::At(Place::Earliest) => return self.add_at(at.clone(), None),
            Start::At(Place::Offset(offset)) => {
                self.spans.insert(at.clone(), Span::new(*offset, None));
                return;
            }
            Start::At(Place::Time(ms)) => *ms,
            Start::At(Place::Ago(ms)) => lookup::ago(&self.api, *ms),
            Start::At(Place::Latest | Place::Before(_)) => now_ms,
        };
        self.late.insert(at.clone(), from_ms);
    }

    /// Adds partitions whose bounds are known.
    async fn place(
        &mut self,
        (of, bounds): (&[TopicPartition], &[Bounds]),
        start: &Start,
        to: Option<Place>,
        places: &[Place],
    ) -> Result<(), ApiError> {
        let mut newest: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for place in places {
            if let Place::Before(count) = place {
                let logs: Vec<_> = bounds.iter().map(|bounds| bounds.first..bounds.end).collect();
                let (api, context) = (&self.api, &self.context);
                let read = |ranges| Self::new(api.clone(), context.clone()).into_stream(ranges);
                newest.insert(*count, find_newest(read, of, &logs, *count).await?);
            }
        }
        for (number, (at, bounds)) in of.iter().zip(bounds).enumerate() {
            let mut times = bounds.at_times.iter().copied();
            let mut offset = |place: Place| {
                let wanted = match place {
                    Place::Earliest => bounds.first,
                    Place::Latest => bounds.end,
                    Place::Offset(offset) => offset,
                    Place::Before(count) => {
                        *newest.get(&count).and_then(|begins| begins.get(number)).unwrap_or(&bounds.end)
                    }
                    Place::Time(_) | Place::Ago(_) => times.next().unwrap_or(bounds.end),
                };
                wanted.clamp(bounds.first, bounds.end.max(bounds.first))
            };
            let next = match start {
                Start::At(place) => offset(*place),
                Start::After(cursor) => {
                    let next = cursor.next_of(at, self.marks.get(&at.topic).copied());
                    let next = next.unwrap_or(bounds.first);
                    self.missed.extend(missed(at, next, bounds.first));
                    next.max(bounds.first)
                }
            };
            let end = match to {
                // The cursor is past the end: either a new leader does not know its high watermark yet, or
                // the topic was recreated and is shorter. Reading one more record makes the leader resolve
                // which it is.
                Some(Place::Latest) if next > bounds.end => Some(next.saturating_add(1)),
                to => to.map(&mut offset),
            };
            let span = Span::new(next, end);
            self.spans.insert(at.clone(), span);
        }
        // The in-flight catch-up fetch does not include the new partitions.
        self.round = None;
        self.find_leaders();
        Ok(())
    }

    /// Adds a partition to read indefinitely, from `next` or else from its first record.
    pub(super) fn add_at(&mut self, at: TopicPartition, next: Option<u64>) {
        let span = Span { is_continued: next.is_some(), ..Span::new(next.unwrap_or(0), None) };
        self.spans.insert(at, span);
        self.round = None;
        self.find_leaders();
    }

    /// Returns true if the partition is being read and is known not to have reached `offset` yet.
    pub(super) fn is_beyond_end(&self, at: &TopicPartition, offset: u64) -> bool {
        self.spans.get(at).and_then(|span| span.known_end).is_some_and(|end| offset >= end)
    }

    /// Stops reading a partition.
    pub(super) fn remove(&mut self, at: &TopicPartition) {
        self.spans.remove(at);
        self.late.remove(at);
        let first = TopicPartition { topic: at.topic.clone(), partition: PartitionIndex(0) };
        if self.spans.range(first..).next().is_none_or(|(other, _)| other.topic != at.topic) {
            // That was the topic's last partition, so its ID is no longer needed.
            self.marks.remove(&at.topic);
        }
    }

    /// Returns true if the partition is being read.
    pub(super) fn reads(&self, at: &TopicPartition) -> bool {
        self.spans.contains_key(at) || self.late.contains(at)
    }

    /// Returns the current read position as a cursor.
    pub(super) fn cursor(&self) -> Cursor {
        let mut cursor = Cursor::default();
        for (at, span) in &self.spans {
            cursor.set(at.clone(), self.marks.get(&at.topic).copied(), span.next);
        }
        for (at, from_ms) in self.late.iter() {
            cursor.set_time(at.clone(), self.marks.get(&at.topic).copied(), from_ms);
        }
        cursor
    }

    /// Returns the next offset of each partition.
    pub(super) fn positions(&self) -> impl Iterator<Item = (TopicPartition, u64)> {
        self.spans.iter().map(|(at, span)| (at.clone(), span.next))
    }

    /// Returns true if records may remain between `cursor` and the end offsets.
    pub(super) fn has_more(&self, cursor: &Cursor) -> bool {
        let is_behind = |(at, span): (&TopicPartition, &Span)| {
            let next = cursor.next_of(at, self.marks.get(&at.topic).copied());
            span.end.is_none_or(|end| next.is_some_and(|next| next < end))
        };
        self.spans.iter().any(is_behind)
    }

    /// Returns the next records or another event. Waits for new records until `deadline`.
    ///
    /// # Errors
    /// A partition or topic cannot be read. The next call continues with the others.
    ///
    /// # Cancel safety
    /// Cancel safe: anything not returned is returned by the next call.
    pub(super) async fn next(&mut self, until: Instant) -> Result<Reading, ApiError> {
        self.is_outdated |= self.changes.next().now_or_never().is_some();
        if self.is_outdated && self.looked_at.elapsed() >= LOOK_EVERY {
            self.find_leaders();
        }
        if let Some(error) = self.errors.pop() {
            return Err(error);
        }
        if let Some(missed) = self.missed.pop() {
            return Ok(Reading::Missed(missed));
        }
        if self.spans.is_empty() {
            // No partition has been added yet, so do not report `CaughtUp`.
            return tokio::select! {
                found = self.late.next(&self.api, &self.context) => self.begin(found).map(|()| Reading::Idle),
                () = tokio::time::sleep_until(until) => Ok(Reading::Idle),
                () = self.api.stopping() => Ok(Reading::Done),
            };
        }
        if self.spans.values().all(Span::is_done) || self.api.is_stopping() {
            return Ok(Reading::Done);
        }
        if !self.has_caught_up {
            let records = self.read_on().await?;
            if let Some(missed) = self.missed.pop() {
                return Ok(Reading::Missed(missed));
            }
            self.has_caught_up = records.is_none();
            return Ok(records.map_or(Reading::CaughtUp, Reading::Records));
        }
        loop {
            if let Some(error) = self.errors.pop() {
                return Err(error);
            }
            self.return_to_log().await?;
            if let Some(missed) = self.missed.pop() {
                return Ok(Reading::Missed(missed));
            }
            self.ask();
            let (of, answered) = tokio::select! {
                Some(answer) = self.asked.next(), if !self.asked.is_empty() => answer,
                () = self.changes.next(), if !self.is_outdated => {
                    self.is_outdated = true;
                    continue;
                }
                () = tokio::time::sleep_until(self.looked_at + LOOK_EVERY), if self.is_outdated => {
                    self.find_leaders();
                    continue;
                }
                found = self.late.next(&self.api, &self.context) => {
                    self.begin(found)?;
                    continue;
                }
                () = tokio::time::sleep_until(until) => return Ok(Reading::Idle),
                () = self.api.stopping() => return Ok(Reading::Done),
            };
            let (records, trouble) = self.absorb(of, answered);
            match trouble {
                trouble if !records.is_empty() => {
                    self.errors.extend(trouble.and_then(Trouble::lasting));
                    return Ok(Reading::Records(records));
                }
                Some(Trouble::Lasting(error)) => return Err(error),
                Some(Trouble::Passing) => tokio::time::sleep(PAUSE).await,
                None => {}
            }
        }
    }

    /// Like [`Reader::fetch_all`], but returns `None` if no offset advanced. Offsets can advance without any
    /// records if the filter rejects them all.
    async fn read_on(&mut self) -> Result<Option<Vec<Record>>, ApiError> {
        let reached = |reader: &Self| reader.spans.values().map(|span| span.next).sum::<u64>();
        let before = reached(self);
        let records = self.read_all().await?;
        Ok(Some(records).filter(|records| !records.is_empty() || reached(self) != before))
    }

    /// Starts reading the partitions whose offsets were resolved, and returns the lookup error of any other.
    fn begin(&mut self, found: Found) -> Result<(), ApiError> {
        if !found.begun.is_empty() {
            self.spans.extend(found.begun.into_iter().map(|(at, next)| (at, Span::new(next, None))));
            self.find_leaders();
        }
        found.error.map_or(Ok(()), Err)
    }

    /// Fetches the available records of all partitions, up to the byte limit. Returns no records if a missed
    /// range must be reported first.
    async fn read_all(&mut self) -> Result<Vec<Record>, ApiError> {
        loop {
            self.return_to_log().await?;
            if !self.missed.is_empty() {
                return Ok(Vec::new());
            }
            let Some(round) = self.round() else { return Ok(Vec::new()) };
            let (of, answered) = round.await;
            self.round = None;
            let (records, trouble) = self.absorb(of, answered);
            match trouble {
                None if self.lost.is_empty() => return Ok(records),
                trouble if !records.is_empty() => {
                    self.errors.extend(trouble.and_then(Trouble::lasting));
                    return Ok(records);
                }
                Some(Trouble::Lasting(error)) => return Err(error),
                Some(Trouble::Passing) => tokio::time::sleep(PAUSE).await,
                None => {}
            }
        }
    }

    /// Returns the in-flight fetch of all partitions, and starts one if necessary. The fetch survives
    /// cancellation of [`Reader::next`]. Otherwise a client that sends something after every record would
    /// make the leaders read everything again each time.
    fn round(&mut self) -> Option<&mut BoxFuture<'static, Answer>> {
        if self.round.is_none() {
            let open = self.spans.iter().filter(|(_, span)| !span.is_done());
            let of: Vec<_> = open.map(|(at, span)| (at.clone(), span.next)).collect();
            self.round = (!of.is_empty()).then(|| self.fetch(of, Duration::ZERO));
        }
        self.round.as_mut()
    }

    /// Sends a long-poll fetch to each leader for its partitions that have no fetch in flight.
    fn ask(&mut self) {
        let mut by_leader: BTreeMap<Option<BrokerId>, Vec<(TopicPartition, u64)>> = BTreeMap::new();
        for (at, span) in self.spans.iter_mut().filter(|(_, span)| !span.is_asked && !span.is_done()) {
            span.is_asked = true;
            by_leader.entry(span.leader).or_default().push((at.clone(), span.next));
        }
        for of in by_leader.into_values() {
            self.asked.push(self.fetch(of, NEWS_WITHIN));
        }
    }

    /// Fetches the partitions from the given offsets.
    fn fetch(&self, of: Vec<(TopicPartition, u64)>, wait: Duration) -> BoxFuture<'static, Answer> {
        let context = self.context.until(Instant::now() + wait + ANSWER_WITHIN);
        let (api, request) = (self.api.clone(), request(&of, wait, self.filter.clone()));
        let asked = async move {
            let answered = api.fetch(&context, request).await;
            (of, answered)
        };
        asked.boxed()
    }

    /// Decodes a fetch response and advances the partitions. Returns the records and any failure.
    fn absorb(
        &mut self,
        of: Vec<(TopicPartition, u64)>,
        answered: Result<Vec<FetchedItem>, ApiError>,
    ) -> (Vec<Record>, Option<Trouble>) {
        let results: Vec<(Option<TopicMark>, Result<Fetched, ApiError>)> = match answered {
            Ok(items) => {
                let mark = |item: &FetchedItem| item.shape.map(|shape| TopicMark::from(shape.id));
                items.into_iter().map(|item| (mark(&item), item.result)).collect()
            }
            Err(error) => vec![(None, Err(error)); of.len()],
        };
        let (mut rows, mut trouble, mut left) = (Vec::new(), None, TAKEN_BYTES);
        for ((at, from), (mark, result)) in of.into_iter().zip(results) {
            // The partition may have been removed in the meantime, and even added again.
            let Some(span) = self.spans.get_mut(&at).filter(|span| span.next == from) else { continue };
            span.is_asked = false;
            let known = self.marks.get(&at.topic).copied();
            if TopicMark::differ(known, mark) {
                // The topic was deleted and recreated. Discard the response and fetch again from the start of
                // the new topic.
                trouble = trouble.or(Some(Trouble::Passing));
                continue;
            }
            match result.and_then(|fetched| span.take(&at, known, &fetched, &mut left)) {
                Ok(records) => {
                    span.trouble = None;
                    rows.push(records);
                }
                Err(error) if error.code == ErrorCode::OffsetOutOfRange => self.lost.push(at),
                Err(error) if error.code == ErrorCode::UnknownTopic => {
                    self.forget(&at.topic);
                    trouble = Some(Trouble::Lasting(error));
                }
                Err(error) if error.code == ErrorCode::UnknownPartition => {
                    self.remove(&at);
                    trouble = Some(Trouble::Lasting(error));
                }
                Err(error) if span.note(&error) => trouble = Some(Trouble::Lasting(error)),
                Err(_) => trouble = trouble.or(Some(Trouble::Passing)),
            }
        }
        if trouble.is_some() {
            self.find_leaders();
        }
        (in_order(rows), trouble)
    }

    /// Moves each partition whose offset is out of range to its log start offset.
    async fn return_to_log(&mut self) -> Result<(), ApiError> {
        if self.lost.is_empty() {
            return Ok(());
        }
        // If this fails, the partitions are fetched again and, unless they were deleted, are reported as out
        // of range again.
        let lost = std::mem::take(&mut self.lost);
        let bounds = bounds(&self.api, &self.context, &lost, &[]).await?;
        for (at, bounds) in lost.into_iter().zip(bounds) {
            // A partition whose leader did not respond is fetched again and reported as out of range again.
            if let (Some(span), Ok(bounds)) = (self.spans.get_mut(&at), bounds) {
                self.missed.extend(missed(&at, span.next, bounds.first).filter(|_| span.is_continued));
                span.next = bounds.first;
            }
        }
        Ok(())
    }

    /// Stops reading a deleted topic.
    fn forget(&mut self, topic: &str) {
        self.spans.retain(|at, _| at.topic != topic);
        self.marks.remove(topic);
    }

    /// Refreshes the partition leaders, and detects new partitions and deleted topics.
    fn find_leaders(&mut self) {
        (self.looked_at, self.is_outdated) = (Instant::now(), false);
        // If the leaders are unknown, a single fetch covers all partitions.
        for NamedTopic { name, result } in self.describe(self.spans.keys()) {
            let topic = match result {
                Ok(topic) => topic,
                Err(error) => {
                    // Ignore other errors: a broker that is isolated from the cluster cannot know whether the
                    // topic exists.
                    if error.code == ErrorCode::UnknownTopic {
                        self.forget(&name);
                        self.errors.push(error);
                    }
                    continue;
                }
            };
            self.recognise(&topic);
            for partition in topic.partitions {
                let at = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                if self.reads_new && !self.reads(&at) {
                    self.spans.insert(at.clone(), Span::new(0, None));
                    self.round = None;
                }
                if let Some(span) = self.spans.get_mut(&at) {
                    span.leader = partition.leader;
                }
            }
        }
    }

    /// Describes the topics of the given partitions. Returns an empty list on failure.
    fn describe<'a>(&self, of: impl Iterator<Item = &'a TopicPartition>) -> Vec<NamedTopic> {
        let names: BTreeSet<&String> = of.map(|at| &at.topic).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        if names.is_empty() {
            // An empty list would describe all topics.
            return Vec::new();
        }
        let context = self.context.until(Instant::now() + ANSWER_WITHIN);
        self.api.describe_topics(&context, &names).unwrap_or_default()
    }

    fn recognise_all(&mut self, of: &[TopicPartition]) {
        for topic in self.describe(of.iter()).into_iter().filter_map(|named| named.result.ok()) {
            self.recognise(&topic);
        }
    }

    /// Records the topic's ID. If the topic was recreated, restarts it at offset 0, because the offsets
    /// belong to the old topic.
    fn recognise(&mut self, topic: &TopicDescription) {
        let Some(mark) = topic.id.map(TopicMark::from) else { return };
        let known = self.marks.insert(topic.name.clone(), mark);
        if TopicMark::differ(known, Some(mark)) {
            for (_, span) in self.spans.iter_mut().filter(|(at, _)| at.topic == topic.name) {
                *span = Span::new(0, span.end);
            }
            self.round = None;
        }
    }

    /// Returns the timestamps of the time-based positions, in order.
    fn times(&self, places: &[Place]) -> Vec<i64> {
        let time = |place: &Place| match place {
            Place::Time(ms) => Some(*ms),
            Place::Ago(ms) => Some(lookup::ago(&self.api, *ms)),
            _ => None,
        };
        places.iter().filter_map(time).collect()
    }
}

/// Returns the missed range if the `next` offset is before the partition's `first` available offset.
fn missed(at: &TopicPartition, next: u64, first: u64) -> Option<Missed> {
    let missed = || Missed { topic: at.topic.clone(), partition: at.partition.0, from: next, to: first };
    (next < first).then(missed)
}

/// Returns the partitions whose leaders do not respond, each with its error.
pub(super) async fn silent(
    api: &Api,
    context: &RequestContext,
    of: &[TopicPartition],
) -> Result<Vec<(TopicPartition, ApiError)>, ApiError> {
    let found = bounds(api, context, of, &[]).await?;
    Ok(of.iter().zip(found).filter_map(|(at, found)| Some((at.clone(), found.err()?))).collect())
}

/// Queries the leaders for the bounds of each partition. A partition without a leader gets an error.
async fn bounds(
    api: &Api,
    context: &RequestContext,
    of: &[TopicPartition],
    times: &[i64],
) -> Result<Vec<Result<Bounds, ApiError>>, ApiError> {
    let specs = [OffsetSpec::Earliest, OffsetSpec::Latest].into_iter();
    let specs: Vec<OffsetSpec> = specs.chain(times.iter().copied().map(OffsetSpec::Timestamp)).collect();
    let query = |at: &TopicPartition, spec| OffsetQuery {
        topic: at.topic.clone(),
        partition: at.partition,
        at: spec,
    };
    let queries = of.iter().flat_map(|at| specs.iter().map(move |spec| query(at, *spec))).collect();
    let request = ListOffsetsRequest { queries, linearizable: false };
    let context = context.until(Instant::now() + ANSWER_WITHIN);
    let found = api.list_offsets(&context, request).await?;
    let bounds = found.chunks(specs.len()).map(|items| {
        let offsets = items.iter().map(|item| Ok(item.result.as_ref().map_err(ApiError::clone)?.offset.0));
        match offsets.collect::<Result<Vec<u64>, ApiError>>()?.as_slice() {
            [first, end, at_times @ ..] => {
                Ok(Bounds { first: *first, end: *end, at_times: at_times.to_vec() })
            }
            _ => Err(lookup::nothing()),
        }
    });
    Ok(bounds.collect())
}

fn request(of: &[(TopicPartition, u64)], wait: Duration, filter: Option<Arc<Filter>>) -> FetchRequest {
    // Give every partition an equal share. Otherwise the records of a starved partition would arrive long
    // after others with the same timestamp.
    let max_bytes = PARTITION_BYTES.min(ROUND_BYTES / of.len().max(1));
    let items = of.iter().map(|(at, next)| FetchItem {
        topic: at.topic.clone(),
        partition: at.partition,
        offset: Offset(*next),
        max_bytes,
        leader_epoch: None,
    });
    FetchRequest {
        items: items.collect(),
        min_bytes: 1,
        max_bytes: ROUND_BYTES,
        wait,
        isolation: Isolation::Committed,
        filter,
    }
}

/// Merges the records of several partitions by timestamp. Each partition stays in offset order even if its
/// timestamps are out of order.
fn in_order(rows: Vec<Vec<Record>>) -> Vec<Record> {
    let mut records: Vec<(i64, Record)> = Vec::with_capacity(rows.iter().map(Vec::len).sum());
    for row in rows {
        let mut latest = i64::MIN;
        records.extend(row.into_iter().map(|record| {
            latest = latest.max(record.record.timestamp_ms);
            (latest, record)
        }));
    }
    records.sort_by_key(|(time, _)| *time);
    records.into_iter().map(|(_, record)| record).collect()
}
