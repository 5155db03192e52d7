//! Writes delayed records to their topics when they are due, in the order of their due times for each key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::TopicRole;
use engine::queue::{Backoff, SCHEDULE_QUEUE_ID};
use engine::runtime::{TaskScope, TaskSubject};
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::record::OwnedRecord;

use crate::queues::QueueLayer;
use crate::queues::request_response_types::{LeasedRecord, ReceiveRequest, RequestedSettlement, Settlement};
use crate::queues::runtime::actor::command::QueueCommand;
use crate::queues::runtime::delayed_record_delivery::{
    SCHEDULE_TOPIC, TARGET_TOPIC_HEADER, due_ms, target_topic, text_header, unwrap_delayed,
};
use crate::queues::runtime::due_record_order::{DueRecordQueues, OrderingKey};
use crate::queues::schedule_id::due_key;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::TARGET_TOPIC_ID_HEADER;

/// Maximum number of due records that one broker has leased, and so of its concurrent writes.
const MAX_LEASED_RECORDS: usize = 256;
/// Maximum size of the due records of one key that are written in one request.
const MAX_SHARED_WRITE_BYTES: usize = 4 << 20;
/// Maximum wait for a metadata change before checking again whether this broker leads schedule partitions.
const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Lease duration for writing a due record, which can wait for all other leased records. It ends with the leadership.
const LEASE_DURATION: Duration = Duration::from_secs(600);
/// Timeout for the metadata refresh when a target topic is unknown to this broker.
const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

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

impl QueueLayer {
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

    /// Writes due records with the same topic and key in their order.
    async fn write_due_in_order(
        &self,
        records: Vec<LeasedRecord>,
    ) -> Vec<(LeasedRecord, DueRecordWriteOutcome)> {
        if let Some(result) = self.write_due_together(&records).await {
            let outcome = |leased: &LeasedRecord| match &result {
                Ok(()) => DueRecordWriteOutcome::Settle(RequestedSettlement::Done),
                Err(error) => retry_outcome(leased, error),
            };
            let outcomes = Vec::from_iter(records.iter().map(outcome));
            return records.into_iter().zip(outcomes).collect();
        }
        let mut written: Vec<(LeasedRecord, DueRecordWriteOutcome)> = Vec::with_capacity(records.len());
        for leased in records {
            let outcome = match written.last() {
                Some((_, DueRecordWriteOutcome::Unavailable(_))) => postponed(&leased),
                _ => self.write_due(&leased).await,
            };
            written.push((leased, outcome));
        }
        written
    }

    /// Writes the records in one request, unless one of them needs an outcome of its own.
    async fn write_due_together(&self, records: &[LeasedRecord]) -> Option<Result<(), ApiError>> {
        let [first, _, ..] = records else { return None };
        let image = self.access.deps().metadata.image();
        let (mut writes, mut bytes) = (Vec::with_capacity(records.len()), 0);
        for leased in records {
            let target = target_topic(&image, &leased.record)?;
            let (_, partition, record) = unwrap_delayed(&image, &leased.record);
            bytes += record.bytes();
            let is_writable = image.mirrors.role(target.id) == TopicRole::Writable;
            if leased.attempt > 1 || !is_writable || bytes > MAX_SHARED_WRITE_BYTES {
                return None;
            }
            let key = due_key(leased.partition, leased.record.offset.0);
            writes.push((partition, record, IdempotencyKey::for_source(&key, &leased.record).ok()?));
        }
        let (topic, ..) = unwrap_delayed(&image, &first.record);
        self.records.write_internal_records_together(&topic, writes).await
    }

    /// Writes a due record to its target topic.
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
        if !matches!(error.code, ErrorCode::UnknownTopic | ErrorCode::UnknownPartition) {
            tracing::warn!(%topic, %error, "failed to write a delayed record to its topic, will retry");
            return retry_outcome(leased, &error);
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
            return DueRecordWriteOutcome::Settle(RequestedSettlement::Release(retry_backoff(leased)));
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
        let (mut waiting, mut leased_count) = (DueRecordQueues::default(), 0);
        let (mut parked_topics, mut images) = (BTreeSet::new(), api.access.deps().metadata.watch_topology());
        let mut receiving: Option<BoxFuture<'static, Option<Vec<LeasedRecord>>>> = None;
        loop {
            let capacity = MAX_LEASED_RECORDS.saturating_sub(leased_count);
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
                Some(written) = writes.next() => {
                    let mut written: Vec<(LeasedRecord, DueRecordWriteOutcome)> = written;
                    if let Some(key) = written.first().and_then(|(leased, _)| ordering_key(leased)) {
                        let is_unavailable = matches!(written.last(), Some((_, DueRecordWriteOutcome::Unavailable(_))));
                        // The key's other records would keep their places until their own writes time out.
                        while is_unavailable && let Some(next) = waiting.advance(&key) {
                            let outcomes = Vec::from_iter(next.iter().map(postponed));
                            written.extend(next.into_iter().zip(outcomes));
                        }
                        writes.extend(waiting.advance(&key).map(|next| api.write_due_in_order(next)));
                    }
                    settlements.extend(written.into_iter().map(|(leased, outcome)| api.settle_due(leased, outcome)));
                }
                Some(parked_for) = settlements.next() => {
                    leased_count -= 1;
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
                    leased_count += due.len();
                    let first_of_key = due.into_iter().filter_map(|leased| waiting.admit(ordering_key(&leased), leased));
                    writes.extend(first_of_key.map(|leased| api.write_due_in_order(vec![leased])));
                }
            }
        }
    });
}

fn ordering_key(leased: &LeasedRecord) -> Option<OrderingKey> {
    Some((text_header(&leased.record, TARGET_TOPIC_HEADER)?, leased.record.key.clone()?))
}

/// The outcome of a failed write. It counts as a failure only if it may have succeeded, because a failure makes the
/// record impossible to cancel.
fn retry_outcome(leased: &LeasedRecord, error: &ApiError) -> DueRecordWriteOutcome {
    match (error.definite(), error.retriable()) {
        (false, _) => DueRecordWriteOutcome::Unavailable(RequestedSettlement::Failed(error.to_string())),
        (true, true) => postponed(leased),
        (true, false) => DueRecordWriteOutcome::Settle(RequestedSettlement::Release(retry_backoff(leased))),
    }
}

/// The outcome of a record that has not been written, because its partition is unavailable.
fn postponed(leased: &LeasedRecord) -> DueRecordWriteOutcome {
    DueRecordWriteOutcome::Unavailable(RequestedSettlement::Release(retry_backoff(leased)))
}

fn retry_backoff(leased: &LeasedRecord) -> Duration {
    Duration::from_millis(Backoff::default().delay_ms(leased.attempt, 0))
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
