//! Sends records that have a delay, a delivery time or a TTL.
//!
//! The broker evaluates these times on its own clock, so such records bypass the partition pipelines. They
//! are sent unbatched in separate produce requests, which the broker deduplicates by idempotency key. Records
//! that arrive while the maximum number of requests is in flight are combined into the following requests.

use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataValue;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::SCHEDULE_PARTITIONS;
use wire::murmur2::partition_for_key;
use wire::pb;

use super::accumulator::{Accumulator, max_encoded_bytes};
use super::delivery_future::{BatchReceipt, Delivery};
use super::produce_request::{proto_acks, receipt_from_result, write_timeout_ms};
use super::record::RecordDelayAndTtl;
use super::sender::halted_error;
use super::timed_record_queue::{DelayAndTtlSendQueue, DelayedRecordDestination, UnsentDelayOrTtlRecord};
use super::{ProducerInner, ProducerRecord};
use crate::any_broker_rpc::{CallTimeouts, FirstBrokerPreference};
use crate::connection_pool::CheckedOutConnection;
use crate::error::{ClientError, DeliveryError, SendError};
use crate::retry::RetryCondition;
use crate::shared_client_state::ClientCore;
use crate::time::ms;

/// Maximum number of records per request. Each record uses a few hundred bytes of broker memory, however
/// small it is.
const MAX_REQUEST_RECORDS: usize = 2_000;
/// Maximum size of a request, unless a single record is larger.
const MAX_REQUEST_BYTES: usize = 512 << 10;

impl ProducerInner {
    /// Sends a record that has a delay, a delivery time or a TTL.
    pub(super) async fn send_delayed(
        &self,
        record: ProducerRecord,
        timing: RecordDelayAndTtl,
    ) -> Result<Delivery, SendError> {
        let started_at = Instant::now();
        if let Some(rate_limiter) = &self.rate_limiter {
            rate_limiter.acquire().await;
        }
        self.wait_for_metadata(&record, started_at).await?;
        let reserved_bytes = max_encoded_bytes(&record);
        self.accumulator.reserve(reserved_bytes, self.deadline(started_at)).await?;
        let (handle, outcome) = self.accumulator.single_record_handle(reserved_bytes);
        let timestamp_ms = self.timestamp(&record);
        let timeout = ms(self.config.delivery_timeout_ms);
        let group = self.group_key(&record, timing);
        let delayed = UnsentDelayOrTtlRecord {
            record: record.into_proto(timestamp_ms),
            handle,
            deadline: Instant::now() + timeout,
        };
        if self.delayed.add(group, delayed) {
            let sender = DelayAndTtlSenderTask {
                core: Arc::clone(&self.core),
                accumulator: Arc::clone(&self.accumulator),
                queue: Arc::clone(&self.delayed),
                stop: self.tasks.token(),
            };
            self.tasks.spawn(sender.run());
        }
        Ok(Delivery::new(outcome, timestamp_ms))
    }

    fn group_key(&self, record: &ProducerRecord, timing: RecordDelayAndTtl) -> DelayedRecordDestination {
        // For a record without a key, the broker picks a partition that has a leader when the record is due.
        let partitions = self.accumulator.topic_limits(&record.topic).map_or(1, |(partitions, _)| partitions);
        let partition = record
            .partition
            .or_else(|| record.key.is_some().then(|| self.choose_partition(record, partitions)));
        // Records without a key form one group, because their schedule partition is derived from the
        // request's idempotency key.
        let schedule_partition = record
            .key
            .as_ref()
            .map_or(SCHEDULE_PARTITIONS, |key| partition_for_key(key, SCHEDULE_PARTITIONS).0);
        let is_delayed = timing.delay > 0 || timing.deliver_at > 0;
        (Arc::clone(&record.topic), partition, is_delayed.then_some(schedule_partition))
    }
}

/// A task that sends one request after another until the delayed queue is empty.
struct DelayAndTtlSenderTask {
    core: Arc<ClientCore>,
    accumulator: Arc<Accumulator>,
    queue: Arc<DelayAndTtlSendQueue>,
    stop: CancellationToken,
}

impl DelayAndTtlSenderTask {
    async fn run(self) {
        let mut last = None;
        while let Some((group, records)) = self.queue.take(last.as_ref(), |group| self.request_limits(group))
        {
            if self.stop.is_cancelled() {
                let error = ApiError::new(
                    ErrorCode::ClientClosed,
                    "the producer was closed before the record was sent",
                );
                self.fail(records, &DeliveryError::Failed(error));
            } else if self.accumulator.is_halted() {
                self.fail(records, &DeliveryError::Failed(halted_error()));
            } else {
                self.deliver(&group, records).await;
            }
            last = Some(group);
        }
    }

    /// Returns the maximum number of records and bytes for one request. Without an idempotency key the limit
    /// is one record, because the broker would acknowledge records that are already due separately from the
    /// others.
    fn request_limits(&self, (topic, ..): &DelayedRecordDestination) -> (usize, usize) {
        let records = if self.accumulator.config.is_idempotent() { MAX_REQUEST_RECORDS } else { 1 };
        let topic_limit =
            self.accumulator.topic_limits(topic).map_or(MAX_REQUEST_BYTES, |(_, bytes)| bytes / 2);
        (records, MAX_REQUEST_BYTES.min(topic_limit))
    }

    fn fail(&self, records: Vec<UnsentDelayOrTtlRecord>, error: &DeliveryError) {
        records.into_iter().for_each(|delayed| self.accumulator.resolve(delayed.handle, Err(error.clone())));
    }

    /// Sends records until their outcome is known or the earliest delivery deadline passes, and reports the
    /// outcome. If one record causes the broker to reject the request, the records are split and resent so
    /// that the others can succeed.
    async fn deliver(&self, group: &DelayedRecordDestination, records: Vec<UnsentDelayOrTtlRecord>) {
        let mut parts = vec![records];
        while let Some(mut records) = parts.pop() {
            let outcome = tokio::select! {
                biased;
                outcome = self.send(group, &records) => outcome,
                () = self.stop.cancelled() => {
                    let message = "the producer was closed before the record was acknowledged";
                    Err(DeliveryError::Unknown(ApiError::new(ErrorCode::ClientClosed, message)))
                }
            };
            match outcome {
                Ok((receipt, ids)) => {
                    let mut ids = ids.into_iter();
                    for (index, delayed) in (0..).zip(records) {
                        let first = receipt.first.clone().advanced_by(index);
                        let receipt = BatchReceipt { first, schedule_id: ids.next() };
                        self.accumulator.resolve(delayed.handle, Ok(receipt));
                    }
                }
                Err(DeliveryError::Failed(error))
                    if records.len() > 1 && is_record_level_error(error.code) =>
                {
                    let second_half = records.split_off(records.len() / 2);
                    parts.extend([second_half, records]);
                }
                Err(DeliveryError::Failed(error)) if error.retriable() => {
                    let now = Instant::now();
                    let (remaining, expired): (Vec<_>, Vec<_>) =
                        records.into_iter().partition(|delayed| delayed.deadline > now);
                    // The request stopped at the earliest deadline. Records with later deadlines can still be
                    // retried.
                    let can_retry = !expired.is_empty() && !remaining.is_empty();
                    self.fail(expired, &DeliveryError::Failed(error.clone()));
                    if can_retry {
                        parts.push(remaining)
                    } else {
                        self.fail(remaining, &DeliveryError::Failed(error))
                    }
                }
                Err(error) => self.fail(records, &error),
            }
        }
    }

    /// Sends the records in one request. Returns their shared receipt and their schedule IDs.
    async fn send(
        &self,
        (topic, partition, _): &DelayedRecordDestination,
        records: &[UnsentDelayOrTtlRecord],
    ) -> Result<(BatchReceipt, Vec<String>), DeliveryError> {
        let config = &self.accumulator.config;
        let item = pb::PartitionProduce {
            topic: topic.as_ref().to_owned(),
            partition: *partition,
            records: records.iter().map(|delayed| delayed.record.clone()).collect(),
            ..Default::default()
        };
        let request = pb::ProduceRequest {
            acks: proto_acks(config).into(),
            timeout_ms: write_timeout_ms(config),
            partitions: vec![item],
            ..Default::default()
        };
        // Brokers deduplicate retries by this key. Without it, the request is retried only if it definitely
        // had no effect.
        let key = config.is_idempotent().then(|| self.core.random.new_idempotency_key());
        let policy = if key.is_some() { RetryCondition::Idempotent } else { RetryCondition::IfDefinite };
        let now = Instant::now();
        let timeouts = CallTimeouts {
            attempt: ms(write_timeout_ms(config)),
            total: records.iter().map(|delayed| delayed.deadline - now).min().unwrap_or_default(),
        };
        let call = |connection| produce_with_key(connection, request.clone(), key.as_deref());
        let response =
            self.core.call_any_broker_with_timeouts(timeouts, policy, FirstBrokerPreference::Any, call).await;
        let mut result = response.map_err(|error| match error {
            ClientError::Unknown(error) => DeliveryError::Unknown(error),
            definite => DeliveryError::Failed(definite.into_api()),
        })?;
        let ids = std::mem::take(&mut result.scheduled_ids);
        Ok((receipt_from_result(Arc::clone(topic), result.partition, result), ids))
    }
}

/// Returns true for an error that may have been caused by only some of the records in the request.
fn is_record_level_error(code: ErrorCode) -> bool {
    use ErrorCode::{
        InvalidRecord, InvalidRequest, InvalidTimestamp, RecordTooLarge, RequestTooLarge, SchemaViolation,
    };
    matches!(
        code,
        InvalidRecord
            | InvalidRequest
            | InvalidTimestamp
            | RecordTooLarge
            | RequestTooLarge
            | SchemaViolation
    )
}

async fn produce_with_key(
    connection: CheckedOutConnection,
    request: pb::ProduceRequest,
    key: Option<&str>,
) -> Result<tonic::Response<pb::ProduceResult>, Status> {
    let mut request = tonic::Request::new(request);
    if let Some(key) = key.and_then(|key| MetadataValue::try_from(key).ok()) {
        request.metadata_mut().insert("idempotency-key", key);
    }
    let response = connection.broker().produce(request).await?.into_inner();
    let missing_result =
        || ApiError::new(ErrorCode::OutcomeUnknown, "the response has no result for the record");
    let mut results = response.results.into_iter();
    let mut result = results.next().ok_or_else(missing_result)?;
    if let Some(error) = result.error.take().or_else(|| results.find_map(|result| result.error)) {
        return Err(ApiError::from(error).into());
    }
    Ok(tonic::Response::new(result))
}
