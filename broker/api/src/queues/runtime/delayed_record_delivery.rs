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
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::Subscription;
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::topic::config::{BASELINE_BATCH_BYTES_MAX, TopicConfig};
use engine::queue::{QueueDefinition, QueueSettings};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, PartitionIndex, TopicId, TopicPartition};
use wire::record::OwnedRecord;
use wire::topic_name;

use crate::queues::QueueLayer;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::ProduceWriteOptions;
use crate::records::produce_types::TARGET_TOPIC_ID_HEADER;
use crate::topics::read_only_checks::reject_if_read_only;
use crate::{
    Acks, PartitionProduceOutcome, PartitionRoutingScope, ProduceItem, ProducePayload, UnencodedRecord,
};

/// Headers that name the target topic and partition of a delayed record.
pub(super) const TARGET_TOPIC_HEADER: &str = "altair-schedule-topic";
const TARGET_PARTITION_HEADER: &str = "altair-schedule-partition";
/// The last header of a cron schedule's tick. A producer's record always ends with its delivery time instead.
const TICK_HEADER: &str = "altair-schedule-tick";

/// The internal topic that stores delayed records.
pub(crate) const SCHEDULE_TOPIC: &str = topic_name::SCHEDULE;
/// Partition count of the schedule topic: enough to spread the work over the brokers of a large cluster.
pub(crate) const SCHEDULE_PARTITIONS: u32 = wire::limits::SCHEDULE_PARTITIONS;
/// Segment size of the schedule topic. It is small because a segment is deleted or rewritten as a whole.
const SEGMENT_BYTES: u64 = 64 << 20;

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

pub(super) fn text_header(record: &OwnedRecord, name: &str) -> Option<String> {
    let found = record.headers.iter().rev().find(|(key, _)| key == name);
    found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

/// The target topic of a delayed record: the live topic with the recorded id, even if it was renamed, or else
/// the topic with the recorded name.
pub(super) fn target_topic<'a>(image: &'a MetadataImage, stored: &OwnedRecord) -> Option<&'a Arc<Topic>> {
    let id = text_header(stored, TARGET_TOPIC_ID_HEADER).and_then(|id| id.parse().ok());
    let by_id = id.and_then(|id| image.topic_by_id(id)).filter(|topic| topic.deleted_ms.is_none());
    by_id.or_else(|| image.topic(&text_header(stored, TARGET_TOPIC_HEADER)?))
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
