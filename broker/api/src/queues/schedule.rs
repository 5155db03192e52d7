//! Delayed records, which appear in their target topic at a later time.
//!
//! They are stored in an internal schedule topic, which is read by an internal queue whose worker is the
//! partition leader. When a record is due, the leader writes it to its target topic, exactly once even if
//! retried, and then acknowledges it. The record only gets its offset at that point, so all consumers see it
//! at the same position.

pub(crate) use crate::invalid;
pub(crate) use crate::records::item::DELIVER_AT;
pub(crate) use crate::records::item::EXPIRES;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::level;
use engine::metadata::topic_config::{BATCH_BYTES_MAX, TopicConfig};
use engine::queue::{Backoff, Queue, QueueId, QueueSettings};
use engine::runtime::Tasks;
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, PartitionIndex, TopicId, TopicPartition};
use wire::record::OwnedRecord;
use wire::topic_name;

use crate::queues::Queues;
use crate::queues::ask::Ask;
use crate::queues::requests::{LeasedRecord, Outcome, ReceiveRequest, Settlement};
use crate::records::item::TOPIC_ID_OF;
use crate::records::item::WriteOptions;
use crate::records::keyed::IdempotencyKey;
use crate::{Acks, PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, Reach};

/// Headers that name the target topic and partition of a delayed record.
const TOPIC_OF: &str = "altair-schedule-topic";
const PARTITION_OF: &str = "altair-schedule-partition";

/// The internal topic that stores delayed records.
pub(crate) const TOPIC: &str = topic_name::SCHEDULE;
/// Partition count of the schedule topic: enough to spread the work over the brokers of a large cluster.
pub(crate) const PARTITIONS: u32 = wire::limits::SCHEDULE_PARTITIONS;
/// Segment size of the schedule topic. It is small because only leading segments whose records are all
/// acknowledged can be deleted.
const SEGMENT_BYTES: u64 = 64 << 20;
pub(crate) const ID: QueueId = QueueId(Uuid::from_u128(0x7363_6865_6475_6c65_0000_0000_0000_0001));

/// Maximum number of due records that one broker writes to their topics concurrently.
const AT_ONCE: usize = 256;
/// Maximum wait for a metadata change before checking again whether this broker leads schedule partitions.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Lease duration for writing a due record, after which the write is attempted again.
const LEASE: Duration = Duration::from_secs(30);
/// Timeout for the metadata refresh when a target topic is unknown to this broker.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// Maximum delay of a record, in milliseconds (about ten years).
const WAIT_MAX_MS: i64 = 10 * 366 * 24 * 3_600_000;
/// A list response takes no more records once it reaches this size, in bytes.
pub(crate) const ANSWER_BYTES_MAX: usize = 2 << 20;

/// The internal queue on the schedule topic, or `None` if that topic has not been created.
pub(crate) fn queue(image: &MetadataImage) -> Option<Arc<Queue>> {
    let created_ms = image.topic(TOPIC)?.created_ms;
    let topics = Subscription { topics: [TOPIC.to_owned()].into(), ..Subscription::default() };
    let settings = QueueSettings { topics, ..QueueSettings::default() };
    Some(Arc::new(Queue { id: ID, name: GroupId(TOPIC.to_owned()), version: 1, created_ms, settings }))
}

/// Parses the last header with this name as an integer.
pub(crate) fn number(record: &OwnedRecord, name: &str) -> Option<i64> {
    let found = record.headers.iter().rev().find(|(known, _)| known == name)?;
    std::str::from_utf8(&found.1).ok()?.parse().ok()
}

/// The earliest delivery time of a record in `topic`. It is 0 except in the schedule topic.
pub(super) fn due_ms(record: &OwnedRecord, topic: &str) -> i64 {
    if topic == TOPIC { number(record, DELIVER_AT).unwrap_or_default() } else { 0 }
}

/// The error for offsets that cannot be cancelled.
pub(super) fn unknown(of: &TopicPartition, offsets: &[u64]) -> ApiError {
    let ids: Vec<String> = offsets.iter().map(|offset| format!("{}@{offset}", of.partition)).collect();
    nothing_waits(&ids.join(", "))
}

/// The error for a delayed record that does not exist or may already be in its target topic.
pub(crate) fn nothing_waits(id: &str) -> ApiError {
    let shown: String = id.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownSchedule, format!("no pending delayed record has the id {shown:?}"))
}

fn records(item: &ProduceItem) -> &[PlainRecord] {
    match &item.payload {
        ProducePayload::Records(records) => records,
        ProducePayload::Batches(_) => &[],
    }
}

/// True if any record has a delivery time, a delay or a TTL.
pub(crate) fn is_wanted(items: &[ProduceItem]) -> bool {
    let has_time =
        |record: &PlainRecord| record.deliver_at_ms != 0 || !record.delay.is_zero() || !record.ttl.is_zero();
    items.iter().flat_map(records).any(has_time)
}

/// The time at which a record is due, or `None` to write it now. With an idempotency key, a record that has a
/// time is always scheduled, even if that time has passed, so that a retry is deduplicated against the first
/// attempt.
fn time_of(record: &PlainRecord, comes_again: bool, now_ms: i64) -> Result<Option<i64>, ApiError> {
    let delay_ms = i64::try_from(record.delay.as_millis()).unwrap_or(i64::MAX);
    let at_ms = match (record.deliver_at_ms, delay_ms) {
        (0, 0) => return Ok(None),
        (0, delay_ms) => now_ms.saturating_add(delay_ms),
        (at_ms, 0) => at_ms,
        _ => {
            return Err(invalid(
                "a record cannot have both a delivery time and a delay",
                "set only one of them",
            ));
        }
    };
    if at_ms.saturating_sub(now_ms) > WAIT_MAX_MS {
        return Err(invalid("a record can be delayed by at most ten years", "choose an earlier time"));
    }
    Ok((comes_again || at_ms > now_ms).then_some(at_ms))
}

/// The records of one produce item that are either all immediate or all delayed.
struct Part {
    /// Index of the item in the request.
    at: usize,
    item: ProduceItem,
    /// Indexes of the records in the original item.
    places: Vec<usize>,
    /// The target topic and partition, if the records are delayed.
    waits_for: Option<(String, Option<PartitionIndex>)>,
}

/// The id of a deleted topic, and the topic name that the delayed records were sent to.
type Awaited = (TopicId, String);

/// The outcome of trying to write a due record to its target topic.
enum Brought {
    /// Settle the record's lease with this outcome.
    Ended(Outcome),
    /// Park the record, because its target topic is deleted but can still be restored.
    Waits(Awaited),
}

/// Converts a record's TTL, counted from `from_ms`, into an expiry header.
fn with_end(mut record: PlainRecord, from_ms: i64) -> PlainRecord {
    if !record.ttl.is_zero() {
        let ttl_ms = i64::try_from(record.ttl.as_millis()).unwrap_or(i64::MAX);
        record.headers.push((EXPIRES.to_owned(), Bytes::from(from_ms.saturating_add(ttl_ms).to_string())));
    }
    PlainRecord { ttl: Duration::ZERO, ..record }
}

impl Queues {
    /// Appends immediate records to their topics and delayed records to the schedule topic. Validation
    /// accepts or rejects each item as a whole.
    pub(crate) async fn append_in_time(
        &self,
        items: Vec<(usize, ProduceItem)>,
        key: Option<&IdempotencyKey>,
        (options, now_ms): (WriteOptions, i64),
    ) -> Vec<ProduceOutcome> {
        let mut schedule = None;
        let mut ready = Vec::with_capacity(items.len());
        for (at, item) in items {
            let places = (0..records(&item).len()).collect();
            let (topic, partition) = (item.topic.clone(), item.partition.unwrap_or_default());
            let mut parts = self.parted((at, item), key.is_some(), now_ms);
            if parts.as_ref().is_ok_and(|parts| parts.iter().any(|part| part.waits_for.is_some())) {
                if schedule.is_none() {
                    schedule = Some(self.make_schedule(options.deadline).await);
                }
                if let Some(Err(error)) = &schedule {
                    parts = Err(error.clone());
                }
            }
            ready.push(parts.map_err(|error| ProduceOutcome {
                topic,
                partition,
                item: at,
                places,
                taken_ms: now_ms,
                append_ms: None,
                result: Err(error),
                scheduled: Vec::new(),
            }));
        }
        // `join_all` first polls the futures in order, which preserves the order of the items.
        let written = ready.into_iter().map(|parts| async {
            match parts {
                Ok(parts) => {
                    join_all(parts.into_iter().map(|part| self.append_part(part, key, options))).await
                }
                Err(refused) => vec![vec![refused]],
            }
        });
        join_all(written).await.into_iter().flatten().flatten().collect()
    }

    /// Splits the records of an item into an immediate part and a delayed part.
    fn parted(
        &self,
        (at, item): (usize, ProduceItem),
        comes_again: bool,
        now_ms: i64,
    ) -> Result<Vec<Part>, ApiError> {
        let ProduceItem { topic, partition, payload } = item;
        let ProducePayload::Records(records) = payload else {
            let item = ProduceItem { topic, partition, payload };
            return Ok(vec![Part { at, item, places: Vec::new(), waits_for: None }]);
        };
        let image = self.parts().metadata.image();
        let (mut now, mut later) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
        for (place, record) in records.into_iter().enumerate() {
            let time = time_of(&record, comes_again, now_ms)?;
            let (records, places) = if time.is_some() { &mut later } else { &mut now };
            let mut record = with_end(record, time.unwrap_or(now_ms));
            if let Some(at_ms) = time {
                let known = self.topic(&image, &topic)?;
                let id = Some(known.id).filter(|_| image.feature_level >= level::SCHEDULED_TOPICS);
                record = waiting(record, (&topic, id, partition), at_ms);
                self.would_take(known, partition, &record)?;
            }
            records.push(record);
            places.push(place);
        }
        let part = |name: &str, partition, (records, places): (Vec<PlainRecord>, Vec<usize>)| {
            let item =
                ProduceItem { topic: name.to_owned(), partition, payload: ProducePayload::Records(records) };
            Part { at, item, places, waits_for: None }
        };
        let mut parts = Vec::new();
        // Keep an empty item, so that the normal append path rejects it.
        if !now.0.is_empty() || later.0.is_empty() {
            parts.push(part(&topic, partition, now));
        }
        if !later.0.is_empty() {
            parts.push(Part { waits_for: Some((topic, partition)), ..part(TOPIC, None, later) });
        }
        Ok(parts)
    }

    async fn append_part(
        &self,
        part: Part,
        key: Option<&IdempotencyKey>,
        options: WriteOptions,
    ) -> Vec<ProduceOutcome> {
        let Part { at, item, places, waits_for } = part;
        let options = match waits_for {
            Some(_) => WriteOptions { acks: Acks::All, reach: Reach::Cluster, ..options },
            None => options,
        };
        let mut outcomes = self.append([(at, item)], key, options).await;
        for outcome in &mut outcomes {
            outcome.places = outcome.places.iter().filter_map(|place| places.get(*place).copied()).collect();
        }
        let Some((topic, partition)) = waits_for else { return outcomes };
        outcomes.into_iter().map(|outcome| as_scheduled(outcome, &topic, partition)).collect()
    }

    /// Creates the schedule topic if it does not exist.
    async fn make_schedule(&self, deadline: Instant) -> Result<(), ApiError> {
        if self.parts().metadata.image().topic(TOPIC).is_some() {
            return Ok(());
        }
        self.knows_queues(deadline).await?;
        let config = TopicConfig {
            retention_ms: None,
            segment_bytes: SEGMENT_BYTES,
            max_batch_bytes: BATCH_BYTES_MAX,
            description: "records that wait for their time".to_owned(),
            ..TopicConfig::default()
        };
        let overridden = ["retention_ms", "segment_bytes", "max_batch_bytes"];
        self.make_own_topic("delayed records", (TOPIC, PARTITIONS), config, &overridden, deadline).await
    }

    /// Writes one due record to its topic and settles it. If the settlement is lost, the write is retried and
    /// deduplicated. Returns the deleted target topic if the record was parked.
    async fn bring(self, leased: LeasedRecord) -> Option<Awaited> {
        let outcome = match self.write_due(&leased).await {
            Brought::Ended(outcome) => outcome,
            Brought::Waits(topic) => {
                if let (Some(task), Ok(lease)) = (self.hub.task_of(ID), leased.lease.parse()) {
                    task.ask(Ask::SetAside(lease, topic.0)).await;
                }
                return Some(topic);
            }
        };
        let settlement = Settlement { lease: leased.lease, outcome };
        for refused in self.settle_here(ID, vec![settlement]).await.into_iter().filter_map(Result::err) {
            tracing::debug!(error = %refused, "failed to settle a delayed record");
        }
        None
    }

    /// Leases due records from the partitions that this broker leads. If it leads none, waits briefly for a
    /// metadata change and returns no records. Returns `None` once the broker has shut down.
    async fn due(self, request: ReceiveRequest) -> Option<Vec<LeasedRecord>> {
        let mut images = self.parts().metadata.watch();
        match self.receive_here(ID, &request).await {
            Ok(due) => Some(due),
            // The queue tasks may process this metadata image slightly later, so the wait has a timeout.
            Err(_) => match timeout(LOOK_AGAIN, images.changed()).await {
                Ok(Err(_)) => None,
                Ok(Ok(())) | Err(_) => Some(Vec::new()),
            },
        }
    }

    /// Writes a due record to its target topic. The attempt counts as a failure only if the write may have
    /// succeeded, because a failure makes the record impossible to cancel.
    async fn write_due(&self, leased: &LeasedRecord) -> Brought {
        let metadata = &self.parts().metadata;
        let image = metadata.image();
        let (topic, partition, record) = unwrapped(&image, &leased.record);
        if topic.is_empty() {
            // The record has no target, so it was written to the schedule topic directly.
            return Brought::Ended(Outcome::Done);
        }
        if let Some(deleted) = deleted_topic_of(&image, &leased.record) {
            return Brought::Waits(deleted);
        }
        let key = format!("due:{}@{}", leased.partition, leased.record.offset);
        let Err(error) = self.write_once(&topic, partition, record, &key).await else {
            return Brought::Ended(Outcome::Done);
        };
        let pause = Duration::from_millis(Backoff::default().pause_ms(leased.attempt, 0));
        if !matches!(error.code, ErrorCode::UnknownTopic | ErrorCode::UnknownPartition) {
            tracing::warn!(%topic, %error, "failed to write due record to its topic, will retry");
            let is_unknown = !error.definite();
            let again = if is_unknown { Outcome::Failed(error.to_string()) } else { Outcome::Release(pause) };
            return Brought::Ended(again);
        }
        // This broker's metadata may be stale.
        let is_current = metadata.refresh(Instant::now() + KNOWN_WITHIN).await.is_ok();
        let image = metadata.image();
        if let Some(deleted) = deleted_topic_of(&image, &leased.record) {
            return Brought::Waits(deleted);
        }
        let is_there = topic_of(&image, &leased.record)
            .is_some_and(|topic| partition.is_none_or(|partition| topic.partition(partition).is_some()));
        if is_there || !is_current {
            return Brought::Ended(Outcome::Release(pause));
        }
        tracing::warn!(%topic, %error, "dropping due record because its topic or partition no longer exists");
        Brought::Ended(Outcome::Done)
    }

    /// Unparks the records whose deleted target topic was restored, purged or replaced. Topics that are still
    /// deleted remain in `parked_topics`.
    async fn look_at_deleted(&self, waited_for: &mut BTreeSet<Awaited>) {
        let image = self.parts().metadata.image();
        // If another topic has taken the name, the records go to that topic.
        let waits = |(id, name): &Awaited| {
            let is_deleted = image.topic_by_id(*id).is_some_and(|topic| topic.deleted_ms.is_some());
            is_deleted && image.topic(name).is_none()
        };
        let changed: Vec<TopicId> =
            waited_for.extract_if(.., |awaited| !waits(awaited)).map(|(id, _)| id).collect();
        if !changed.is_empty()
            && let Some(task) = self.hub.task_of(ID)
        {
            task.ask(Ask::Resume(changed)).await;
        }
    }
}

/// Spawns the task that writes due records to their topics, for the schedule partitions that this broker
/// leads. It runs until the scope is cancelled.
pub(super) fn serve(api: &Queues, tasks: &Tasks) {
    let (api, stop) = (api.clone(), tasks.token());
    tasks.spawn("schedule", 0, async move {
        let mut bringing = FuturesUnordered::new();
        let (mut waited_for, mut images) = (BTreeSet::new(), api.parts().metadata.watch_topology());
        let mut receiving: Option<BoxFuture<'static, Option<Vec<LeasedRecord>>>> = None;
        loop {
            let room = AT_ONCE - bringing.len();
            if receiving.is_none() && room > 0 {
                let request = ReceiveRequest {
                    queue: TOPIC.to_owned(),
                    max_records: room,
                    max_bytes: 8 << 20,
                    lease: Some(LEASE),
                    wait: Duration::from_secs(60),
                    in_order: false,
                };
                receiving = Some(Box::pin(api.clone().due(request)));
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(waits_for) = bringing.next() => {
                    if let Some(topic) = waits_for {
                        waited_for.insert(topic);
                        // The topic may have been restored since it was last checked.
                        images.mark_changed();
                    }
                }
                Ok(()) = images.changed(), if !waited_for.is_empty() => api.look_at_deleted(&mut waited_for).await,
                Some(due) = OptionFuture::from(receiving.as_mut()) => {
                    receiving = None;
                    let Some(due) = due else { return };
                    bringing.extend(due.into_iter().map(|leased| api.clone().bring(leased)));
                }
            }
        }
    });
}

/// Adds the headers with which a delayed record is stored in the schedule topic.
fn waiting(
    mut record: PlainRecord,
    (topic, id, partition): (&str, Option<TopicId>, Option<PartitionIndex>),
    at_ms: i64,
) -> PlainRecord {
    record.headers.push((TOPIC_OF.to_owned(), Bytes::copy_from_slice(topic.as_bytes())));
    record.headers.extend(id.map(|id| (TOPIC_ID_OF.to_owned(), Bytes::from(id.to_string()))));
    record
        .headers
        .extend(partition.map(|partition| (PARTITION_OF.to_owned(), Bytes::from(partition.to_string()))));
    record.headers.push((DELIVER_AT.to_owned(), Bytes::from(at_ms.to_string())));
    record
}

fn text(record: &OwnedRecord, name: &str) -> Option<String> {
    let found = record.headers.iter().rev().find(|(known, _)| known == name);
    found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

/// The target topic of a delayed record: the live topic with the recorded id, even if it was renamed, or else
/// the topic with the recorded name.
fn topic_of<'a>(image: &'a MetadataImage, waited: &OwnedRecord) -> Option<&'a Arc<Topic>> {
    let id = text(waited, TOPIC_ID_OF).and_then(|id| id.parse().ok());
    let same = id.and_then(|id| image.topic_by_id(id)).filter(|topic| topic.deleted_ms.is_none());
    same.or_else(|| image.topic(&text(waited, TOPIC_OF)?))
}

/// The target topic of a delayed record if it is deleted but restorable, and no other topic has its name.
fn deleted_topic_of(image: &MetadataImage, waited: &OwnedRecord) -> Option<Awaited> {
    if topic_of(image, waited).is_some() {
        return None;
    }
    let name = text(waited, TOPIC_OF)?;
    let deleted = |topic: &&Arc<Topic>| topic.deleted_ms.is_some();
    let topic = match text(waited, TOPIC_ID_OF).and_then(|id| id.parse().ok()) {
        Some(id) => image.topic_by_id(id).filter(deleted),
        None => image.topics.values().filter(deleted).find(|topic| topic.name == name),
    };
    topic.map(|topic| (topic.id, name))
}

/// Extracts the target topic, target partition and original record from a stored delayed record.
pub(crate) fn unwrapped(
    image: &MetadataImage,
    waited: &OwnedRecord,
) -> (String, Option<PartitionIndex>, PlainRecord) {
    let topic = topic_of(image, waited).map(|topic| topic.name.clone());
    let topic = topic.or_else(|| text(waited, TOPIC_OF)).unwrap_or_default();
    let partition = text(waited, PARTITION_OF).and_then(|text| text.parse().ok()).map(PartitionIndex);
    let is_sent = |name: &str| ![TOPIC_OF, TOPIC_ID_OF, PARTITION_OF].contains(&name);
    let record = PlainRecord {
        key: waited.key.clone(),
        value: waited.value.clone(),
        headers: waited.headers.iter().filter(|(name, _)| is_sent(name)).cloned().collect(),
        ..PlainRecord::default()
    };
    (topic, partition, record)
}

/// Converts the outcome of a write to the schedule topic for the client: the records get schedule ids, but no
/// offsets in the target topic yet.
fn as_scheduled(
    mut outcome: ProduceOutcome,
    topic: &str,
    partition: Option<PartitionIndex>,
) -> ProduceOutcome {
    if let Ok(receipt) = &mut outcome.result
        && let Some(first) = receipt.base_offset.take()
    {
        let ids = (first.0..).take(outcome.places.len());
        outcome.scheduled = ids.map(|offset| format!("{}@{offset}", outcome.partition)).collect();
    }
    ProduceOutcome { topic: topic.to_owned(), partition: partition.unwrap_or_default(), ..outcome }
}
