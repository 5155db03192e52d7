//! The operation through which concurrent SDK calls share a request.
//!
//! The response usually has one line with all results. If some take longer, the others are sent ahead of them.

use std::sync::Arc;
use std::time::Duration;

use api::{
    IndependentOutcome, IndependentProduceRequest, IndependentRecord, ProduceReceipt, ProducerSequence,
    UnencodedRecord,
};
use bytes::Bytes;
use futures::future::{BoxFuture, Fuse, FusedFuture as _, join_all};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use super::record_writer::{ProduceRecordResult, stored_timestamp};
use super::request_body::IndependentRecordBody;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response::{HttpResponse, NDJSON, full_response, streaming_response};
use crate::rest::framework::json_body_parser;
use crate::rest::framework::operation_definition::RestRequest;
use crate::rest::schema_conversion::{RecordSchemas, encode_records};
use crate::rest::write_request_headers::idempotency_key;

/// Maximum number of records in one request. Each can need a write of its own.
const MESSAGES_MAX: usize = 1000;
/// The longest that a result waits to share a line with later ones.
const RESULT_LINGER: Duration = Duration::from_millis(2);

/// Records that each succeed or fail on their own.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct IndependentRecordsBody {
    /// A random name of 1 to 255 visible characters. Use it again only when you no longer retry a record of this request.
    producer_id: String,
    /// Must increase with each use of the `producer_id`.
    #[schemars(range(max = 30_000))]
    sequence: u16,
    /// True if an earlier attempt may have written records.
    #[serde(default)]
    retry: bool,
    /// Applies the request's `traceparent` and `tracestate` headers to the records that have none.
    #[serde(default)]
    inherit_trace: bool,
    /// The records (1 to 1,000).
    #[serde(deserialize_with = "bounded_messages")]
    #[schemars(with = "Vec<IndependentRecordBody>", length(min = 1, max = 1000))]
    #[schemars(extend("examples" = [[{ "topic": "orders", "value": "a" }]]))]
    messages: Vec<Box<RawValue>>,
}

fn bounded_messages<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Box<RawValue>>, D::Error> {
    json_body_parser::bounded_list(deserializer, MESSAGES_MAX, "messages")
}

/// One line of the response. Each record has a result in exactly one line.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct IndependentResults {
    /// The records that are stored.
    written: Vec<WrittenRecord>,
    /// The records that have failed.
    failed: Vec<FailedRecords>,
    /// The indexes of records that did not fit into their batch. No attempt has written them. Send them with a new
    /// sequence number.
    deferred: Vec<usize>,
}

/// A record that is stored.
#[derive(Serialize, JsonSchema)]
struct WrittenRecord {
    /// The index of the record in the request.
    index: usize,
    /// Where the record is stored.
    receipt: ProduceRecordResult,
}

/// Records that have failed for the same reason.
#[derive(Serialize, JsonSchema)]
struct FailedRecords {
    /// The indexes of the records in the request.
    indexes: Vec<usize>,
    /// Why they have failed.
    error: ProblemDocument,
    /// The least time to wait before a retry, in milliseconds.
    retry_after_ms: u32,
    /// If present, a retry must set it as the `partition` of each record.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
}

impl FailedRecords {
    fn new(indexes: Vec<usize>, error: ApiError, partition: Option<u32>) -> Self {
        Self { indexes, retry_after_ms: error.retry_after_ms, error: error.into(), partition }
    }
}

/// Runs the writes of a request, and turns their outcomes into lines.
struct ResultLines {
    request: Arc<RestRequest>,
    writes: Fuse<BoxFuture<'static, Result<(), ApiError>>>,
    outcomes: mpsc::Receiver<IndependentOutcome>,
    /// The timestamp that the client has given each record, or 0.
    timestamps: Vec<i64>,
}

pub(super) async fn produce(mut req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    let body: IndependentRecordsBody = json_body_parser::parse(&std::mem::take(&mut req.body))?;
    if idempotency_key(&req)?.is_some() {
        return Err(HttpProblem::invalid(
            "this operation has no Idempotency-Key header",
            "set idempotency_key on each record",
        ));
    }
    if body.messages.is_empty() {
        return Err(HttpProblem::invalid("the `messages` list is empty", "send at least one record"));
    }
    let mut lines = ResultLines::start(Arc::new(req), body).await;
    let first = lines.next().await?;
    if lines.is_finished() {
        return Ok(full_response(StatusCode::OK, NDJSON, first));
    }
    let rest = stream::try_unfold(lines, |mut lines| async {
        if lines.is_finished() { Ok(None) } else { lines.next().await.map(|line| Some((line, lines))) }
    });
    let chunks = stream::iter([Ok(first)]).chain(rest).err_into().boxed();
    let mut response = streaming_response(StatusCode::OK, NDJSON, chunks);
    // nginx would otherwise hold the first results until the last.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Returns a record's destination, and separately its content, which may still need to be encoded with a schema.
fn parse_record(
    index: usize,
    json: &RawValue,
    request: &ProducerSequence,
) -> Result<(IndependentRecord, (UnencodedRecord, RecordSchemas)), HttpProblem> {
    // The second parser explains errors, but is much slower.
    let mut body: IndependentRecordBody =
        serde_json::from_str(json.get()).or_else(|_| json_body_parser::parse(json.get().as_bytes()))?;
    let parent = body.traceparent.take().and_then(|text| text.parse().ok());
    let destination = IndependentRecord {
        index,
        first_request: ProducerSequence {
            producer_id: body.producer_id.take().map_or_else(|| request.producer_id.clone(), Arc::from),
            sequence: body.sequence.unwrap_or(request.sequence),
        },
        topic: std::mem::take(&mut body.topic),
        partition: body.partition.map(PartitionIndex),
        record: Ok(UnencodedRecord::default()),
        idempotency_key: body.idempotency_key.take(),
        trace: parent.map(|parent| (parent, body.tracestate.take().unwrap_or_default().into())),
    };
    Ok((destination, body.into_record("")?))
}

/// Replaces the broker's timestamps in the outcome of a duplicate with those of the stored batch.
async fn restore_timestamps(request: &RestRequest, sent_ms: &[i64], outcome: &mut IndependentOutcome) {
    let IndependentOutcome::Written { batch, .. } = outcome else { return };
    let Ok(ProduceReceipt { duplicate: true, base_offset: Some(offset), .. }) = batch.result else { return };
    let stored = stored_timestamp(&request.api, &request.context, &batch.topic, batch.partition.0, offset);
    let Some(first_ms) = Box::pin(stored).await else { return };
    if batch.append_ms.is_some() || batch.record_indexes.len() == 1 {
        batch.append_ms = Some(first_ms);
    } else if sent_ms[batch.record_indexes[0]] == 0 {
        batch.received_ms = first_ms;
    }
}

impl ResultLines {
    async fn start(request: Arc<RestRequest>, body: IndependentRecordsBody) -> Self {
        let IndependentRecordsBody { producer_id, sequence, retry: is_retry, inherit_trace, messages } = body;
        let producer = ProducerSequence { producer_id: producer_id.into(), sequence };
        // There is room for an outcome per record.
        let (sender, outcomes) = mpsc::channel(messages.len());
        let report = move |outcome| drop(sender.try_send(outcome));
        let (mut timestamps, mut parsed, mut unparsed) = (vec![0; messages.len()], Vec::new(), Vec::new());
        for (index, json) in messages.into_iter().enumerate() {
            match parse_record(index, &json, &producer) {
                Ok(record) => parsed.push(record),
                Err(problem) => unparsed.push((index, problem.error().clone())),
            }
        }
        let ((mut records, contents), context): ((Vec<_>, Vec<_>), _) =
            (parsed.into_iter().unzip(), &request.context);
        for (record, content) in records.iter_mut().zip(encode_records(&request.api, context, contents).await)
        {
            timestamps[record.index] = content.as_ref().map_or(0, |content| content.timestamp_ms);
            record.record = content;
            if inherit_trace && record.trace.is_none() {
                record.trace = context.trace.map(|parent| (parent, context.trace_state.clone()));
            }
        }
        let produce = IndependentProduceRequest { is_retry, records, unparsed };
        let req = request.clone();
        let writes = async move {
            req.api.produce.produce_independently(&req.context, produce, Box::new(report)).await
        };
        Self { request, writes: writes.boxed().fuse(), outcomes, timestamps }
    }

    fn is_finished(&self) -> bool {
        self.writes.is_terminated()
    }

    /// Waits for at least one outcome, or for the end of the writes.
    async fn next(&mut self) -> Result<Bytes, ApiError> {
        let (mut outcomes, mut results) = (Vec::new(), IndependentResults::default());
        tokio::select! {
            biased;
            finished = &mut self.writes => finished?,
            Some(first) = self.outcomes.recv() => {
                timeout(RESULT_LINGER, &mut self.writes).await.unwrap_or(Ok(()))?;
                outcomes.push(first);
            }
        }
        outcomes.extend(std::iter::from_fn(|| self.outcomes.try_recv().ok()));
        let (request, timestamps) = (&self.request, &self.timestamps);
        join_all(outcomes.iter_mut().map(|outcome| restore_timestamps(request, timestamps, outcome))).await;
        outcomes.into_iter().try_for_each(|outcome| self.add(&mut results, outcome))?;
        let mut line = serde_json::to_vec(&results).map_err(|error| {
            ApiError::new(ErrorCode::Internal, "failed to serialize the results").reason(error.to_string())
        })?;
        line.push(b'\n');
        Ok(line.into())
    }

    fn add(&self, results: &mut IndependentResults, outcome: IndependentOutcome) -> Result<(), ApiError> {
        match outcome {
            IndependentOutcome::Written { batch, deferred } => {
                for (number, &index) in (0..).zip(&batch.record_indexes) {
                    let receipt = ProduceRecordResult::from_outcome(
                        &self.request.api,
                        &batch,
                        number,
                        self.timestamps[index],
                    )?;
                    results.written.push(WrittenRecord { index, receipt });
                }
                results.deferred.extend(deferred);
            }
            IndependentOutcome::Failed(indexes, error) => {
                results.failed.push(FailedRecords::new(indexes, error, None));
            }
            IndependentOutcome::FailedInPartition(indexes, error, partition) => {
                results.failed.push(FailedRecords::new(indexes, error, Some(partition.0)));
            }
        }
        Ok(())
    }
}
