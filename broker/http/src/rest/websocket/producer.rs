//! Produces the records of a WebSocket client in the order in which it sent them.
//!
//! Each topic has at most one request in flight, because later records could overtake earlier ones when
//! requests are forwarded to another broker. Records that arrive in the meantime are batched into the next
//! request.

use std::collections::BTreeMap;

use api::{Api, InFlightRequestPermit, RequestContext};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_DEFAULT;

use crate::problem_json::HttpProblem;
use crate::rest::framework::operation_definition::REQUEST_TIMEOUT;
use crate::rest::produce;
use crate::rest::produce::{ProduceRecordBody, ProduceRecordResult, ValidatedProduceRecord};
use crate::rest::schema_conversion::encode_records;

/// Limits on the number and approximate size of a client's unacknowledged records. At either limit, no more
/// are read from the socket.
const MAX_PENDING_RECORDS: usize = 1_000;
const MAX_PENDING_BYTES: usize = 16 << 20;
/// Maximum size of the client messages in one produce request. The encoded records are smaller, so they fit
/// within the default batch size limit.
const MAX_REQUEST_BYTES: usize = BATCH_BYTES_DEFAULT - (128 << 10);

/// The client's ID for a record, and the result of writing it.
pub(crate) type ClientRecordWriteResult = (Value, Result<ProduceRecordResult, HttpProblem>);

/// The queued and in-flight writes of one WebSocket client.
pub(crate) struct WebSocketProducer {
    api: Api,
    context: RequestContext,
    /// The topics that have a request in flight, each with the records queued behind it.
    topics: BTreeMap<String, Vec<PendingWrite>>,
    requests: FuturesUnordered<BoxFuture<'static, CompletedProduceRequest>>,
    /// Number of records without a result yet. `bytes` is the size of their client messages.
    count: usize,
    bytes: usize,
}

struct PendingWrite {
    message: ValidatedProduceRecord,
    id: Value,
    bytes: usize,
    _permit: Option<InFlightRequestPermit>,
}

/// A completed produce request.
struct CompletedProduceRequest {
    topic: String,
    bytes: usize,
    results: Vec<ClientRecordWriteResult>,
}

impl WebSocketProducer {
    pub(crate) fn request(api: Api, context: RequestContext) -> Self {
        let (topics, requests) = (BTreeMap::new(), FuturesUnordered::new());
        Self { api, context, topics, requests, count: 0, bytes: 0 }
    }

    /// Returns false while no more records should be read from the client.
    pub(crate) fn has_capacity(&self) -> bool {
        self.count < MAX_PENDING_RECORDS && self.bytes < MAX_PENDING_BYTES
    }

    /// Queues a record for writing. `bytes` is the size of the client's message.
    ///
    /// # Errors
    /// The record is invalid.
    pub(crate) fn push(
        &mut self,
        request: ProduceRecordBody,
        id: Value,
        bytes: usize,
        permit: InFlightRequestPermit,
    ) -> Result<(), HttpProblem> {
        let pending = PendingWrite { message: request.into_outgoing()?, id, bytes, _permit: Some(permit) };
        self.count += 1;
        self.bytes += bytes;
        match self.topics.get_mut(&pending.message.topic) {
            Some(queued) => queued.push(pending),
            None => self.start_request(pending.message.topic.clone(), vec![pending]),
        }
        Ok(())
    }

    /// Waits for the next completed request and returns its results, or `None` if no request is in flight.
    ///
    /// # Cancel safety
    /// Cancel safe: results that were not returned are returned by the next call.
    pub(crate) async fn next(&mut self) -> Option<Vec<ClientRecordWriteResult>> {
        let CompletedProduceRequest { topic, bytes, results } = self.requests.next().await?;
        self.count -= results.len();
        self.bytes -= bytes;
        let pending = self.topics.remove(&topic).unwrap_or_default();
        if !pending.is_empty() {
            self.start_request(topic, pending);
        }
        Some(results)
    }

    /// Starts a request with as many of the first `messages` as possible, and queues the rest.
    fn start_request(&mut self, topic: String, mut messages: Vec<PendingWrite>) {
        let queued = messages.split_off(batchable_count(&messages));
        self.topics.insert(topic.clone(), queued);
        let (api, context) = (self.api.clone(), self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT));
        let writing = async move {
            let bytes: usize = messages.iter().map(|pending| pending.bytes).sum();
            let results = write_with_split_retry(&api, &context, messages).await;
            CompletedProduceRequest { topic, bytes, results }
        };
        self.requests.push(writing.boxed());
    }
}

/// Returns how many of the first records can share one request. They must have the same `acks`, and either
/// all or none must specify a partition; otherwise they could be reordered.
fn batchable_count(messages: &[PendingWrite]) -> usize {
    let Some(PendingWrite { message: first, .. }) = messages.first() else { return 0 };
    let mut sum = 0;
    let fits = |PendingWrite { message, bytes, .. }: &&PendingWrite| {
        sum += *bytes;
        let is_compatible =
            message.acks == first.acks && message.partition.is_some() == first.partition.is_some();
        is_compatible && sum <= MAX_REQUEST_BYTES
    };
    messages.iter().take_while(fits).count().max(1)
}

/// Writes records to one topic. Records that are rejected together are split in half and retried in order,
/// because the topic may only accept smaller batches or may reject just one of them.
async fn write_with_split_retry(
    api: &Api,
    context: &RequestContext,
    mut messages: Vec<PendingWrite>,
) -> Vec<ClientRecordWriteResult> {
    let take = |PendingWrite { message, .. }: &mut PendingWrite| {
        (std::mem::take(&mut message.record), std::mem::take(&mut message.schemas))
    };
    let records = encode_records(api, context, messages.iter_mut().map(take).collect()).await;
    let (mut results, mut encoded) = (Vec::with_capacity(messages.len()), Vec::with_capacity(messages.len()));
    for (pending, record) in messages.into_iter().zip(records) {
        match record {
            Ok(record) => encoded.push(PendingWrite {
                message: ValidatedProduceRecord { record, ..pending.message },
                ..pending
            }),
            Err(error) => results.push((pending.id, Err(error.into()))),
        }
    }
    let mut batches = vec![encoded];
    while let Some(batch) = batches.pop() {
        let Some(PendingWrite { message: first, .. }) = batch.first() else { continue };
        let (is_single, mut rejected) = (batch.len() == 1, Vec::new());
        let records = batch.iter().map(|pending| (pending.message.partition, pending.message.record.clone()));
        let written =
            produce::write_records(api, context, (&first.topic, first.acks, None), records.collect(), false)
                .await;
        let written = written.unwrap_or_else(|error| batch.iter().map(|_| Err(error.clone())).collect());
        for (pending, written) in batch.into_iter().zip(written) {
            match written {
                Err(error) if is_record_error(error.code) && !is_single => rejected.push(pending),
                written => results.push((pending.id, written.map_err(HttpProblem::from))),
            }
        }
        let second = rejected.split_off(rejected.len().div_ceil(2));
        batches.extend([second, rejected].into_iter().filter(|half| !half.is_empty()));
    }
    results
}

/// Returns true if the error depends on the records, so that a subset of them might be accepted.
fn is_record_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::RecordTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::SchemaViolation
    )
}

#[cfg(test)]
mod tests {
    use api::{Acks, UnencodedRecord};
    use wire::ids::PartitionIndex;

    use super::*;

    fn pending(partition: Option<u32>, acks: Acks, bytes: usize) -> PendingWrite {
        let (partition, record) = (partition.map(PartitionIndex), UnencodedRecord::default());
        PendingWrite {
            _permit: None,
            message: ValidatedProduceRecord {
                topic: "t".into(),
                partition,
                acks,
                record,
                schemas: Default::default(),
            },
            id: Value::Null,
            bytes,
        }
    }

    #[test]
    fn records_are_batched_only_when_order_is_preserved() {
        let message = || pending(None, Acks::All, 100);
        assert_eq!(batchable_count(&[message(), message()]), 2);
        assert_eq!(batchable_count(&[message(), pending(Some(0), Acks::All, 100), message()]), 1);
        assert_eq!(
            batchable_count(&[pending(Some(0), Acks::All, 9), pending(Some(1), Acks::All, 9), message()]),
            2
        );
        assert_eq!(batchable_count(&[message(), message(), pending(None, Acks::None, 100)]), 2);
        let large = || pending(None, Acks::All, MAX_REQUEST_BYTES);
        assert_eq!((batchable_count(&[large(), message()]), batchable_count(&[message(), large()])), (1, 1));
        assert_eq!(batchable_count(&[pending(None, Acks::All, 2 * MAX_REQUEST_BYTES), message()]), 1);
    }
}
