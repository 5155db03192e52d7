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
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::SCHEDULE_PARTITIONS;
use wire::murmur2::partition_for_key;
use wire::pb;

use super::accumulator::{Accumulator, charge_of};
use super::delivery::{BatchReceipt, Delivery};
use super::line::{Group, Line, Timed};
use super::record::{Times, is_time};
use super::request::{acks_of, receipt_at, write_time_ms};
use super::sender::halted;
use super::{ProducerRecord, Shared};
use crate::any_broker::{First, Patience};
use crate::connection::Connection;
use crate::core::ClientCore;
use crate::error::{ClientError, DeliveryError, SendError};
use crate::retry::Repeat;
use crate::time::ms;

/// Maximum number of records per request. Each record uses a few hundred bytes of broker memory, however
/// small it is.
const CALL_RECORDS_MAX: usize = 2_000;
/// Maximum size of a request, unless a single record is larger.
const CALL_BYTES_MAX: usize = 512 << 10;

impl Shared {
    /// Sends a record that has a delay, a delivery time or a TTL.
    pub(super) async fn send_timed(
        &self,
        record: ProducerRecord,
        times: Times,
    ) -> Result<Delivery, SendError> {
        let began = Instant::now();
        if let Some(pace) = &self.pace {
            pace.wait().await;
        }
        self.know(&record, began).await?;
        let charge = charge_of(&record);
        self.accumulator.reserve(charge, self.deadline(began)).await?;
        let (claim, outcome) = self.accumulator.claim_one(charge);
        let timestamp_ms = self.timestamp(&record);
        let timeout = ms(self.config.delivery_timeout_ms);
        let group = self.group_of(&record, times);
        let timed =
            Timed { record: plain(record, times, timestamp_ms), claim, deadline: Instant::now() + timeout };
        if self.timed.add(group, timed) {
            let caller = Caller {
                core: Arc::clone(&self.core),
                accumulator: Arc::clone(&self.accumulator),
                line: Arc::clone(&self.timed),
                stop: self.tasks.token(),
            };
            self.tasks.spawn(caller.run());
        }
        Ok(Delivery::new(outcome, timestamp_ms))
    }

    fn group_of(&self, record: &ProducerRecord, times: Times) -> Group {
        // For a record without a key, the broker picks a partition that has a leader when the record is due.
        let partitions = self.accumulator.known(&record.topic).map_or(1, |(partitions, _)| partitions);
        let partition =
            record.partition.or_else(|| record.key.is_some().then(|| self.choose(record, partitions)));
        // Records without a key form one group, because their schedule partition is derived from the
        // request's idempotency key.
        let waits_in = record
            .key
            .as_ref()
            .map_or(SCHEDULE_PARTITIONS, |key| partition_for_key(key, SCHEDULE_PARTITIONS).0);
        let waits = times.delay > 0 || times.deliver_at > 0;
        (Arc::clone(&record.topic), partition, waits.then_some(waits_in))
    }
}

fn plain(record: ProducerRecord, times: Times, timestamp_ms: i64) -> pb::Record {
    let headers = record.headers.into_iter().filter(|(name, _)| !is_time(name));
    let plain = pb::Record {
        key: record.key,
        value: record.value,
        timestamp_ms,
        deliver_at_ms: i64::try_from(times.deliver_at).unwrap_or(i64::MAX),
        delay_ms: times.delay,
        ttl_ms: times.ttl,
        ..Default::default()
    };
    plain.with_headers(headers)
}

/// A task that sends one request after another until the delayed queue is empty.
struct Caller {
    core: Arc<ClientCore>,
    accumulator: Arc<Accumulator>,
    line: Arc<Line>,
    stop: CancellationToken,
}

impl Caller {
    async fn run(self) {
        let mut last = None;
        while let Some((group, records)) = self.line.take(last.as_ref(), |group| self.room(group)) {
            if self.stop.is_cancelled() {
                let why = ApiError::new(
                    ErrorCode::ClientClosed,
                    "the producer was closed before the record was sent",
                );
                self.fail(records, &DeliveryError::Failed(why));
            } else if self.accumulator.is_halted() {
                self.fail(records, &DeliveryError::Failed(halted()));
            } else {
                self.deliver(&group, records).await;
            }
            last = Some(group);
        }
    }

    /// Returns the maximum number of records and bytes for one request. Without an idempotency key the limit
    /// is one record, because the broker would acknowledge records that are already due separately from the
    /// others.
    fn room(&self, (topic, ..): &Group) -> (usize, usize) {
        let records = if self.accumulator.config.is_idempotent() { CALL_RECORDS_MAX } else { 1 };
        let largest = self.accumulator.known(topic).map_or(CALL_BYTES_MAX, |(_, bytes)| bytes / 2);
        (records, CALL_BYTES_MAX.min(largest))
    }

    fn fail(&self, records: Vec<Timed>, error: &DeliveryError) {
        records.into_iter().for_each(|timed| self.accumulator.resolve(timed.claim, Err(error.clone())));
    }

    /// Sends records until their outcome is known or the earliest delivery deadline passes, and reports the
    /// outcome. If one record causes the broker to reject the request, the records are split and resent so
    /// that the others can succeed.
    async fn deliver(&self, group: &Group, records: Vec<Timed>) {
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
                    for (place, timed) in (0..).zip(records) {
                        let first = receipt.first.clone().behind(place);
                        let receipt = BatchReceipt { first, schedule_id: ids.next() };
                        self.accumulator.resolve(timed.claim, Ok(receipt));
                    }
                }
                Err(DeliveryError::Failed(error)) if records.len() > 1 && is_about_records(error.code) => {
                    let behind = records.split_off(records.len() / 2);
                    parts.extend([behind, records]);
                }
                Err(DeliveryError::Failed(error)) if error.retriable() => {
                    let now = Instant::now();
                    let (left, over): (Vec<_>, Vec<_>) =
                        records.into_iter().partition(|timed| timed.deadline > now);
                    // The request stopped at the earliest deadline. Records with later deadlines can still be
                    // retried.
                    let goes_on = !over.is_empty() && !left.is_empty();
                    self.fail(over, &DeliveryError::Failed(error.clone()));
                    if goes_on { parts.push(left) } else { self.fail(left, &DeliveryError::Failed(error)) }
                }
                Err(error) => self.fail(records, &error),
            }
        }
    }

    /// Sends the records in one request. Returns their shared receipt and their schedule IDs.
    async fn send(
        &self,
        (topic, partition, _): &Group,
        records: &[Timed],
    ) -> Result<(BatchReceipt, Vec<String>), DeliveryError> {
        let config = &self.accumulator.config;
        let item = pb::PartitionProduce {
            topic: topic.as_ref().to_owned(),
            partition: *partition,
            records: records.iter().map(|timed| timed.record.clone()).collect(),
            ..Default::default()
        };
        let request = pb::ProduceRequest {
            acks: acks_of(config).into(),
            timeout_ms: write_time_ms(config),
            partitions: vec![item],
            ..Default::default()
        };
        // Brokers deduplicate retries by this key. Without it, the request is retried only if it definitely
        // had no effect.
        let key = config.is_idempotent().then(|| key(&self.core));
        let repeat = if key.is_some() { Repeat::Idempotent } else { Repeat::IfDefinite };
        let now = Instant::now();
        let patience = Patience {
            attempt: ms(write_time_ms(config)),
            whole: records.iter().map(|timed| timed.deadline - now).min().unwrap_or_default(),
        };
        let call = |connection| call(connection, request.clone(), key.as_deref());
        let answer = self.core.any_broker_within(patience, repeat, First::Any, call).await;
        let mut result = answer.map_err(|error| match error {
            ClientError::Unknown(error) => DeliveryError::Unknown(error),
            definite => DeliveryError::Failed(definite.into_api()),
        })?;
        let ids = std::mem::take(&mut result.scheduled_ids);
        Ok((receipt_at(Arc::clone(topic), result.partition, result), ids))
    }
}

/// Generates a unique idempotency key.
fn key(core: &ClientCore) -> String {
    Uuid::from_u64_pair(core.random.next(), core.random.next()).simple().to_string()
}

/// Returns true for an error that may have been caused by only some of the records in the request.
fn is_about_records(code: ErrorCode) -> bool {
    use ErrorCode::{InvalidRecord, InvalidRequest, RecordTooLarge, RequestTooLarge};
    matches!(code, InvalidRecord | InvalidRequest | RecordTooLarge | RequestTooLarge)
}

async fn call(
    connection: Connection,
    request: pb::ProduceRequest,
    key: Option<&str>,
) -> Result<tonic::Response<pb::ProduceResult>, Status> {
    let mut request = tonic::Request::new(request);
    if let Some(key) = key.and_then(|key| MetadataValue::try_from(key).ok()) {
        request.metadata_mut().insert("idempotency-key", key);
    }
    let answer = connection.broker().produce(request).await?.into_inner();
    let lacking = || ApiError::new(ErrorCode::OutcomeUnknown, "the response has no result for the record");
    let mut results = answer.results.into_iter();
    let mut result = results.next().ok_or_else(lacking)?;
    if let Some(error) = result.error.take().or_else(|| results.find_map(|result| result.error)) {
        return Err(ApiError::from(error).into());
    }
    Ok(tonic::Response::new(result))
}
