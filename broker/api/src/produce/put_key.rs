//! Writes one record by its key, optionally only if the key is in a given state.

use engine::metadata::feature_level::KEY_EXPIRY;
use engine::partition::KeyWrite;
use engine::security::{QuotaMetric, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::produce::{ProduceHandler, add_trace_headers, produce_span_facts};
use crate::queues::runtime::delayed_record_delivery;
use crate::records::idempotency::IdempotencyKey;
use crate::records::key_types::{PutKeyRequest, PutKeyResult, first_attempt};
use crate::records::produce_types::{
    PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceRequest, ProduceWriteOptions,
};
use crate::records::validate_batches::RequestBudget;
use crate::schemas::validator::validation_deadline;
use crate::topics::reject_internal_topic;
use crate::{Acks, Operation, RequestContext, invalid};

impl ProduceHandler {
    /// Writes one record to its key's partition of a topic with a key index, with `acks=all`. Any broker can
    /// serve the request.
    ///
    /// # Errors
    /// `ConditionFailed`, `NoKeyIndex`, `NotReady` while the index is being built or a transaction that wrote the
    /// key is open, or any error of [`ProduceHandler::produce`].
    ///
    /// # Cancel safety
    /// A record that was already submitted is written even if the future is dropped.
    pub fn put_key(
        &self,
        context: &RequestContext,
        request: PutKeyRequest,
    ) -> BoxFuture<'_, Result<PutKeyResult, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::PutKey, &[&request.topic]),
            async move {
                let (started, span) = (Instant::now(), self.access.spans().begin(|| context.trace));
                let (is_conditional, sent_ms) = (request.condition.is_some(), request.record.timestamp_ms);
                if is_conditional {
                    // The outcome of a condition reveals whether the key exists, and at which offset.
                    self.access.authorize(&context, Operation::GetKey, &request.topic)?;
                }
                let outcome = self.submit_key_write(&context, request).await?;
                let metrics = self.access.metrics();
                metrics.produce_seconds(Acks::All).observe(started.elapsed().as_secs_f64());
                if is_conditional {
                    metrics.keys.record_conditional_write(outcome.result.as_ref().err());
                }
                if let Some(span) = span {
                    self.access.spans().end(span, produce_span_facts(std::slice::from_ref(&outcome)));
                }
                let receipt = outcome.result.inspect_err(|error| {
                    self.access.record_rejection(&context, (ResourceKind::Topic, &outcome.topic), error);
                })?;
                let created_ms = if sent_ms == 0 { outcome.received_ms } else { sent_ms };
                Ok(PutKeyResult {
                    partition: outcome.partition,
                    offset: receipt.base_offset.unwrap_or_default(),
                    timestamp_ms: outcome.append_ms.unwrap_or(created_ms),
                    receipt,
                })
            },
        )
    }

    fn check_key_expiry_supported(&self) -> Result<(), ApiError> {
        let levels = self.access.deps().metadata.supported_levels();
        let Some((broker, _)) = levels.iter().find(|(_, level)| **level < KEY_EXPIRY) else { return Ok(()) };
        Err(ApiError::new(ErrorCode::NotSupported, "a key cannot have a TTL until every broker is upgraded")
            .reason(format!("broker {broker} runs a version that returns expired keys"))
            .hint("upgrade the remaining brokers"))
    }

    async fn submit_key_write(
        &self,
        context: &RequestContext,
        request: PutKeyRequest,
    ) -> Result<PartitionProduceOutcome, ApiError> {
        let PutKeyRequest { topic, record, condition, idempotency_key, retry_age } = request;
        let key = record.key.clone().ok_or_else(|| invalid("the record has no key", "set the key"))?;
        let key_write = KeyWrite { key, condition, first_attempt: first_attempt(retry_age) };
        reject_internal_topic(&topic)?;
        self.access.charge_quota(context, QuotaMetric::Produced, Some(&topic), record.bytes())?;
        let (image, _) = self.records.require_indexed_topic(&topic, context.deadline).await?;
        let idempotency_key = idempotency_key
            .map(|text| IdempotencyKey::for_client(&text, &context.principal, &image))
            .transpose()?;
        if let Err(mut error) =
            self.check_schemas(context, &topic, std::slice::from_ref(&record), validation_deadline())
        {
            self.records
                .schemas
                .confirm_violations((image.version, &[topic]), vec![&mut error], context.deadline)
                .await;
            return Err(error);
        }
        if record.value.is_none() && !record.ttl.is_zero() {
            return Err(invalid("a delete by key cannot have a TTL", "set the TTL when you write the value"));
        }
        if !record.ttl.is_zero() && image.feature_level < KEY_EXPIRY {
            self.check_key_expiry_supported()?;
        }
        let record = delayed_record_delivery::with_expiry(record, self.access.now_ms());
        let items =
            vec![ProduceItem { topic, partition: None, payload: ProducePayload::Records(vec![record]) }];
        if delayed_record_delivery::has_delay_or_ttl(&items) {
            return Err(invalid(
                "a put or delete by key cannot have a delay",
                "send the record in a regular produce request instead",
            ));
        }
        let mut produce = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
        add_trace_headers(context, &mut produce);
        let (key, mut budget) = (idempotency_key.as_ref(), RequestBudget::default());
        let prepared = produce
            .items
            .pop()
            .and_then(|item| self.records.prepare_item(&image, (0, item), key, &mut budget).pop());
        match prepared.ok_or_else(|| invalid("the request contains no records", "send a record"))? {
            Ok(mut validated) => {
                validated.key_write = Some(key_write);
                let options = ProduceWriteOptions::durable(context.deadline);
                Ok(self.records.submit_batches(&image, validated, options).await)
            }
            Err(rejected) => Ok(rejected),
        }
    }
}
