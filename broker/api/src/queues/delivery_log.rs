//! Writes the entries of a webhook's delivery log.

use bytes::Bytes;
use engine::runtime::TaskSubject;
use futures::future::BoxFuture;
use wire::api_error::ApiError;

use super::QueueLayer;
use crate::UnencodedRecord;
use crate::records::idempotency::IdempotencyKey;
use crate::schemas::validator::validation_deadline;

impl QueueLayer {
    /// Appends entries to a log topic, with the subscription's name as their key. Waits for a leader election.
    ///
    /// # Errors
    /// The errors of a produce request. Persistent failures are also reported in health.
    pub fn write_delivery_log(
        &self,
        topic: String,
        subscription: Bytes,
        entries: Vec<Bytes>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let record = |value| UnencodedRecord {
                key: Some(subscription.clone()),
                value: Some(value),
                ..UnencodedRecord::default()
            };
            let records: Vec<_> = entries.into_iter().map(record).collect();
            let key = IdempotencyKey::new_internal(&format!("log:{}", self.access.deps().env.random.uuid()))?;
            let result = match self.records.validate_schemas(&topic, &records, validation_deadline()) {
                Ok(()) => self.records.write_internal_records(&topic, None, records, &key).await.map(drop),
                Err(error) => Err(error),
            };
            let id = self.access.deps().metadata.image().topic(&topic).map(|topic| topic.id);
            let subject = id.map_or(TaskSubject::Broker, TaskSubject::Topic);
            self.access.task_failures().record("writing a delivery log", subject, &result);
            result
        })
    }
}
