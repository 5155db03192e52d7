//! Delayed records, which appear in their target topic at a later time.
//!
//! They are stored in an internal schedule topic, which is read by an internal queue whose worker is the
//! partition leader. When a record is due, the leader writes it to its target topic, exactly once even if
//! retried, and then acknowledges it. The record only gets its offset at that point, so all consumers see it
//! at the same position.

pub(crate) use crate::invalid;
pub(crate) use crate::records::produce_types::DELIVER_AT_HEADER;
pub(crate) use crate::records::produce_types::EXPIRES_AT_HEADER;
pub(crate) use engine::queue::SCHEDULE_QUEUE_ID;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::Subscription;
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::TopicRole;
use engine::metadata::topic::config::{BASELINE_BATCH_BYTES_MAX, TopicConfig};
use engine::queue::{Backoff, QueueDefinition, QueueSettings};
use engine::runtime::{TaskScope, TaskSubject};
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, PartitionIndex, TopicId, TopicPartition};
use wire::record::OwnedRecord;
use wire::topic_name;

use crate::queues::QueueLayer;
use crate::queues::request_response_types::{LeasedRecord, ReceiveRequest, RequestedSettlement, Settlement};
use crate::queues::runtime::actor::command::QueueCommand;
use crate::queues::runtime::due_record_order::{DueRecordQueues, OrderingKey};
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::ProduceWriteOptions;
use crate::records::produce_types::TARGET_TOPIC_ID_HEADER;
use crate::topics::read_only_checks::reject_if_read_only;
use crate::{
    Acks, PartitionProduceOutcome, PartitionRoutingScope, ProduceItem, ProducePayload, UnencodedRecord,
};

/// Headers that name the target topic and partition of a delayed record.
const TARGET_TOPIC_HEADER: &str = "altair-schedule-topic";
const TARGET_PARTITION_HEADER: &str = "altair-schedule-partition";
/// The last header of a cron schedule's tick. A producer's record always ends with its delivery time instead.
const TICK_HEADER: &str = "altair-schedule-tick";

/// The internal topic that stores delayed records.
pub(crate) const SCHEDULE_TOPIC: &str = topic_name::SCHEDULE;
/// Partition count of the schedule topic: enough to spread the work over the brokers of a large cluster.
pub(crate) const SCHEDULE_PARTITIONS: u32 = wire::limits::SCHEDULE_PARTITIONS;
/// Segment size of the schedule topic. It is small because a segment is deleted or rewritten as a whole.
const SEGMENT_BYTES: u64 = 64 << 20;

/// Maximum number of due records that one broker has leased, and so of its concurrent writes.
const MAX_CONCURRENT_WRITES: usize = 256;
/// Maximum wait for a metadata change before checking again whether this broker leads schedule partitions.
const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Lease duration for writing a due record, which can wait for all other leased records. It ends with the leadership.
const LEASE_DURATION: Duration = Duration::from_secs(600);
/// Timeout for the metadata refresh when a target topic is unknown to this broker.
const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum delay of a record, in milliseconds (about ten years).
const MAX_DELAY_MS: i64 = 10 * 366 * 24 * 3_600_000;
/// A list response takes no more records once it reaches this size, in bytes.
pub(crate) const MAX_RESPONSE_BYTES: usize = 2 << 20;

/// The internal queue on the schedule topic, or `None` if that topic has not been created.
pub(crate) fn schedule_queue(image: &MetadataImage) -> Option<Arc<QueueDefinition>> {
    let created_ms = image.topic(SCHEDULE_TOPIC)?.created_ms;
    let topics = Subscription { topics: [SCHEDULE_TOPIC.to_owned()].into(), ..Subscription::default() };
    let settings = QueueSettings { topics, ..QueueSettings::default() };
    Some(Arc::new(QueueDefinition {
        id: SCHEDULE_QUEUE_ID,
        name: GroupId(SCHEDULE_TOPIC.to_owned()),
        version: 1,
        created_ms,
        settings,
    }))
}

/// Parses the last header with this name as an integer.
pub(crate) fn integer_header(record: &OwnedRecord, name: &str) -> Option<i64> {
    let found = record.headers.iter().rev().find(|(key, _)| key == name)?;
    std::str::from_utf8(&found.1).ok()?.parse().ok()
}

/// The earliest delivery time of a record in `topic`. It is 0 except in the schedule topic.
pub(crate) fn due_ms(record: &OwnedRecord, topic: &str) -> i64 {
    if topic == SCHEDULE_TOPIC { integer_header(record, DELIVER_AT_HEADER).unwrap_or_default() } else { 0 }
}

/// The error for offsets that cannot be cancelled.
pub(crate) fn not_cancellable(tp: &TopicPartition, offsets: &[u64]) -> ApiError {
    let ids: Vec<String> = offsets.iter().map(|offset| format!("{}@{offset}", tp.partition)).collect();
    delayed_not_found(&ids.join(", "))
}

/// The error for a delayed record that does not exist or may already be in its target topic.
pub(crate) fn delayed_not_found(id: &str) -> ApiError {
    let truncated: String = id.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownSchedule, format!("no pending delayed record has the id {truncated:?}"))
}

fn plain_records(item: &ProduceItem) -> &[UnencodedRecord] {
    match &item.payload {
        ProducePayload::Records(records) => records,
        ProducePayload::Batches(_) => &[],
    }
}

/// True if any record has a delivery time, a delay or a TTL.
pub(crate) fn has_delay_or_ttl(items: &[ProduceItem]) -> bool {
    let has_time = |record: &UnencodedRecord| {
        record.deliver_at_ms != 0 || !record.delay.is_zero() || !record.ttl.is_zero()
    };
    items.iter().flat_map(plain_records).any(has_time)
}

/// The time at which a record is due, or `None` to write it now. With an idempotency key, a record that has a
/// time is always scheduled, even if that time has passed, so that a retry is deduplicated against the first
/// attempt.
fn delivery_time(
    record: &UnencodedRecord,
    is_idempotent: bool,
    now_ms: i64,
) -> Result<Option<i64>, ApiError> {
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
    if at_ms.saturating_sub(now_ms) > MAX_DELAY_MS {
        return Err(invalid("a record can be delayed by at most ten years", "choose an earlier time"));
    }
    Ok((is_idempotent || at_ms > now_ms).then_some(at_ms))
}

/// The records of one produce item that are either all immediate or all delayed.
struct ImmediateOrDelayedRecords {
    /// Index of the item in the request.
    item_index: usize,
    item: ProduceItem,
    /// Indexes of the records in the original item.
    indexes: Vec<usize>,
    /// The target topic and partition, if the records are delayed.
    delayed_to: Option<(String, Option<PartitionIndex>)>,
}

/// The id of a deleted or read-only topic, and the topic name that the delayed records were sent to.
type UnwritableTargetTopic = (TopicId, String);

/// The outcome of trying to write a due record to its target topic.
enum DueRecordWriteOutcome {
    /// Settle the record's lease with this outcome.
    Settle(RequestedSettlement),
    /// Like `Settle`, after an error that the next record with the same key would also wait for.
    Unavailable(RequestedSettlement),
    /// Park the record, because its target topic is read-only, or deleted but can still be restored.
    Park(UnwritableTargetTopic),
}

/// Converts a record's TTL, counted from `from_ms`, into an expiry header.
pub(crate) fn with_expiry(mut record: UnencodedRecord, from_ms: i64) -> UnencodedRecord {
    if !record.ttl.is_zero() {
        let ttl_ms = i64::try_from(record.ttl.as_millis()).unwrap_or(i64::MAX);
        record
            .headers
            .push((EXPIRES_AT_HEADER.to_owned(), Bytes::from(from_ms.saturating_add(ttl_ms).to_string())));
    }
    UnencodedRecord { ttl: Duration::ZERO, ..record }
}

impl QueueLayer {
    /// Appends immediate records to their topics and delayed records to the schedule topic. Validation
    /// accepts or rejects each item as a whole.
    pub(crate) async fn append_with_delays(
        &self,
        items: Vec<(usize, ProduceItem)>,
        key: Option<&IdempotencyKey>,
        options: ProduceWriteOptions,
        now_ms: i64,
    ) -> Vec<PartitionProduceOutcome> {
        let mut schedule = None;
        let mut ready = Vec::with_capacity(items.len());
        for (item_index, item) in items {
            let indexes = (0..plain_records(&item).len()).collect();
            let (topic, partition) = (item.topic.clone(), item.partition.unwrap_or_default());
            let mut parts = self.split_item(item_index, item, key.is_some(), now_ms);
            if parts.as_ref().is_ok_and(|parts| parts.iter().any(|part| part.delayed_to.is_some())) {
                if schedule.is_none() {
                    schedule = Some(self.ensure_schedule_topic(options.deadline).await);
                }
                if let Some(Err(error)) = &schedule {
                    parts = Err(error.clone());
                }
            }
            ready.push(parts.map_err(|error| PartitionProduceOutcome {
                topic,
                partition,
                item_index,
                record_indexes: indexes,
                received_ms: now_ms,
                append_ms: None,
                result: Err(error),
                delayed_ids: Vec::new(),
            }));
        }
        // `join_all` first polls the futures in order, which preserves the order of the items.
        let written = ready.into_iter().map(|parts| async {
            match parts {
                Ok(parts) => {
                    join_all(parts.into_iter().map(|part| self.append_part(part, key, options))).await
                }
                Err(rejected) => vec![vec![rejected]],
            }
        });
        join_all(written).await.into_iter().flatten().flatten().collect()
    }

    /// Splits the records of an item into an immediate part and a delayed part.
    fn split_item(
        &self,
        item_index: usize,
        item: ProduceItem,
        is_idempotent: bool,
        now_ms: i64,
    ) -> Result<Vec<ImmediateOrDelayedRecords>, ApiError> {
        let ProduceItem { topic, partition, payload } = item;
        let ProducePayload::Records(records) = payload else {
            let item = ProduceItem { topic, partition, payload };
            return Ok(vec![ImmediateOrDelayedRecords {
                item_index,
                item,
                indexes: Vec::new(),
                delayed_to: None,
            }]);
        };
        let image = self.access.deps().metadata.image();
        let (mut immediate, mut delayed) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
        for (index, record) in records.into_iter().enumerate() {
            let (record, is_delayed) =
                self.resolve_times(&image, (&topic, partition), record, is_idempotent, now_ms)?;
            let (records, indexes) = if is_delayed { &mut delayed } else { &mut immediate };
            records.push(record);
            indexes.push(index);
        }
        let part = |name: &str, partition, (records, indexes): (Vec<UnencodedRecord>, Vec<usize>)| {
            let item =
                ProduceItem { topic: name.to_owned(), partition, payload: ProducePayload::Records(records) };
            ImmediateOrDelayedRecords { item_index, item, indexes, delayed_to: None }
        };
        let mut parts = Vec::new();
        // Keep an empty item, so that the normal append path rejects it.
        if !immediate.0.is_empty() || delayed.0.is_empty() {
            parts.push(part(&topic, partition, immediate));
        }
        if !delayed.0.is_empty() {
            parts.push(ImmediateOrDelayedRecords {
                delayed_to: Some((topic, partition)),
                ..part(SCHEDULE_TOPIC, None, delayed)
            });
        }
        Ok(parts)
    }

    /// Converts the delay and the TTL of a record to headers. Also returns whether it belongs in the schedule topic,
    /// in which case it has been validated for its target topic.
    pub(crate) fn resolve_times(
        &self,
        image: &MetadataImage,
        (topic, partition): (&str, Option<PartitionIndex>),
        record: UnencodedRecord,
        is_idempotent: bool,
        now_ms: i64,
    ) -> Result<(UnencodedRecord, bool), ApiError> {
        if !record.delay.is_zero() {
            self.check_cluster_time(image)?;
        }
        let Some(at_ms) = delivery_time(&record, is_idempotent, now_ms)? else {
            return Ok((with_expiry(record, now_ms), false));
        };
        let target = self.routing.topic(image, topic)?;
        reject_if_read_only(image, target)?;
        let id = (image.feature_level >= feature_level::DELAYED_TOPIC_IDS).then_some(target.id);
        let record = with_schedule_headers(with_expiry(record, at_ms), topic, id, partition, at_ms);
        self.records.validate_record(target, partition, &record)?;
        Ok((record, true))
    }

    /// Fails while the time is uncertain. A delay that is added to a wrong time could hold a record for days.
    pub(crate) fn check_cluster_time(&self, image: &MetadataImage) -> Result<(), ApiError> {
        let peers = image.brokers.values().filter(|broker| !broker.fenced).count().saturating_sub(1);
        if !self.access.deps().groups.peers().time().awaits_peer_clocks(peers) {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::NotReady, "the broker cannot compute the record's delivery time yet")
            .reason("the broker has not yet verified its clock against the other brokers' clocks")
            .hint("retry; if the error persists, check the clocks of the brokers")
            .retry_after_ms(200))
    }

    async fn append_part(
        &self,
        part: ImmediateOrDelayedRecords,
        key: Option<&IdempotencyKey>,
        options: ProduceWriteOptions,
    ) -> Vec<PartitionProduceOutcome> {
        let ImmediateOrDelayedRecords { item_index, item, indexes, delayed_to } = part;
        let options = match delayed_to {
            Some(_) => {
                ProduceWriteOptions { acks: Acks::All, reach: PartitionRoutingScope::Cluster, ..options }
            }
            None => options,
        };
        let mut outcomes = self.records.append([(item_index, item)], key, options).await;
        for outcome in &mut outcomes {
            outcome.record_indexes =
                outcome.record_indexes.iter().filter_map(|index| indexes.get(*index).copied()).collect();
        }
        let Some((topic, partition)) = delayed_to else { return outcomes };
        outcomes.into_iter().map(|outcome| to_scheduled_outcome(outcome, &topic, partition)).collect()
    }

    /// Creates the schedule topic if it does not exist.
    pub(crate) async fn ensure_schedule_topic(&self, deadline: Instant) -> Result<(), ApiError> {
        if self.access.deps().metadata.image().topic(SCHEDULE_TOPIC).is_some() {
            return Ok(());
        }
        self.require_queue_support(deadline).await?;
        let config = TopicConfig {
            retention_ms: None,
            segment_bytes: SEGMENT_BYTES,
            max_batch_bytes: BASELINE_BATCH_BYTES_MAX,
            description: "delayed records awaiting delivery".to_owned(),
            ..TopicConfig::default()
        };
        let overridden = ["retention_ms", "segment_bytes", "max_batch_bytes"];
        self.topics
            .ensure_internal_topic(
                "delayed records",
                SCHEDULE_TOPIC,
                SCHEDULE_PARTITIONS,
                config,
                &overridden,
                deadline,
            )
            .await
    }

    /// Settles a due record after its write. If the settlement is lost, the write is retried and deduplicated. Returns
    /// the target topic if the record was parked.
    async fn settle_due(
        &self,
        leased: LeasedRecord,
        outcome: DueRecordWriteOutcome,
    ) -> Option<UnwritableTargetTopic> {
        let outcome = match outcome {
            DueRecordWriteOutcome::Settle(outcome) | DueRecordWriteOutcome::Unavailable(outcome) => outcome,
            DueRecordWriteOutcome::Park(topic) => {
                if let (Some(task), Ok(lease)) =
                    (self.registry.task_handle(SCHEDULE_QUEUE_ID), leased.lease.parse())
                {
                    task.send(QueueCommand::Park(lease, topic.0)).await;
                }
                return Some(topic);
            }
        };
        let settlement = Settlement { lease: leased.lease, outcome };
        for rejected in
            self.settle_local(SCHEDULE_QUEUE_ID, vec![settlement]).await.into_iter().filter_map(Result::err)
        {
            tracing::debug!(error = %rejected, "failed to mark a delayed record as processed");
        }
        None
    }

    /// Leases due records from the partitions that this broker leads. If it leads none, waits briefly for a
    /// metadata change and returns no records. Returns `None` once the broker has shut down.
    async fn receive_due(self, request: ReceiveRequest) -> Option<Vec<LeasedRecord>> {
        let mut images = self.access.deps().metadata.watch();
        match self.receive_local(SCHEDULE_QUEUE_ID, &request).await {
            Ok(due) => Some(due),
            // The queue tasks may process this metadata image slightly later, so the wait has a timeout.
            Err(_) => match timeout(LEADERSHIP_POLL_INTERVAL, images.changed()).await {
                Ok(Err(_)) => None,
                Ok(Ok(())) | Err(_) => Some(Vec::new()),
            },
        }
    }

    /// Writes a due record to its target topic. The attempt counts as a failure only if the write may have
    /// succeeded, because a failure makes the record impossible to cancel.
    async fn write_due(&self, leased: &LeasedRecord) -> DueRecordWriteOutcome {
        let metadata = &self.access.deps().metadata;
        let image = metadata.image();
        let (topic, partition, record) = unwrap_delayed(&image, &leased.record);
        if topic.is_empty() {
            // The record has no target, so it was written to the schedule topic directly.
            return DueRecordWriteOutcome::Settle(RequestedSettlement::Done);
        }
        if let Some(deleted) = deleted_target(&image, &leased.record) {
            return DueRecordWriteOutcome::Park(deleted);
        }
        if let Some(target) = target_topic(&image, &leased.record)
            && image.mirrors.role(target.id) != TopicRole::Writable
        {
            return DueRecordWriteOutcome::Park((target.id, topic));
        }
        let key = due_key(leased.partition, leased.record.offset.0);
        let written =
            self.records.write_internal_record(&topic, partition, record, (&key, Some(&leased.record))).await;
        // A record that its topic rejects is the client's fault, which `explain` reports separately.
        if let Some(target) = image.topic(&topic)
            && written.as_ref().err().is_none_or(|error| error.retriable())
        {
            self.access.task_failures().record(
                "delivering delayed records",
                TaskSubject::Topic(target.id),
                &written,
            );
        }
        let Err(error) = written else {
            return DueRecordWriteOutcome::Settle(RequestedSettlement::Done);
        };
        let backoff = retry_backoff(leased);
        if !matches!(error.code, ErrorCode::UnknownTopic | ErrorCode::UnknownPartition) {
            tracing::warn!(%topic, %error, "failed to write a delayed record to its topic, will retry");
            let may_be_written = !error.definite();
            let retry = if may_be_written {
                RequestedSettlement::Failed(error.to_string())
            } else {
                RequestedSettlement::Release(backoff)
            };
            let is_unavailable = may_be_written || error.retriable();
            return if is_unavailable {
                DueRecordWriteOutcome::Unavailable(retry)
            } else {
                DueRecordWriteOutcome::Settle(retry)
            };
        }
        // This broker's metadata may be stale.
        let is_current = metadata.refresh(Instant::now() + METADATA_REFRESH_TIMEOUT).await.is_ok();
        let image = metadata.image();
        if let Some(deleted) = deleted_target(&image, &leased.record) {
            return DueRecordWriteOutcome::Park(deleted);
        }
        let target_exists = target_topic(&image, &leased.record)
            .is_some_and(|topic| partition.is_none_or(|partition| topic.partition(partition).is_some()));
        if target_exists || !is_current {
            return DueRecordWriteOutcome::Settle(RequestedSettlement::Release(backoff));
        }
        tracing::warn!(%topic, %error, "dropping a delayed record because its topic or partition no longer exists");
        DueRecordWriteOutcome::Settle(RequestedSettlement::Done)
    }

    /// Unparks the records whose target topic was restored, purged, replaced or made writable. Other topics
    /// remain in `parked_topics`.
    async fn unpark_resolved(&self, parked_topics: &mut BTreeSet<UnwritableTargetTopic>) {
        let image = self.access.deps().metadata.image();
        // If another topic has taken the name, the records go to that topic.
        let is_unwritable = |(id, name): &UnwritableTargetTopic| {
            image.topic_by_id(*id).is_some_and(|topic| match topic.deleted_ms {
                Some(_) => image.topic(name).is_none(),
                None => image.mirrors.role(*id) != TopicRole::Writable,
            })
        };
        let changed: Vec<TopicId> =
            parked_topics.extract_if(.., |target| !is_unwritable(target)).map(|(id, _)| id).collect();
        if !changed.is_empty()
            && let Some(task) = self.registry.task_handle(SCHEDULE_QUEUE_ID)
        {
            task.send(QueueCommand::Unpark(changed)).await;
        }
    }
}

/// Spawns the task that writes due records to their topics, for the schedule partitions that this broker
/// leads. It runs until the scope is cancelled.
pub(crate) fn spawn_scheduler(api: &QueueLayer, tasks: &TaskScope) {
    let (api, stop) = (api.clone(), tasks.token());
    tasks.spawn("schedule", async move {
        let (mut writes, mut settlements) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut waiting = DueRecordQueues::default();
        let write = async |leased: LeasedRecord| (api.write_due(&leased).await, leased);
        let (mut parked_topics, mut images) = (BTreeSet::new(), api.access.deps().metadata.watch_topology());
        let mut receiving: Option<BoxFuture<'static, Option<Vec<LeasedRecord>>>> = None;
        loop {
            let capacity = MAX_CONCURRENT_WRITES - writes.len() - settlements.len() - waiting.len();
            if receiving.is_none() && capacity > 0 {
                let request = ReceiveRequest {
                    queue: SCHEDULE_TOPIC.to_owned(),
                    max_records: capacity,
                    max_bytes: 8 << 20,
                    lease: Some(LEASE_DURATION),
                    wait: Duration::from_secs(60),
                    in_order: false,
                };
                receiving = Some(Box::pin(api.clone().receive_due(request)));
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some((outcome, leased)) = writes.next() => {
                    let key = ordering_key(&leased);
                    if let (Some(key), DueRecordWriteOutcome::Unavailable(_)) = (&key, &outcome) {
                        // Otherwise each would keep its place for another timeout.
                        while let Some(next) = waiting.advance(key) {
                            let release = RequestedSettlement::Release(retry_backoff(&leased));
                            settlements.push(api.settle_due(next, DueRecordWriteOutcome::Settle(release)));
                        }
                    }
                    writes.extend(key.and_then(|key| waiting.advance(&key)).map(&write));
                    settlements.push(api.settle_due(leased, outcome));
                }
                Some(parked_for) = settlements.next() => {
                    if let Some(topic) = parked_for {
                        parked_topics.insert(topic);
                        // The topic may have been restored since it was last checked.
                        images.mark_changed();
                    }
                }
                Ok(()) = images.changed(), if !parked_topics.is_empty() => api.unpark_resolved(&mut parked_topics).await,
                Some(due) = OptionFuture::from(receiving.as_mut()) => {
                    receiving = None;
                    let Some(mut due) = due else { return };
                    due.sort_by_key(|leased| (due_ms(&leased.record, SCHEDULE_TOPIC), leased.record.offset));
                    writes.extend(due.into_iter().filter_map(|leased| waiting.admit(ordering_key(&leased), leased)).map(&write));
                }
            }
        }
    });
}

fn ordering_key(leased: &LeasedRecord) -> Option<OrderingKey> {
    Some((text_header(&leased.record, TARGET_TOPIC_HEADER)?, leased.record.key.clone()?))
}

fn retry_backoff(leased: &LeasedRecord) -> Duration {
    Duration::from_millis(Backoff::default().delay_ms(leased.attempt, 0))
}

/// Adds the headers with which a delayed record is stored in the schedule topic.
pub(crate) fn with_schedule_headers(
    mut record: UnencodedRecord,
    topic: &str,
    id: Option<TopicId>,
    partition: Option<PartitionIndex>,
    at_ms: i64,
) -> UnencodedRecord {
    record.headers.push((TARGET_TOPIC_HEADER.to_owned(), Bytes::copy_from_slice(topic.as_bytes())));
    record.headers.extend(id.map(|id| (TARGET_TOPIC_ID_HEADER.to_owned(), Bytes::from(id.to_string()))));
    record.headers.extend(
        partition.map(|partition| (TARGET_PARTITION_HEADER.to_owned(), Bytes::from(partition.to_string()))),
    );
    record.headers.push((DELIVER_AT_HEADER.to_owned(), Bytes::from(at_ms.to_string())));
    record
}

/// Marks a record that already has its schedule headers as the tick of a cron schedule.
pub(crate) fn with_tick_header(mut record: UnencodedRecord) -> UnencodedRecord {
    record.headers.push((TICK_HEADER.to_owned(), Bytes::new()));
    record
}

/// True if a record in the schedule topic with these headers is the tick of a cron schedule.
pub(crate) fn is_tick(headers: &[(String, Bytes)]) -> bool {
    headers.last().is_some_and(|(name, _)| name == TICK_HEADER)
}

fn text_header(record: &OwnedRecord, name: &str) -> Option<String> {
    let found = record.headers.iter().rev().find(|(key, _)| key == name);
    found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

/// The target topic of a delayed record: the live topic with the recorded id, even if it was renamed, or else
/// the topic with the recorded name.
fn target_topic<'a>(image: &'a MetadataImage, stored: &OwnedRecord) -> Option<&'a Arc<Topic>> {
    let id = text_header(stored, TARGET_TOPIC_ID_HEADER).and_then(|id| id.parse().ok());
    let by_id = id.and_then(|id| image.topic_by_id(id)).filter(|topic| topic.deleted_ms.is_none());
    by_id.or_else(|| image.topic(&text_header(stored, TARGET_TOPIC_HEADER)?))
}

/// The target topic of a delayed record if it is deleted but restorable, and no other topic has its name.
fn deleted_target(image: &MetadataImage, stored: &OwnedRecord) -> Option<UnwritableTargetTopic> {
    if target_topic(image, stored).is_some() {
        return None;
    }
    let name = text_header(stored, TARGET_TOPIC_HEADER)?;
    let deleted = |topic: &&Arc<Topic>| topic.deleted_ms.is_some();
    let topic = match text_header(stored, TARGET_TOPIC_ID_HEADER).and_then(|id| id.parse().ok()) {
        Some(id) => image.topic_by_id(id).filter(deleted),
        None => image.topics.values().filter(deleted).find(|topic| topic.name == name),
    };
    topic.map(|topic| (topic.id, name))
}

/// Extracts the target topic, target partition and original record from a stored delayed record.
pub(crate) fn unwrap_delayed(
    image: &MetadataImage,
    stored: &OwnedRecord,
) -> (String, Option<PartitionIndex>, UnencodedRecord) {
    let topic = target_topic(image, stored).map(|topic| topic.name.clone());
    let topic = topic.or_else(|| text_header(stored, TARGET_TOPIC_HEADER)).unwrap_or_default();
    let partition =
        text_header(stored, TARGET_PARTITION_HEADER).and_then(|text| text.parse().ok()).map(PartitionIndex);
    let is_forwarded = |name: &str| {
        ![TARGET_TOPIC_HEADER, TARGET_TOPIC_ID_HEADER, TARGET_PARTITION_HEADER, TICK_HEADER].contains(&name)
    };
    let record = UnencodedRecord {
        key: stored.key.clone(),
        value: stored.value.clone(),
        headers: stored.headers.iter().filter(|(name, _)| is_forwarded(name)).cloned().collect(),
        ..UnencodedRecord::default()
    };
    (topic, partition, record)
}

/// Converts the outcome of a write to the schedule topic for the client: the records get schedule ids, but no
/// offsets in the target topic yet.
pub(crate) fn to_scheduled_outcome(
    mut outcome: PartitionProduceOutcome,
    topic: &str,
    partition: Option<PartitionIndex>,
) -> PartitionProduceOutcome {
    if let Ok(receipt) = &mut outcome.result
        && let Some(first) = receipt.base_offset.take()
    {
        let ids = (first.0..).take(outcome.record_indexes.len());
        outcome.delayed_ids = ids.map(|offset| format!("{}@{offset}", outcome.partition)).collect();
    }
    PartitionProduceOutcome { topic: topic.to_owned(), partition: partition.unwrap_or_default(), ..outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_record_with_the_headers_of_a_tick_is_no_tick() {
        let schedule = |record| with_schedule_headers(record, "t", None, None, 1);
        let tick = with_tick_header(schedule(UnencodedRecord::default()));
        assert!(is_tick(&tick.headers));
        assert!(!is_tick(&schedule(tick).headers));
    }
}
