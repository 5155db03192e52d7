//! Dead letters: writes records to a dead-letter topic (DLQ), and lists, redrives and drops them.
//!
//! The brokers keep an internal queue on each dead-letter topic. A dead letter that was redriven or dropped
//! is acknowledged in that queue and remains in the topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::Replica;
use engine::queue::{DispatcherInputRecord, OffsetRanges, PendingDeadLetter};
use engine::queue::{QueueDefinition, QueueId, QueueSettings};
use futures::future::{BoxFuture, join_all};
use mutant::Mutant;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, PartitionIndex, TopicId, TopicPartition};
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use crate::queues::QueueLayer;
use crate::queues::describe::QueueReportOptions;
use crate::queues::rejected_parts;
use crate::queues::runtime::actor::partition_leader_state::{not_leader_error, read_offsets};
use crate::schemas::validator::validation_deadline;
use crate::topics::reject_internal_topic;
use crate::{FetchRequest, Isolation, Operation, PartitionFetchRequest, RequestContext, UnencodedRecord};

pub(crate) use crate::queues::runtime::delayed_record_delivery::{EXPIRES_AT_HEADER, MAX_RESPONSE_BYTES};

const REASON_HEADER: &str = "altair-dlq-reason";
const ATTEMPTS_HEADER: &str = "altair-dlq-attempts";
const ERROR_HEADER: &str = "altair-dlq-error";
const ORIGIN_HEADER: &str = "altair-dlq-origin";
const QUEUE_HEADER: &str = "altair-dlq-queue";
const TIME_HEADER: &str = "altair-dlq-time";
const OMITTED_HEADER: &str = "altair-dlq-left-out";
/// Common prefix of the dead-letter headers.
const HEADER_PREFIX: &str = "altair-dlq-";

/// Name prefix of the internal queues on dead-letter topics.
const QUEUE_NAME_PREFIX: &str = "__letters/";
/// XOR mask that derives the id of the internal queue from the id of its dead-letter topic.
const QUEUE_ID_MASK: u128 = 0x6c65_7474_6572_7300_0000_0000_0000_0001;

/// Default number of dead letters per page.
const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 10_000;
/// Maximum number of dead-letter topics whose leaders are asked for their counts at a time.
const MAX_CONCURRENT_SUMMARIES: usize = 32;
/// Timeout for counting a queue's dead letters in a topic that other queues share.
const COUNT_SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes per fetch.
const MAX_FETCH_BYTES: usize = 1 << 20;
/// Number of dead letters that are redriven concurrently.
const REDRIVE_CONCURRENCY: usize = 256;
/// Redrive concurrency when some values are so large that they must be read from the original topic.
const LARGE_REDRIVE_CONCURRENCY: usize = 4;
/// Bytes of source records that are read at a time for dead-lettering, and the number of dead letters written
/// concurrently.
const SOURCE_READ_BYTES: usize = 4 << 20;
const WRITE_CONCURRENCY: usize = 64;

/// Selects dead letters to list, redrive or drop.
#[derive(Debug, Clone, Default)]
pub struct DeadLetterQuery {
    /// The dead-letter topic. If empty, a summary of all dead-letter topics is returned.
    pub topic: String,
    /// Filter by reason: `attempts`, `expired` or `rejected`. Empty matches all.
    pub reason: String,
    /// Filter by record key.
    pub key: Option<Vec<u8>>,
    /// Only records dead-lettered at or after this time, in Unix milliseconds; 0 means no bound.
    pub from_ms: i64,
    /// Only records dead-lettered before this time, in Unix milliseconds; 0 means no bound.
    pub until_ms: i64,
    /// Maximum number of dead letters to return; 0 means 100.
    pub limit: usize,
    /// Pagination cursor from the previous page; empty for the first page.
    pub after: String,
}

/// A page of dead letters, or a summary of the dead-letter topics.
#[derive(Debug, Clone, Default)]
pub struct DeadLetterListing {
    /// The dead-letter topics. Only set if the query names no topic.
    pub topics: Vec<DeadLetterTopicSummary>,
    /// The dead letters, oldest first within each partition.
    pub letters: Vec<DeadLetter>,
    /// Cursor for the next page; empty on the last page.
    pub next: String,
}

/// Whether a dead letter is still pending or has been redriven or dropped.
pub(crate) enum DeadLetterState {
    /// Neither redriven nor dropped yet.
    Pending,
    /// Redriven to this position at this time, in Unix milliseconds.
    Redriven(String, i64),
    /// Either redriven or dropped; it is not known which.
    Settled,
}

/// Summary of a dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterTopicSummary {
    /// The topic name.
    pub topic: String,
    /// Number of dead letters that have been neither redriven nor dropped.
    pub letters: u64,
    /// Names of the queues that use this dead-letter topic.
    pub queues: Vec<String>,
}

/// A record in a dead-letter topic, with its failure details.
#[derive(Debug, Clone, PartialEq)]
pub struct DeadLetter {
    /// Position of the dead letter, such as `orders.dlq/0@12`.
    pub id: String,
    /// The partition that stores the dead letter.
    pub topic_partition: TopicPartition,
    /// The dead letter's record, without the `altair-dlq-` headers. Only `altair-dlq-left-out` is kept, which
    /// marks an omitted value or record.
    pub record: OwnedRecord,
    /// Why the record was dead-lettered: `attempts`, `expired` or `rejected`.
    pub reason: String,
    /// Number of times the record was delivered.
    pub attempts: u32,
    /// The last error that a worker reported.
    pub error: String,
    /// Position of the original record, such as `orders/3@4711`.
    pub origin: String,
    /// The queue that dead-lettered the record.
    pub queue: String,
    /// When the record was dead-lettered, in Unix milliseconds.
    pub time_ms: i64,
}

/// A request to redrive dead letters to their original topics, or to drop them.
#[derive(Debug, Clone, Default)]
pub struct RedriveOrDropRequest {
    /// Selects the dead letters. Its `limit` and `after` are ignored.
    pub query: DeadLetterQuery,
    /// Restricts the selection to these ids. Empty selects all that match the query.
    pub ids: Vec<String>,
    /// True to redrive the dead letters, false to drop them.
    pub redrive: bool,
    /// Only count the matching dead letters; change nothing.
    pub dry_run: bool,
}

/// The internal queues of all dead-letter topics that are in use.
pub(crate) fn dlq_queues(image: &MetadataImage) -> Vec<Arc<QueueDefinition>> {
    let mut names: Vec<&String> =
        image.queues.values().filter_map(|queue| queue.settings.dead_letters.as_ref()).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().filter_map(|name| image.topic(name)).map(|topic| dlq_queue(topic)).collect()
}

/// The internal queue on a dead-letter topic. It tracks which dead letters are settled for as long as the
/// topic exists.
pub(crate) fn dlq_queue(topic: &Topic) -> Arc<QueueDefinition> {
    let topics = Subscription { topics: [topic.name.clone()].into(), ..Subscription::default() };
    Arc::new(QueueDefinition {
        id: queue_id(topic.id),
        name: GroupId(format!("{QUEUE_NAME_PREFIX}{}", topic.name)),
        version: 1,
        created_ms: topic.created_ms,
        settings: QueueSettings { topics, ..QueueSettings::default() },
    })
}

/// The id of the internal queue on a dead-letter topic.
pub(crate) fn queue_id(topic: TopicId) -> QueueId {
    QueueId(Uuid::from_u128(topic.0.as_u128() ^ QUEUE_ID_MASK))
}

/// Looks up the internal queue on a dead-letter topic by its queue name.
pub(crate) fn dlq_queue_by_name(image: &MetadataImage, name: &str) -> Option<Arc<QueueDefinition>> {
    image.topic(name.strip_prefix(QUEUE_NAME_PREFIX)?).map(|topic| dlq_queue(topic))
}

/// The source of a dead-lettered record: its partition, the leader replica, and the queue's seek count.
pub(crate) type DeadLetterSourcePartition<'a> = (&'a TopicPartition, &'a Replica, u32);

/// Writes dead letters for these records, exactly once even if retried. Returns the result for each record.
pub(crate) async fn write_dead_letters(
    api: &QueueLayer,
    queue: &QueueDefinition,
    source: DeadLetterSourcePartition<'_>,
    mut dead: Vec<PendingDeadLetter>,
) -> Vec<(PendingDeadLetter, Result<(), ApiError>)> {
    dead.sort_unstable_by_key(|dead| dead.offset);
    let offsets: Vec<u64> = dead.iter().map(|dead| dead.offset).collect();
    let (mut dead, mut results) = (dead.into_iter(), Vec::with_capacity(offsets.len()));
    while let Some(remaining) = offsets.get(results.len()..).filter(|remaining| !remaining.is_empty()) {
        let (records, scanned) =
            match read_offsets(source.1, remaining, SOURCE_READ_BYTES, source.1.remote_read_wait()).await {
                Ok(loaded) => loaded,
                Err(error) => {
                    results.extend(dead.by_ref().map(|dead| (dead, Err(error.clone()))));
                    break;
                }
            };
        let chunk_end = results.len() + scanned;
        while results.len() < chunk_end {
            let count = (chunk_end - results.len()).min(WRITE_CONCURRENCY);
            let written = dead.by_ref().take(count).map(|dead| async {
                let found = records.binary_search_by_key(&dead.offset, |record| record.offset.0);
                let record = found.ok().and_then(|index| records.get(index)).map(Arc::as_ref);
                let result = write_one(api, queue, source, &dead, record).await;
                (dead, result)
            });
            results.extend(join_all(written).await);
        }
    }
    results
}

/// Writes one dead letter. `record` is `None` if compaction or retention has removed it: the letter then has
/// only the dead-letter headers.
async fn write_one(
    api: &QueueLayer,
    queue: &QueueDefinition,
    (tp, replica, seeks): DeadLetterSourcePartition<'_>,
    dead: &PendingDeadLetter,
    record: Option<&OwnedRecord>,
) -> Result<(), ApiError> {
    let Some(topic) = &queue.settings.dead_letters else { return Ok(()) };
    // The source may itself be a dead-letter topic.
    let record = record.map(rejected_parts::restore);
    let record = record.as_ref();
    let header = |name: &str, value: String| (name.to_owned(), Bytes::from(value));
    // Drop the expiry header: the dead-letter topic's retention decides how long a dead letter is kept.
    let mut headers: Vec<(String, Bytes)> =
        record.into_iter().flat_map(original_headers).filter(|(name, _)| name != EXPIRES_AT_HEADER).collect();
    headers.push(header(REASON_HEADER, dead.cause.name().to_owned()));
    headers.push(header(ATTEMPTS_HEADER, dead.attempts.to_string()));
    headers.push(header(ERROR_HEADER, dead.error.as_deref().unwrap_or_default().to_owned()));
    headers.push(header(ORIGIN_HEADER, format!("{tp}@{}", dead.offset)));
    headers.push(header(QUEUE_HEADER, queue.name.0.clone()));
    headers.push(header(TIME_HEADER, api.access.now_ms().to_string()));
    if record.is_none() {
        headers.push(header(OMITTED_HEADER, "record".to_owned()));
    }
    let mut letter = UnencodedRecord {
        key: record.and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value.clone()),
        headers,
        ..UnencodedRecord::default()
    };
    rejected_parts::move_to_headers(&api.records, topic, &mut letter);
    let epoch = if mutant::is_active(Mutant::DeadLettersRepeat) { replica.leader_epoch().0 } else { 0 };
    let key = format!("letter:{}:{}:{}:{seeks}:{epoch}", queue.id.0, replica.group(), dead.offset);
    match api.records.write_internal_record(topic, None, letter.clone(), (&key, record)).await {
        // The record was compressed, or the dead-letter topic has a lower size limit than the source topic.
        // Omit the value; the origin header says where to find it.
        Err(error) if is_too_large(&error) && record.is_some() => {
            letter.value = None;
            letter.headers.retain(|(name, _)| name != rejected_parts::VALUE_HEADER);
            letter.headers.push(header(OMITTED_HEADER, "value".to_owned()));
            api.records.write_internal_record(topic, None, letter, (&key, record)).await.map(drop)
        }
        written => written.map(drop),
    }
}

/// True if the record is a dead letter.
pub(crate) fn is_dead_letter(record: &OwnedRecord) -> bool {
    record.headers.iter().any(|(name, _)| name == REASON_HEADER)
}

fn is_too_large(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::RecordTooLarge | ErrorCode::RequestTooLarge)
}

/// The headers that a record had before it was dead-lettered.
fn original_headers(record: &OwnedRecord) -> impl Iterator<Item = (String, Bytes)> + '_ {
    record.headers.iter().filter(|(name, _)| !name.starts_with(HEADER_PREFIX)).cloned()
}

/// True if the value was too large for the dead letter, or the record was already removed.
fn lacks_value(letter: &DeadLetter) -> bool {
    letter.record.headers.iter().any(|(name, _)| name == OMITTED_HEADER)
}

/// True for headers that are shown with a dead letter's record: the original ones, and the marker for an
/// omitted value.
fn is_visible_header(name: &str) -> bool {
    !name.starts_with(HEADER_PREFIX) || name == OMITTED_HEADER
}

impl DeadLetter {
    fn from_record(topic: &str, partition: PartitionIndex, record: &OwnedRecord) -> Self {
        let header = |name: &str| {
            let found = record.headers.iter().rev().find(|(header_name, _)| header_name == name);
            found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()).unwrap_or_default()
        };
        let errors = [header(ERROR_HEADER), header(rejected_parts::VIOLATION_HEADER)];
        Self {
            id: format!("{topic}/{partition}@{}", record.offset),
            topic_partition: TopicPartition { topic: topic.to_owned(), partition },
            reason: header(REASON_HEADER),
            attempts: header(ATTEMPTS_HEADER).parse().unwrap_or_default(),
            error: errors.into_iter().filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; "),
            origin: header(ORIGIN_HEADER),
            queue: header(QUEUE_HEADER),
            time_ms: header(TIME_HEADER).parse().unwrap_or(record.timestamp_ms),
            record: OwnedRecord {
                headers: record.headers.iter().filter(|(name, _)| is_visible_header(name)).cloned().collect(),
                ..rejected_parts::restore(record)
            },
        }
    }

    fn matches(&self, query: &DeadLetterQuery, ids: &[String]) -> bool {
        let in_time_range = (query.from_ms == 0 || self.time_ms >= query.from_ms)
            && (query.until_ms == 0 || self.time_ms < query.until_ms);
        in_time_range
            && (query.reason.is_empty() || self.reason == query.reason)
            && query.key.as_ref().is_none_or(|key| self.record.key.as_deref() == Some(key.as_slice()))
            && (ids.is_empty() || ids.contains(&self.id))
    }
}

/// The topic as a one-element list, or an empty list if the name is empty.
fn topic_if_set(topic: &str) -> Vec<&str> {
    Some(topic).filter(|topic| !topic.is_empty()).into_iter().collect()
}

/// A position in a dead-letter topic: partition and offset.
type DeadLetterCursor = (PartitionIndex, u64);

/// The topic and partition named in a dead letter's origin header.
fn parse_origin(letter: &DeadLetter) -> Result<(&str, &str), ApiError> {
    let origin = letter.origin.rsplit_once('@').and_then(|(tp, _)| tp.rsplit_once('/'));
    origin.ok_or_else(|| {
        ApiError::new(
            ErrorCode::Conflict,
            format!("dead letter {} has no valid header with the position of its original record", letter.id),
        )
    })
}

impl QueueLayer {
    /// Lists the dead letters that have been neither redriven nor dropped, or a summary of the dead-letter
    /// topics.
    ///
    /// # Errors
    /// `UnknownTopic`; `NoDeadLetterTopic` if no queue uses the topic as its dead-letter topic and no
    /// partition leader reports state from an earlier use.
    pub fn dead_letters(
        &self,
        context: &RequestContext,
        query: DeadLetterQuery,
    ) -> BoxFuture<'_, Result<DeadLetterListing, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::ListDeadLetters, &topic_if_set(&query.topic)),
            async move {
                if query.topic.is_empty() {
                    let mut topics = self.dead_letter_topics(deadline).await;
                    topics.retain(|topic| {
                        self.access.is_allowed(&context, Operation::ListDeadLetters, &topic.topic)
                    });
                    return Ok(DeadLetterListing { topics, ..DeadLetterListing::default() });
                }
                let limit = if query.limit == 0 { DEFAULT_LIMIT } else { query.limit.min(MAX_LIMIT) };
                let from = parse_cursor(&query.after)?;
                let (letters, next) = self.pending_letters(&query, (&[], from, limit), deadline).await?;
                let next =
                    next.map(|(partition, offset)| format!("{partition}@{offset}")).unwrap_or_default();
                Ok(DeadLetterListing { topics: Vec::new(), letters, next })
            },
        )
    }

    /// Finds the dead letter for a record of a queue, and its state. Scans all dead letters, because settled
    /// ones remain in the topic.
    pub(crate) async fn find_dead_letter(
        &self,
        queue: &QueueDefinition,
        tp: &TopicPartition,
        offset: Offset,
        deadline: Instant,
    ) -> Option<(DeadLetter, DeadLetterState)> {
        let image = self.access.deps().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let report_query = QueueReportOptions { with_acked: true, ..QueueReportOptions::default() };
        let reports = self.leader_reports(&self::dlq_queue(topic), &report_query, deadline).await;
        let origin = format!("{tp}@{offset}");
        let is_match = |letter: &DeadLetter| letter.queue == queue.name.0 && letter.origin == origin;
        for partition in &topic.partitions {
            let dlq_tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
            let Some((status, acked)) = reports.iter().find_map(|report| report.partitions.get(&dlq_tp))
            else {
                continue;
            };
            let mut next = 0;
            while next < status.last_stable_offset && Instant::now() < deadline {
                let (records, next_offset) =
                    self.read_unacked(&dlq_tp, next, &OffsetRanges::default(), deadline).await.ok()?;
                let letters = records
                    .iter()
                    .map(|record| DeadLetter::from_record(&topic.name, partition.index, record));
                if let Some(letter) = letters.into_iter().find(is_match) {
                    let is_pending =
                        letter.record.offset.0 >= status.floor && !acked.contains(letter.record.offset.0);
                    let state = if is_pending {
                        DeadLetterState::Pending
                    } else {
                        self.settled_state(&letter, tp, offset, deadline).await
                    };
                    return Some((letter, state));
                }
                if next_offset <= next {
                    break;
                }
                next = next_offset;
            }
        }
        None
    }

    /// Determines whether a settled dead letter was redriven, by searching the original partition for an
    /// identical record that follows the original and is not older than the dead letter.
    async fn settled_state(
        &self,
        letter: &DeadLetter,
        tp: &TopicPartition,
        offset: Offset,
        deadline: Instant,
    ) -> DeadLetterState {
        let headers = || original_headers(&letter.record).filter(|(name, _)| name != EXPIRES_AT_HEADER);
        let mut next = offset.0 + 1;
        while Instant::now() < deadline {
            let Ok((records, next_offset)) =
                self.read_unacked(tp, next, &OffsetRanges::default(), deadline).await
            else {
                break;
            };
            let is_copy = |record: &&OwnedRecord| {
                record.timestamp_ms >= letter.time_ms
                    && record.key == letter.record.key
                    && (record.value == letter.record.value || lacks_value(letter))
                    && headers().eq(original_headers(record))
            };
            if let Some(redriven) = records.iter().find(is_copy) {
                return DeadLetterState::Redriven(format!("{tp}@{}", redriven.offset), redriven.timestamp_ms);
            }
            if next_offset <= next {
                break;
            }
            next = next_offset;
        }
        DeadLetterState::Settled
    }

    /// Counts the dead letters of a queue that have been neither redriven nor dropped. `None` if the count is
    /// unavailable: the queue has no dead-letter topic, a leader of that topic does not respond, or other queues
    /// share it and it holds too many dead letters to scan.
    pub(crate) async fn count_dead_letters(&self, queue: &QueueDefinition, deadline: Instant) -> Option<u64> {
        let image = self.access.deps().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let status = self.partition_statuses(&self::dlq_queue(topic), deadline).await;
        if status.len() < topic.partitions.len() {
            return None;
        }
        let total: u64 = status.values().map(|status| status.backlog).sum();
        let uses_topic =
            |other: &&Arc<QueueDefinition>| other.settings.dead_letters.as_ref() == Some(&topic.name);
        if total == 0 || image.queues.values().filter(uses_topic).count() == 1 {
            return Some(total);
        }
        if total > MAX_LIMIT as u64 {
            return None;
        }
        let query = DeadLetterQuery { topic: topic.name.clone(), ..DeadLetterQuery::default() };
        let from = (PartitionIndex(0), 0);
        let until = deadline.min(Instant::now() + COUNT_SCAN_TIMEOUT);
        let scan = self.pending_letters(&query, (&[], from, MAX_LIMIT), until);
        let (letters, next) = timeout_at(until, scan).await.ok()?.ok()?;
        let count = letters.iter().filter(|letter| letter.queue == queue.name.0).count();
        next.is_none().then_some(count as u64)
    }

    async fn dead_letter_topics(&self, deadline: Instant) -> Vec<DeadLetterTopicSummary> {
        let image = self.access.deps().metadata.image();
        let summarize = async |queue: Arc<QueueDefinition>| {
            let topic = queue.settings.topics.topics.first().cloned()?;
            let status = self.partition_statuses(&queue, deadline).await;
            let uses_topic =
                |other: &&Arc<QueueDefinition>| other.settings.dead_letters.as_ref() == Some(&topic);
            Some(DeadLetterTopicSummary {
                letters: status.values().map(|status| status.backlog).sum(),
                queues: image.queues.values().filter(uses_topic).map(|queue| queue.name.0.clone()).collect(),
                topic,
            })
        };
        let mut topics = Vec::new();
        for queues in Vec::from_iter(dlq_queues(&image)).chunks(MAX_CONCURRENT_SUMMARIES) {
            topics.extend(join_all(queues.iter().cloned().map(&summarize)).await.into_iter().flatten());
        }
        topics
    }

    /// Redrives dead letters to their original topics, or drops them. Returns the number of dead letters
    /// affected.
    ///
    /// # Errors
    /// Same as [`QueueLayer::dead_letters`]. Dead letters that were settled before an error stay settled.
    pub fn settle_dead_letters(
        &self,
        context: &RequestContext,
        request: RedriveOrDropRequest,
    ) -> BoxFuture<'_, Result<u64, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::SettleDeadLetters, &[&request.query.topic]),
            async move {
                let (mut from, mut settled) = ((PartitionIndex(0), 0), 0);
                let (mut request, mut not_redriven) = (request, None);
                if request.query.until_ms == 0 {
                    // Exclude records that are dead-lettered again during this request; they are new dead
                    // letters.
                    request.query.until_ms = self.access.now_ms().saturating_add(1);
                }
                let queue = dlq_queue(
                    self.routing.topic(&self.access.deps().metadata.image(), &request.query.topic)?,
                );
                loop {
                    let page = (request.ids.as_slice(), from, MAX_LIMIT);
                    let (letters, next) = self.pending_letters(&request.query, page, deadline).await?;
                    // The origin header may be forged, so authorize the write to the topic that it names.
                    for letter in letters.iter().filter(|_| request.redrive) {
                        let (topic, _) = parse_origin(letter)?;
                        reject_internal_topic(topic)?;
                        self.access.authorize(&context, Operation::Produce, topic)?;
                    }
                    let concurrency = if letters.iter().any(lacks_value) {
                        LARGE_REDRIVE_CONCURRENCY
                    } else {
                        REDRIVE_CONCURRENCY
                    };
                    for chunk in letters.chunks(concurrency).filter(|_| !request.dry_run) {
                        match self.settle_chunk(&queue, chunk, request.redrive, deadline).await {
                            // A letter whose value is gone or invalid stays pending, and must not block the letters after it.
                            Err(error)
                                if matches!(
                                    error.code,
                                    ErrorCode::OffsetOutOfRange | ErrorCode::SchemaViolation
                                ) =>
                            {
                                not_redriven = Some(error)
                            }
                            result => result?,
                        }
                    }
                    settled += u64::try_from(letters.len()).unwrap_or(u64::MAX);
                    match next {
                        Some(next) => from = next,
                        None => return not_redriven.map_or(Ok(settled), Err),
                    }
                }
            },
        )
    }

    /// Settles dead letters of one topic. Those that were redriven successfully are acknowledged even if
    /// others failed.
    async fn settle_chunk(
        &self,
        queue: &QueueDefinition,
        letters: &[DeadLetter],
        redrive: bool,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let sent = letters.iter().map(|letter| async move {
            let sent = if redrive { self.redrive_letter(queue, letter, deadline).await } else { Ok(()) };
            (letter, sent)
        });
        let (mut acked, mut failure) = (BTreeMap::<TopicPartition, Vec<u64>>::new(), None);
        for (letter, sent) in join_all(sent).await {
            match sent {
                Ok(()) => {
                    acked.entry(letter.topic_partition.clone()).or_default().push(letter.record.offset.0)
                }
                Err(error) => failure = Some(error),
            }
        }
        for (tp, offsets) in acked {
            self.force_ack(&queue.name.0, &tp, offsets, deadline).await?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Redrives a dead letter to its original partition, or to any partition of the topic if that one no
    /// longer exists. The expiry header is removed, because a redrive means that the record is still wanted.
    async fn redrive_letter(
        &self,
        queue: &QueueDefinition,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (topic, partition) = parse_origin(letter)?;
        let image = self.access.deps().metadata.image();
        let partition = partition.parse().ok().map(PartitionIndex);
        let partition = partition
            .filter(|index| image.topic(topic).is_some_and(|topic| topic.partition(*index).is_some()));
        let OwnedRecord { key, mut value, mut headers, offset, .. } = letter.record.clone();
        if lacks_value(letter) {
            value = self.read_omitted_value(letter, deadline).await?;
        }
        headers.retain(|(name, _)| name != EXPIRES_AT_HEADER && name != OMITTED_HEADER);
        let record = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        self.records.validate_schemas(topic, std::slice::from_ref(&record), validation_deadline())?;
        // The key includes the queue id, because a recreated dead-letter topic reuses the same offsets.
        let dedup_key = format!("again:{}:{}@{offset}", queue.id.0, letter.topic_partition.partition);
        self.records
            .write_internal_record(topic, partition, record, (&dedup_key, Some(&letter.record)))
            .await
            .map(drop)
    }

    /// Reads a value that was omitted from a dead letter from the original record.
    async fn read_omitted_value(
        &self,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<Option<Bytes>, ApiError> {
        let gone = || {
            let message = format!(
                "dead letter {} does not contain the value, and the original record {} no longer exists",
                letter.id, letter.origin
            );
            ApiError::new(ErrorCode::OffsetOutOfRange, message).hint("drop the dead letter")
        };
        let (topic, partition) = parse_origin(letter)?;
        let tp = TopicPartition {
            topic: topic.to_owned(),
            partition: PartitionIndex(partition.parse().map_err(|_| gone())?),
        };
        let offset: u64 =
            letter.origin.rsplit('@').next().and_then(|index| index.parse().ok()).ok_or_else(gone)?;
        let (records, _) = self.read_unacked(&tp, offset, &OffsetRanges::default(), deadline).await?;
        // Compare the contents too, because a recreated topic has different records at the same offsets.
        let is_same = |record: &OwnedRecord| {
            let headers = original_headers(record).filter(|(name, _)| name != EXPIRES_AT_HEADER);
            record.offset.0 == offset
                && record.key == letter.record.key
                && headers.eq(original_headers(&letter.record))
        };
        let record = records.into_iter().find(is_same).ok_or_else(gone)?;
        Ok(record.value)
    }

    /// Reads pending dead letters from a cursor. Also returns the cursor of the next page, if there is one.
    async fn pending_letters(
        &self,
        query: &DeadLetterQuery,
        (ids, from, limit): (&[String], DeadLetterCursor, usize),
        deadline: Instant,
    ) -> Result<(Vec<DeadLetter>, Option<DeadLetterCursor>), ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &query.topic)?.clone();
        let queue = dlq_queue(&topic);
        let report_query = QueueReportOptions { with_acked: true, ..QueueReportOptions::default() };
        let uses_topic =
            |queue: &Arc<QueueDefinition>| queue.settings.dead_letters.as_ref() == Some(&topic.name);
        let is_in_use = image.queues.values().any(uses_topic);
        // The leaders of an unused dead-letter topic report only the partitions that had dead letters.
        let reports = match is_in_use {
            true => self.leader_reports(&queue, &report_query, deadline).await,
            false => self.request_leader_reports(&image, &queue, &report_query, deadline).await,
        };
        let statuses: BTreeMap<_, _> = reports.into_iter().flat_map(|report| report.partitions).collect();
        if statuses.is_empty() && !is_in_use {
            let message = format!("topic {:?} is not the dead-letter topic of any queue", topic.name);
            return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message));
        }
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for partition in
            topic.partitions.iter().map(|partition| partition.index).filter(|index| *index >= from.0)
        {
            let tp = TopicPartition { topic: topic.name.clone(), partition };
            let Some((status, acked)) = statuses.get(&tp) else {
                if !is_in_use {
                    // The partition was created after the last dead letter was written.
                    continue;
                }
                let message = format!("the leader of {tp} is not responding");
                return Err(ApiError::new(ErrorCode::Unavailable, message).retry_after_ms(200));
            };
            let mut next = if partition == from.0 { from.1.max(status.floor) } else { status.floor };
            while next < status.last_stable_offset {
                let (records, next_offset) = self.read_unacked(&tp, next, acked, deadline).await?;
                for record in records {
                    if letters.len() == limit || bytes >= MAX_RESPONSE_BYTES {
                        return Ok((letters, Some((partition, record.offset.0))));
                    }
                    let letter = DeadLetter::from_record(&topic.name, partition, &record);
                    if letter.matches(query, ids) {
                        bytes += DispatcherInputRecord::size(&record);
                        letters.push(letter);
                    }
                }
                if next_offset <= next {
                    break;
                }
                next = next_offset;
            }
        }
        Ok((letters, None))
    }

    /// Fetches one chunk of records, skipping the offsets in `acked`. Also returns the offset to read from
    /// next.
    pub(crate) async fn read_unacked(
        &self,
        tp: &TopicPartition,
        from: u64,
        acked: &OffsetRanges,
        deadline: Instant,
    ) -> Result<(Vec<OwnedRecord>, u64), ApiError> {
        let from = acked.range_end(from).unwrap_or(from);
        let item = PartitionFetchRequest {
            topic: tp.topic.clone(),
            partition: tp.partition,
            offset: Offset(from),
            max_bytes: MAX_FETCH_BYTES,
            leader_epoch: None,
        };
        let wait = std::time::Duration::ZERO;
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes: MAX_FETCH_BYTES,
            wait,
            isolation: Isolation::Committed,
            filter: None,
        };
        let fetched = self.records.fetch_at_leaders(&request, deadline.min(Instant::now())).await.pop();
        let fetched = fetched.map_or_else(|| Err(not_leader_error()), |item| item.result)?;
        let (mut unacked, mut next) = (Vec::new(), from.max(fetched.log_start.0));
        for batch in &fetched.batches {
            for record in decode_records(batch, wire::limits::INFLATED_BYTES_MAX)? {
                if record.offset.0 >= from {
                    next = record.offset.0 + 1;
                    if !acked.contains(record.offset.0) {
                        unacked.push(record);
                    }
                }
            }
            next = next.max(BatchHeader::parse(batch)?.next_offset().0);
        }
        Ok((unacked, next))
    }
}

/// Parses a pagination cursor.
fn parse_cursor(after: &str) -> Result<DeadLetterCursor, ApiError> {
    if after.is_empty() {
        return Ok((PartitionIndex(0), 0));
    }
    let cursor = after.split_once('@').and_then(|(partition, offset)| {
        Some((PartitionIndex(partition.parse().ok()?), offset.parse().ok()?))
    });
    cursor.ok_or_else(|| {
        let truncated: String = after.chars().take(60).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("invalid pagination cursor {truncated:?}"))
    })
}
