//! Delivers a record again by appending a copy to its topic, and names the readers that this affects.

use std::collections::BTreeSet;

use engine::partition::run_blocking_in_place;
use engine::queue::QueueDefinition;
use engine::security::{QuotaMetric, ResourceKind};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use super::QueueLayer;
use super::record_selector::RecordSelector;
use super::redelivery_headers::{ORIGIN_HEADER, QUEUE_HEADER, TIMESTAMP_HEADER, is_redelivery_header};
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::EXPIRES_AT_HEADER;
use crate::schemas::validator::validation_deadline;
use crate::{RequestContext, UnencodedRecord};

const NAMES_PER_WARNING_MAX: usize = 10;

/// The only queue that receives a copy.
pub(super) struct RedeliveryTarget<'a> {
    pub(super) queue: &'a QueueDefinition,
    /// The position of the original record.
    pub(super) origin: String,
    /// Its timestamp. Without it, the copy gets a webhook ID of its own.
    pub(super) timestamp_ms: Option<i64>,
}

impl QueueLayer {
    /// Appends a copy to a partition, or to any partition of the topic if that one no longer exists. The expiry header
    /// is removed, because the record is still wanted. The copy counts toward the quotas like a produced record.
    pub(super) async fn append_copy(
        &self,
        context: &RequestContext,
        tp: &TopicPartition,
        mut record: UnencodedRecord,
        target: Option<RedeliveryTarget<'_>>,
        mut key: IdempotencyKey,
    ) -> Result<(), ApiError> {
        record.headers.retain(|(name, _)| name != EXPIRES_AT_HEADER && !is_redelivery_header(name));
        if let Some(target) = target {
            let timestamp = target.timestamp_ms.map(|ms| (TIMESTAMP_HEADER, ms.to_string()));
            let headers =
                [(QUEUE_HEADER, target.queue.name.0.clone()), (ORIGIN_HEADER, target.origin.clone())];
            record.headers.extend(
                headers.into_iter().chain(timestamp).map(|(name, value)| (name.to_owned(), value.into())),
            );
            self.check_redelivery(&tp.topic, &record, &target)?;
            key = key.with_trusted_headers();
        }
        let bytes = record.bytes();
        let (image, records) = (self.access.deps().metadata.image(), vec![record]);
        let partition =
            image.topic(&tp.topic).and_then(|topic| topic.partition(tp.partition)).map(|found| found.index);
        self.records.validate_schemas(&tp.topic, &records, validation_deadline())?;
        self.access.charge_quota(context, QuotaMetric::Produced, Some(&tp.topic), bytes)?;
        self.records.write_internal_records(&tp.topic, partition, records, &key).await.map(drop)
    }

    /// Rejects a copy that its queue would skip, or that would affect the other queues.
    fn check_redelivery(
        &self,
        topic: &str,
        copy: &UnencodedRecord,
        target: &RedeliveryTarget<'_>,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let (reason, hint) = if self.routing.topic(&image, topic)?.is_compacted() {
            (
                "its topic is compacted, and a copy would replace any newer value",
                "produce the key's current value again; every reader of the topic gets it",
            )
        } else if image.queues.values().any(|queue| queue.settings.dead_letters.as_deref() == Some(topic)) {
            ("a copy in its topic would be another dead letter", "reset the queue's offsets instead")
        } else if !RecordSelector::new(target.queue).matches_filter(copy.key.as_deref(), &copy.headers) {
            ("it does not match the filter", "check the queue's filter")
        } else {
            return Ok(());
        };
        let message = format!("{} was not delivered again, because {reason}", target.origin);
        Err(ApiError::new(ErrorCode::Conflict, message).hint(hint))
    }

    /// Warns about the readers that get copies in `topic` although the copies are not meant for them. `is_affected`
    /// selects among the queues. Names only the readers that the caller may describe.
    pub(super) fn copy_warnings(
        &self,
        context: &RequestContext,
        topic: &str,
        is_affected: &dyn Fn(&str) -> bool,
    ) -> Vec<String> {
        let image = self.access.deps().metadata.image();
        let Some(found) = image.topic(topic) else { return Vec::new() };
        let queues = image.queues.values().filter(|queue| image.is_subscribed(&queue.settings.topics, topic));
        let queues: BTreeSet<_> =
            queues.map(|queue| queue.name.0.as_str()).filter(|name| is_affected(name)).collect();
        let groups = run_blocking_in_place(|| {
            image.consumer_groups.with_offsets_in(found.id).map(|(id, _)| id.0.as_str()).collect()
        });
        let mut warnings = Vec::new();
        for (kind, readers) in [("queues and subscriptions", queues), ("consumer groups", groups)] {
            let visible =
                readers.iter().filter(|name| self.access.may_describe(context, ResourceKind::Group, name));
            let mut names: Vec<_> =
                visible.take(NAMES_PER_WARNING_MAX).map(|name| format!("{name:?}")).collect();
            if readers.len() > names.len() {
                names.push(format!("{} not shown", readers.len() - names.len()));
            }
            if !names.is_empty() {
                warnings.push(format!(
                    "these {kind} also read topic {topic:?}, and can get the records again: {}",
                    names.join(", ")
                ));
            }
        }
        if found.is_compacted() {
            warnings.push(format!(
                "topic {topic:?} is compacted, so each record replaces any newer value of its key"
            ));
        }
        warnings
    }
}
