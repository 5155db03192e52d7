//! Dead letters: records that were given up, in a topic of their own.
//!
//! The brokers keep a queue over each such topic. Letters that were sent again or dropped are done in it, and stay in the topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use disk::mutant::{self, Mutant};
use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::Replica;
use engine::queue::{Arrival, Dead, Ranges};
use engine::queue::{Queue, QueueId, QueueSettings};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, PartitionIndex, TopicId, TopicPartition};
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use crate::queues::Queues;
use crate::queues::describe::QueueQuestion;
use crate::queues::partition::{not_here, read_some};
use crate::records::topics::check_is_users;
use crate::{FetchItem, FetchRequest, Isolation, Operation, PlainRecord, RequestContext};

pub(crate) use crate::queues::schedule::{ANSWER_BYTES_MAX, EXPIRES};

const REASON: &str = "altair-dlq-reason";
const ATTEMPTS: &str = "altair-dlq-attempts";
const ERROR: &str = "altair-dlq-error";
const ORIGIN: &str = "altair-dlq-origin";
const QUEUE: &str = "altair-dlq-queue";
const TIME: &str = "altair-dlq-time";
const LEFT_OUT: &str = "altair-dlq-left-out";
/// What all these headers begin with.
const PREFIX: &str = "altair-dlq-";

/// Names of the queues over dead letter topics begin with it.
const NAME: &str = "__letters/";
/// Makes the id of such a queue out of the topic's.
const ID: u128 = 0x6c65_7474_6572_7300_0000_0000_0000_0001;

/// Letters in one answer, if nobody says.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 10_000;
/// Bytes that are read at once.
const READ_BYTES: usize = 1 << 20;
/// Letters that are written to their topics at a time.
const AT_ONCE: usize = 256;
/// The same where the values of some are read from their origins.
const LARGE_AT_ONCE: usize = 4;
/// Bytes of records that are read at once to become letters, and how many of those are written at a time.
const BURIED_BYTES: usize = 4 << 20;
const BURIED_AT_ONCE: usize = 64;

/// Which dead letters are meant.
#[derive(Debug, Clone, Default)]
pub struct LetterQuery {
    /// The topic that has them; empty = a summary of all such topics.
    pub topic: String,
    /// `attempts`, `expired` or `rejected`; empty = all.
    pub reason: String,
    /// Only those of this key.
    pub key: Option<Vec<u8>>,
    /// Only those that were given up from then on. Unit: ms since 1970; 0 = no bound.
    pub from_ms: i64,
    /// Only those before. Unit: ms since 1970; 0 = no bound.
    pub until_ms: i64,
    /// Most letters in the answer; 0 = 100.
    pub limit: usize,
    /// Where the page before ended; empty = the first page.
    pub after: String,
}

/// Dead letters, or the topics that have some.
#[derive(Debug, Clone, Default)]
pub struct DeadLetters {
    /// Only where no topic was named.
    pub topics: Vec<DeadLetterTopic>,
    /// The oldest first.
    pub letters: Vec<DeadLetter>,
    /// Where the next page begins; empty = that was all.
    pub next: String,
}

/// What became of a dead letter.
pub(super) enum Fate {
    /// It waits for somebody to decide.
    Open,
    /// Its record was written again, there and then. Unit: ms since 1970.
    SentAgain(String, i64),
    /// It was sent again or dropped, and nothing tells which.
    Settled,
}

/// A topic for dead letters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterTopic {
    /// Its name.
    pub topic: String,
    /// Letters that were neither sent again nor dropped.
    pub letters: u64,
    /// Queues that give up to it.
    pub queues: Vec<String>,
}

/// A record that was given up.
#[derive(Debug, Clone, PartialEq)]
pub struct DeadLetter {
    /// Its place, as `orders.dlq/0@12`.
    pub id: String,
    /// The partition of it.
    pub of: TopicPartition,
    /// The record as it was, without what the broker added.
    pub record: OwnedRecord,
    /// `attempts`, `expired` or `rejected`.
    pub reason: String,
    /// How often it was handed out.
    pub attempts: u32,
    /// What its last worker said.
    pub error: String,
    /// Where the record is from, as `orders/3@4711`.
    pub origin: String,
    /// The queue that gave it up.
    pub queue: String,
    /// When. Unit: ms since 1970.
    pub time_ms: i64,
}

/// Sends dead letters to their topics again, or drops them.
#[derive(Debug, Clone, Default)]
pub struct SettleLettersRequest {
    /// Which; `limit` and `after` say nothing here.
    pub query: LetterQuery,
    /// Only these; empty = all that the query means.
    pub ids: Vec<String>,
    /// True = send them again, false = drop them.
    pub redrive: bool,
    /// Say how many there are, and change nothing.
    pub dry_run: bool,
}

/// The queues over the topics that other queues give up to.
pub(super) fn queues(image: &MetadataImage) -> Vec<Arc<Queue>> {
    let mut names: Vec<&String> =
        image.queues.values().filter_map(|queue| queue.settings.dead_letters.as_ref()).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().filter_map(|name| image.topic(name)).map(|topic| queue(topic)).collect()
}

/// The queue over the letters in a topic. It knows which were settled for as long as the topic is there.
pub(super) fn queue(topic: &Topic) -> Arc<Queue> {
    let topics = Subscription { topics: [topic.name.clone()].into(), ..Subscription::default() };
    Arc::new(Queue {
        id: queue_id(topic.id),
        name: GroupId(format!("{NAME}{}", topic.name)),
        version: 1,
        created_ms: topic.created_ms,
        settings: QueueSettings { topics, ..QueueSettings::default() },
    })
}

/// Identity of the queue over the letters in a topic.
pub(super) fn queue_id(topic: TopicId) -> QueueId {
    QueueId(Uuid::from_u128(topic.0.as_u128() ^ ID))
}

/// The queue over letters that has this name.
pub(super) fn named(image: &MetadataImage, name: &str) -> Option<Arc<Queue>> {
    image.topic(name.strip_prefix(NAME)?).map(|topic| queue(topic))
}

/// Where a record is from that was given up: its partition, the replica that leads it, and how often the queue was moved.
pub(super) type Source<'a> = (&'a TopicPartition, &'a Replica, u32);

/// Writes the letters of records that a queue gave up; each once, however often it is tried. Says of each what came of it.
pub(super) async fn write(
    api: &Queues,
    queue: &Queue,
    source: Source<'_>,
    mut dead: Vec<Dead>,
) -> Vec<(Dead, Result<(), ApiError>)> {
    dead.sort_unstable_by_key(|dead| dead.offset);
    let offsets: Vec<u64> = dead.iter().map(|dead| dead.offset).collect();
    let (mut dead, mut ended) = (dead.into_iter(), Vec::with_capacity(offsets.len()));
    while let Some(left) = offsets.get(ended.len()..).filter(|left| !left.is_empty()) {
        let (records, looked) = match read_some(source.1, left, BURIED_BYTES).await {
            Ok(read) => read,
            Err(error) => {
                ended.extend(dead.by_ref().map(|dead| (dead, Err(error.clone()))));
                break;
            }
        };
        let upto = ended.len() + looked;
        while ended.len() < upto {
            let some = (upto - ended.len()).min(BURIED_AT_ONCE);
            let written = dead.by_ref().take(some).map(|dead| async {
                let found = records.binary_search_by_key(&dead.offset, |record| record.offset.0);
                let record = found.ok().and_then(|at| records.get(at)).map(Arc::as_ref);
                let result = write_one(api, queue, source, (&dead, record)).await;
                (dead, result)
            });
            ended.extend(join_all(written).await);
        }
    }
    ended
}

/// Writes one dead letter. `record` is `None` if compaction or retention has removed it: the letter then has only origin and reason.
async fn write_one(
    api: &Queues,
    queue: &Queue,
    (of, replica, seeks): Source<'_>,
    (dead, record): (&Dead, Option<&OwnedRecord>),
) -> Result<(), ApiError> {
    let Some(topic) = &queue.settings.dead_letters else { return Ok(()) };
    let text = |name: &str, value: String| (name.to_owned(), Bytes::from(value));
    // A letter lives as long as its topic says.
    let mut headers: Vec<(String, Bytes)> =
        record.into_iter().flat_map(own_headers).filter(|(name, _)| name != EXPIRES).collect();
    headers.push(text(REASON, dead.cause.name().to_owned()));
    headers.push(text(ATTEMPTS, dead.attempts.to_string()));
    headers.push(text(ERROR, dead.error.as_deref().unwrap_or_default().to_owned()));
    headers.push(text(ORIGIN, format!("{of}@{}", dead.offset)));
    headers.push(text(QUEUE, queue.name.0.clone()));
    headers.push(text(TIME, api.now_ms().to_string()));
    if record.is_none() {
        headers.push(text(LEFT_OUT, "record".to_owned()));
    }
    let mut letter = PlainRecord {
        key: record.and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value.clone()),
        headers,
        ..PlainRecord::default()
    };
    let again = if mutant::on(Mutant::DeadLettersRepeat) { replica.leader_epoch().0 } else { 0 };
    let key = format!("letter:{}:{}:{}:{seeks}:{again}", queue.id.0, replica.group(), dead.offset);
    match api.write_once(topic, None, letter.clone(), &key).await {
        // It came compressed, or the topic takes less than that of the record. Where the value is stands in the letter.
        Err(error) if is_too_large(&error) && record.is_some() => {
            letter.value = None;
            letter.headers.push(text(LEFT_OUT, "value".to_owned()));
            api.write_once(topic, None, letter, &key).await.map(drop)
        }
        written => written.map(drop),
    }
}

/// True for the letter of a record that was given up.
pub(super) fn is_letter(record: &OwnedRecord) -> bool {
    record.headers.iter().any(|(name, _)| name == REASON)
}

fn is_too_large(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::RecordTooLarge | ErrorCode::RequestTooLarge)
}

/// The headers that a record had before it was given up.
fn own_headers(record: &OwnedRecord) -> impl Iterator<Item = (String, Bytes)> + '_ {
    record.headers.iter().filter(|(name, _)| !name.starts_with(PREFIX)).cloned()
}

/// True if the value was too large for the letter, or the record was already removed.
fn lacks_value(letter: &DeadLetter) -> bool {
    letter.record.headers.iter().any(|(name, _)| name == LEFT_OUT)
}

/// Headers of a letter that are shown with its record. That the value is missing is one of them.
fn is_told(name: &str) -> bool {
    !name.starts_with(PREFIX) || name == LEFT_OUT
}

impl DeadLetter {
    fn read(topic: &str, partition: PartitionIndex, record: &OwnedRecord) -> Self {
        let header = |name: &str| {
            let found = record.headers.iter().rev().find(|(known, _)| known == name);
            found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()).unwrap_or_default()
        };
        Self {
            id: format!("{topic}/{partition}@{}", record.offset),
            of: TopicPartition { topic: topic.to_owned(), partition },
            reason: header(REASON),
            attempts: header(ATTEMPTS).parse().unwrap_or_default(),
            error: header(ERROR),
            origin: header(ORIGIN),
            queue: header(QUEUE),
            time_ms: header(TIME).parse().unwrap_or(record.timestamp_ms),
            record: OwnedRecord {
                headers: record.headers.iter().filter(|(name, _)| is_told(name)).cloned().collect(),
                ..record.clone()
            },
        }
    }

    fn is_meant(&self, query: &LetterQuery, ids: &[String]) -> bool {
        let bounds = (query.from_ms == 0 || self.time_ms >= query.from_ms)
            && (query.until_ms == 0 || self.time_ms < query.until_ms);
        bounds
            && (query.reason.is_empty() || self.reason == query.reason)
            && query.key.as_ref().is_none_or(|key| self.record.key.as_deref() == Some(key.as_slice()))
            && (ids.is_empty() || ids.contains(&self.id))
    }
}

/// The topic, if one is named.
fn if_named(topic: &str) -> Vec<&str> {
    Some(topic).filter(|topic| !topic.is_empty()).into_iter().collect()
}

/// A place among the letters of a topic: partition and offset.
type Place = (PartitionIndex, u64);

/// Topic and partition that a letter says it is from.
fn origin(letter: &DeadLetter) -> Result<(&str, &str), ApiError> {
    let origin = letter.origin.rsplit_once('@').and_then(|(of, _)| of.rsplit_once('/'));
    origin.ok_or_else(|| {
        ApiError::new(ErrorCode::Conflict, format!("dead letter {} has no valid origin header", letter.id))
    })
}

impl Queues {
    /// Dead letters that were neither sent again nor dropped, or a summary of the topics that have some.
    ///
    /// # Errors
    /// `UnknownTopic`; `NoDeadLetterTopic` if no queue gives up to it.
    pub fn dead_letters(
        &self,
        context: &RequestContext,
        query: LetterQuery,
    ) -> BoxFuture<'_, Result<DeadLetters, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::ListDeadLetters, &if_named(&query.topic)), async move {
            if query.topic.is_empty() {
                let mut topics = self.letter_topics(deadline).await;
                topics.retain(|topic| self.is_allowed(&context, Operation::ListDeadLetters, &topic.topic));
                return Ok(DeadLetters { topics, ..DeadLetters::default() });
            }
            let limit = if query.limit == 0 { LIMIT } else { query.limit.min(LIMIT_MAX) };
            let from = place(&query.after)?;
            let (letters, next) = self.open_letters(&query, (&[], from, limit), deadline).await?;
            let next = next.map(|(partition, offset)| format!("{partition}@{offset}")).unwrap_or_default();
            Ok(DeadLetters { topics: Vec::new(), letters, next })
        })
    }

    /// The letter of a record that a queue gave up, and what became of it. All letters are looked at: those that were settled stay in their
    /// topic.
    pub(super) async fn letter_of(
        &self,
        queue: &Queue,
        (of, offset): (&TopicPartition, Offset),
        deadline: Instant,
    ) -> Option<(DeadLetter, Fate)> {
        let image = self.parts().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let question = QueueQuestion { with_done: true, ..QueueQuestion::default() };
        let words = self.words_of(&image, &self::queue(topic), &question, deadline).await;
        let origin = format!("{of}@{offset}");
        let is_its = |letter: &DeadLetter| letter.queue == queue.name.0 && letter.origin == origin;
        for partition in &topic.partitions {
            let at = TopicPartition { topic: topic.name.clone(), partition: partition.index };
            let Some((standing, done)) = words.iter().find_map(|word| word.partitions.get(&at)) else {
                continue;
            };
            let mut next = 0;
            while next < standing.high_watermark && Instant::now() < deadline {
                let (records, behind) =
                    self.read_open(&at, (next, &Ranges::default()), deadline).await.ok()?;
                let letters =
                    records.iter().map(|record| DeadLetter::read(&topic.name, partition.index, record));
                if let Some(letter) = letters.into_iter().find(is_its) {
                    let is_open =
                        letter.record.offset.0 >= standing.floor && !done.contains(letter.record.offset.0);
                    let fate =
                        if is_open { Fate::Open } else { self.fate_of(&letter, of, offset, deadline).await };
                    return Some((letter, fate));
                }
                if behind <= next {
                    break;
                }
                next = behind;
            }
        }
        None
    }

    /// What became of a letter that was settled: whether a record like it was written behind its own one, later than the letter.
    async fn fate_of(
        &self,
        letter: &DeadLetter,
        of: &TopicPartition,
        offset: Offset,
        deadline: Instant,
    ) -> Fate {
        let headers = || own_headers(&letter.record).filter(|(name, _)| name != EXPIRES);
        let mut next = offset.0 + 1;
        while Instant::now() < deadline {
            let Ok((records, behind)) = self.read_open(of, (next, &Ranges::default()), deadline).await else {
                break;
            };
            let is_like = |record: &&OwnedRecord| {
                record.timestamp_ms >= letter.time_ms
                    && record.key == letter.record.key
                    && (record.value == letter.record.value || lacks_value(letter))
                    && headers().eq(own_headers(record))
            };
            if let Some(again) = records.iter().find(is_like) {
                return Fate::SentAgain(format!("{of}@{}", again.offset), again.timestamp_ms);
            }
            if behind <= next {
                break;
            }
            next = behind;
        }
        Fate::Settled
    }

    /// How many dead letters of a queue were neither sent again nor dropped. `None` if nobody can tell: it gives up to no topic, or to one
    /// with too many letters of several queues.
    pub(super) async fn letters_from(&self, queue: &Queue, deadline: Instant) -> Option<u64> {
        let image = self.parts().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let standing = self.standing_of(&self::queue(topic), deadline).await;
        let all: u64 = standing.values().map(|standing| standing.open).sum();
        let gives = |other: &&Arc<Queue>| other.settings.dead_letters.as_ref() == Some(&topic.name);
        if all == 0 || image.queues.values().filter(gives).count() == 1 {
            return Some(all);
        }
        if all > LIMIT_MAX as u64 {
            return None;
        }
        let query = LetterQuery { topic: topic.name.clone(), ..LetterQuery::default() };
        let from = (PartitionIndex(0), 0);
        let (letters, next) = self.open_letters(&query, (&[], from, LIMIT_MAX), deadline).await.ok()?;
        let own = letters.iter().filter(|letter| letter.queue == queue.name.0).count();
        next.is_none().then_some(own as u64)
    }

    async fn letter_topics(&self, deadline: Instant) -> Vec<DeadLetterTopic> {
        let image = self.parts().metadata.image();
        let mut topics = Vec::new();
        for queue in queues(&image) {
            let Some(topic) = queue.settings.topics.topics.first().cloned() else { continue };
            let standing = self.standing_of(&queue, deadline).await;
            let gives = |other: &&Arc<Queue>| other.settings.dead_letters.as_ref() == Some(&topic);
            topics.push(DeadLetterTopic {
                letters: standing.values().map(|standing| standing.open).sum(),
                queues: image.queues.values().filter(gives).map(|queue| queue.name.0.clone()).collect(),
                topic,
            });
        }
        topics
    }

    /// Writes dead letters to the topics that they are from, or drops them. Returns how many.
    ///
    /// # Errors
    /// As [`Queues::dead_letters`]. Letters that were settled before an error stay settled.
    pub fn settle_dead_letters(
        &self,
        context: &RequestContext,
        request: SettleLettersRequest,
    ) -> BoxFuture<'_, Result<u64, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::SettleDeadLetters, &[&request.query.topic]), async move {
            let (mut from, mut settled) = ((PartitionIndex(0), 0), 0);
            let (mut request, mut value_gone) = (request, None);
            if request.query.until_ms == 0 {
                // Those that are given up again meanwhile are letters of their own.
                request.query.until_ms = self.now_ms().saturating_add(1);
            }
            let queue = queue(self.topic(&self.parts().metadata.image(), &request.query.topic)?);
            loop {
                let page = (request.ids.as_slice(), from, LIMIT_MAX);
                let (letters, next) = self.open_letters(&request.query, page, deadline).await?;
                // Where a letter says that it is from, whoever wrote it may have made up.
                for letter in letters.iter().filter(|_| request.redrive) {
                    let (topic, _) = origin(letter)?;
                    check_is_users(topic)?;
                    self.may(&context, Operation::Produce, topic)?;
                }
                let at_once = if letters.iter().any(lacks_value) { LARGE_AT_ONCE } else { AT_ONCE };
                for some in letters.chunks(at_once).filter(|_| !request.dry_run) {
                    match self.settle_letters(&queue, some, request.redrive, deadline).await {
                        // A letter whose value is gone can never be redriven, and must not block the letters after it.
                        Err(error) if error.code == ErrorCode::OffsetOutOfRange => value_gone = Some(error),
                        result => result?,
                    }
                }
                settled += u64::try_from(letters.len()).unwrap_or(u64::MAX);
                match next {
                    Some(next) => from = next,
                    None => return value_gone.map_or(Ok(settled), Err),
                }
            }
        })
    }

    /// Settles letters of one topic. Those that could be sent are done even if others could not.
    async fn settle_letters(
        &self,
        queue: &Queue,
        letters: &[DeadLetter],
        redrive: bool,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let sent = letters.iter().map(|letter| async move {
            let sent = if redrive { self.send_again(queue, letter, deadline).await } else { Ok(()) };
            (letter, sent)
        });
        let (mut done, mut failure) = (BTreeMap::<TopicPartition, Vec<u64>>::new(), None);
        for (letter, sent) in join_all(sent).await {
            match sent {
                Ok(()) => done.entry(letter.of.clone()).or_default().push(letter.record.offset.0),
                Err(error) => failure = Some(error),
            }
        }
        for (of, offsets) in done {
            self.mark_done(&queue.name.0, &of, offsets, deadline).await?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Writes a letter to the partition that its record is from, or to the topic if that has changed. Its time to live is over: it
    /// is for whoever sends it again to say that it is still wanted.
    async fn send_again(
        &self,
        queue: &Queue,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (topic, partition) = origin(letter)?;
        let image = self.parts().metadata.image();
        let partition = partition.parse().ok().map(PartitionIndex);
        let partition =
            partition.filter(|at| image.topic(topic).is_some_and(|topic| topic.partition(*at).is_some()));
        let OwnedRecord { key, mut value, mut headers, offset, .. } = letter.record.clone();
        if lacks_value(letter) {
            value = self.left_out(letter, deadline).await?;
        }
        headers.retain(|(name, _)| name != EXPIRES && name != LEFT_OUT);
        let record = PlainRecord { key, value, headers, ..PlainRecord::default() };
        // A topic that is deleted and created again has letters of the same places.
        let once = format!("again:{}:{}@{offset}", queue.id.0, letter.of.partition);
        self.write_once(topic, partition, record, &once).await.map(drop)
    }

    /// The value that was too large for a letter, from where its record is.
    async fn left_out(&self, letter: &DeadLetter, deadline: Instant) -> Result<Option<Bytes>, ApiError> {
        let gone = || {
            let message = format!(
                "dead letter {} does not contain the value, and the original record {} no longer exists",
                letter.id, letter.origin
            );
            ApiError::new(ErrorCode::OffsetOutOfRange, message).hint("drop the dead letter")
        };
        let (topic, partition) = origin(letter)?;
        let of = TopicPartition {
            topic: topic.to_owned(),
            partition: PartitionIndex(partition.parse().map_err(|_| gone())?),
        };
        let offset: u64 = letter.origin.rsplit('@').next().and_then(|at| at.parse().ok()).ok_or_else(gone)?;
        let (records, _) = self.read_open(&of, (offset, &Ranges::default()), deadline).await?;
        // A topic that was deleted and created again has others at the same places.
        let is_same = |record: &OwnedRecord| {
            let headers = own_headers(record).filter(|(name, _)| name != EXPIRES);
            record.offset.0 == offset
                && record.key == letter.record.key
                && headers.eq(own_headers(&letter.record))
        };
        let record = records.into_iter().find(is_same).ok_or_else(gone)?;
        Ok(record.value)
    }

    /// Letters that are open, from a place on, and where to go on.
    async fn open_letters(
        &self,
        query: &LetterQuery,
        (ids, from, limit): (&[String], Place, usize),
        deadline: Instant,
    ) -> Result<(Vec<DeadLetter>, Option<Place>), ApiError> {
        let image = self.parts().metadata.image();
        let topic = self.topic(&image, &query.topic)?.clone();
        let queue = queue(&topic);
        let question = QueueQuestion { with_done: true, ..QueueQuestion::default() };
        let words = self.words_of(&image, &queue, &question, deadline).await;
        let known: BTreeMap<_, _> = words.into_iter().flat_map(|word| word.partitions).collect();
        let gives = |queue: &Arc<Queue>| queue.settings.dead_letters.as_ref() == Some(&topic.name);
        let is_given = image.queues.values().any(gives);
        if known.is_empty() && !is_given {
            let message = format!("topic {:?} is not the dead-letter topic of any queue", topic.name);
            return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message));
        }
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for partition in
            topic.partitions.iter().map(|partition| partition.index).filter(|index| *index >= from.0)
        {
            let of = TopicPartition { topic: topic.name.clone(), partition };
            let Some((standing, done)) = known.get(&of) else {
                if !is_given {
                    // The partition is younger than the last letter.
                    continue;
                }
                let message = format!("the leader of {of} is not responding");
                return Err(ApiError::new(ErrorCode::Unavailable, message).retry_after_ms(200));
            };
            let mut next = if partition == from.0 { from.1.max(standing.floor) } else { standing.floor };
            while next < standing.high_watermark {
                let (records, behind) = self.read_open(&of, (next, done), deadline).await?;
                for record in records {
                    if letters.len() == limit || bytes >= ANSWER_BYTES_MAX {
                        return Ok((letters, Some((partition, record.offset.0))));
                    }
                    let letter = DeadLetter::read(&topic.name, partition, &record);
                    if letter.is_meant(query, ids) {
                        bytes += Arrival::size(&record);
                        letters.push(letter);
                    }
                }
                if behind <= next {
                    break;
                }
                next = behind;
            }
        }
        Ok((letters, None))
    }

    /// Reads some records that are not done, and says where to read on.
    pub(super) async fn read_open(
        &self,
        of: &TopicPartition,
        (from, done): (u64, &Ranges),
        deadline: Instant,
    ) -> Result<(Vec<OwnedRecord>, u64), ApiError> {
        let from = done.end_of(from).unwrap_or(from);
        let item = FetchItem {
            topic: of.topic.clone(),
            partition: of.partition,
            offset: Offset(from),
            max_bytes: READ_BYTES,
            leader_epoch: None,
        };
        let wait = std::time::Duration::ZERO;
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes: READ_BYTES,
            wait,
            isolation: Isolation::Committed,
            filter: None,
        };
        let fetched = self.fetch_at_leaders(&request, deadline.min(Instant::now())).await.pop();
        let fetched = fetched.map_or_else(|| Err(not_here()), |item| item.result)?;
        let (mut open, mut next) = (Vec::new(), from.max(fetched.log_start.0));
        for batch in &fetched.batches {
            for record in decode_records(batch, wire::limits::INFLATED_BYTES_MAX)? {
                if record.offset.0 >= from {
                    next = record.offset.0 + 1;
                    if !done.contains(record.offset.0) {
                        open.push(record);
                    }
                }
            }
            next = next.max(BatchHeader::parse(batch)?.next_offset().0);
        }
        Ok((open, next))
    }
}

/// The place that the page before ended at.
fn place(after: &str) -> Result<Place, ApiError> {
    if after.is_empty() {
        return Ok((PartitionIndex(0), 0));
    }
    let place = after.split_once('@').and_then(|(partition, offset)| {
        Some((PartitionIndex(partition.parse().ok()?), offset.parse().ok()?))
    });
    place.ok_or_else(|| {
        let shown: String = after.chars().take(60).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("invalid pagination cursor {shown:?}"))
    })
}
