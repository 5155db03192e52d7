//! REST operations that produce records: a single JSON record, a batch, independent records, or a raw request body.

mod batch_splitting;
mod independent;
mod record_writer;
mod request_body;

use api::{Acks, UnencodedRecord};
use bytes::Bytes;
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;

use super::framework::argument_lookup;
use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::framework::time_format::{DurationOrNone, HumanDuration, UtcTimestamp};
use super::schema_conversion::{RecordSchemas, encode_records};
use super::write_request_headers::{IDEMPOTENCY_KEY, idempotency_key, parse_time_header, record_headers};
use crate::problem_json::{BodyErrorLocation, HttpProblem, ProblemDocument};
use crate::response::NDJSON;
use independent::{IndependentRecordsBody, IndependentResults};
use request_body::{ProduceBatchBody, ProduceBatchRecord};

pub(super) use record_writer::stored_timestamp;
pub(crate) use record_writer::{ProduceRecordResult, write_records};
pub(crate) use request_body::{ProduceRecordBody, ValidatedProduceRecord};

const IDEMPOTENCY_HEADERS: &[ParameterSpec] = &[IDEMPOTENCY_KEY];
const RAW_PRODUCE_HEADERS: &[ParameterSpec] = &[
    IDEMPOTENCY_KEY,
    ParameterSpec::text("Altair-Key", "The record key"),
    ParameterSpec::number(
        "Altair-Partition",
        0,
        u64::MAX,
        "The target partition (default: chosen by the key)",
    ),
    ParameterSpec::number(
        "Altair-Timestamp-Ms",
        0,
        u64::MAX,
        "The record timestamp, as Unix time in milliseconds (default: now)",
    ),
    ParameterSpec::text("Altair-Delay", "Delay before the record appears in its topic, for example `10m`"),
    ParameterSpec::text(
        "Altair-Deliver-At",
        "Time at which the record appears in its topic, for example `2026-12-24T18:00Z`",
    ),
    ParameterSpec::text(
        "Altair-Ttl",
        "Time to live: queues and webhook subscriptions dead-letter the record once it is older than this",
    ),
];

operations! {
    "POST /api/v1/messages" "Produce a record" => with_json_body(produce_one), headers(IDEMPOTENCY_HEADERS);
    "POST /api/v1/messages/batch" "Produce a batch of records to a topic"
        => with_json_body(produce_batch), headers(IDEMPOTENCY_HEADERS),
        responds_with(StatusCode::MULTI_STATUS, BodySchema::json::<ProduceBatchResult>());
    "POST /api/v1/messages/independent"
        "Produce records that each succeed or fail on their own, and stream their results"
        => raw(independent::produce), accepts(BodySchema::json::<IndependentRecordsBody>()),
        responds_with(StatusCode::OK, BodySchema::new::<IndependentResults>(NDJSON));
    "POST /api/v1/topics/{topic}/messages"
        "Produce the raw request body as a record value; each `Altair-Header-<name>` becomes a record \
             header"
        => new(produce_raw), headers(RAW_PRODUCE_HEADERS), accepts(BodySchema::new::<String>("*/*"));
}

/// The result of producing a batch.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BatchWritten")]
struct ProduceBatchResult {
    /// The topic name.
    topic: String,
    /// Number of records written.
    written: usize,
    /// The result for each record, in request order.
    results: Vec<BatchRecordResult>,
}

/// The result for one record of a batch.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "BatchResult")]
enum BatchRecordResult {
    /// The record was written.
    ProducedRecord {
        /// The partition index, or null for a delayed record.
        partition: Option<u32>,
        /// The record's offset. Null for a delayed record, for a duplicate of an atomic batch, or if `acks`
        /// is not `all`.
        offset: Option<u64>,
        /// True if the record had already been written with the same idempotency key.
        duplicate: bool,
        /// The ID of a delayed record, which can be used to cancel it.
        #[serde(skip_serializing_if = "Option::is_none")]
        schedule_id: Option<String>,
        /// Present and true if the broker stores records in memory (`storage.mode`), and loses them when it exits.
        #[serde(skip_serializing_if = "Option::is_none")]
        in_memory: Option<bool>,
    },
    /// The record was not written.
    Failed {
        /// Why the write failed.
        error: Box<ProblemDocument>,
    },
}

impl From<Result<ProduceRecordResult, ApiError>> for BatchRecordResult {
    fn from(result: Result<ProduceRecordResult, ApiError>) -> Self {
        match result {
            Ok(ProduceRecordResult { partition, offset, duplicate, schedule_id, in_memory, .. }) => {
                Self::ProducedRecord { partition, offset, duplicate, schedule_id, in_memory }
            }
            Err(error) => Self::Failed { error: Box::new(ProblemDocument::from(error)) },
        }
    }
}

async fn produce_one(
    req: RestRequest,
    body: ProduceRecordBody,
) -> Result<JsonResponse<ProduceRecordResult>, HttpProblem> {
    let key = idempotency_key(&req)?;
    Ok(write_one(&req, key, body.into_outgoing()?).await?.into())
}

async fn write_one(
    req: &RestRequest,
    key: Option<String>,
    message: ValidatedProduceRecord,
) -> Result<ProduceRecordResult, HttpProblem> {
    let ValidatedProduceRecord { topic, partition, acks, record, schemas } = message;
    let (api, context) = (&req.api, &req.context);
    let record = encode_records(api, context, vec![(record, schemas)]).await.pop();
    let record = record.ok_or_else(argument_lookup::missing_result)??;
    let written =
        write_records(api, context, (&topic, acks, key), vec![(partition, record)], false).await?.pop();
    let mut written = written.ok_or_else(argument_lookup::missing_result)??;
    written.restore_timestamp(api, context).await;
    Ok(written)
}

async fn produce_raw(req: RestRequest) -> Result<JsonResponse<ProduceRecordResult>, HttpProblem> {
    let key = idempotency_key(&req)?;
    let number = |name: &str| match req.http_request.head.headers.get(name) {
        None => Ok(None),
        Some(value) => match value.to_str().map(str::parse::<u64>) {
            Ok(Ok(number)) => Ok(Some(number)),
            _ => Err(HttpProblem::invalid(
                format!("invalid {name} header: must be a number"),
                "set the header to a non-negative integer",
            )),
        },
    };
    let partition =
        number("Altair-Partition")?.map(|number| PartitionIndex(u32::try_from(number).unwrap_or(u32::MAX)));
    let timestamp_ms = number("Altair-Timestamp-Ms")?.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX));
    let request_headers = &req.http_request.head.headers;
    let record = UnencodedRecord {
        key: request_headers.get("Altair-Key").map(|key| Bytes::copy_from_slice(key.as_bytes())),
        value: Some(req.body.clone()),
        headers: record_headers(&req),
        timestamp_ms,
        deliver_at_ms: parse_time_header(&req, "Altair-Deliver-At")?.map_or(0, |UtcTimestamp(ms)| ms),
        delay: parse_time_header::<HumanDuration>(&req, "Altair-Delay")?.unwrap_or_default().0,
        ttl: parse_time_header::<DurationOrNone>(&req, "Altair-Ttl")?.unwrap_or_default().0,
    };
    let (topic, schemas) = (req.path_param("topic"), RecordSchemas::default());
    let message = ValidatedProduceRecord { topic, partition, acks: Acks::All, record, schemas };
    Ok(write_one(&req, key, message).await?.into())
}

async fn produce_batch(
    req: RestRequest,
    batch: ProduceBatchBody,
) -> Result<JsonResponse<ProduceBatchResult>, HttpProblem> {
    let idempotency_key = idempotency_key(&req)?;
    if batch.messages.is_empty() {
        return Err(HttpProblem::invalid("the `messages` list is empty", "send at least one record"));
    }
    let message = |(index, message): (usize, ProduceBatchRecord)| {
        let partition = message.partition.map(PartitionIndex);
        Ok((partition, message.into_record(&format!("/messages/{index}"))?))
    };
    let (partitions, records): (Vec<_>, Vec<_>) =
        batch.messages.into_iter().enumerate().map(message).collect::<Result<_, HttpProblem>>()?;
    let mut messages = Vec::with_capacity(records.len());
    for (partition, record) in
        partitions.into_iter().zip(encode_records(&req.api, &req.context, records).await)
    {
        let at_record = |error| {
            let pointer = Some(format!("/messages/{}", messages.len()));
            HttpProblem::from(error).with_location(BodyErrorLocation { pointer, position: None })
        };
        messages.push((partition, record.map_err(at_record)?));
    }
    let target = (batch.topic.as_str(), batch.acks.into(), idempotency_key);
    let results = write_records(&req.api, &req.context, target, messages, batch.atomic).await?;
    let written = results.iter().filter(|result| result.is_ok()).count();
    let status = match results.iter().find_map(|result| result.as_ref().err()) {
        Some(error) if written == 0 => return Err(error.clone().into()),
        Some(_) => StatusCode::MULTI_STATUS,
        None => StatusCode::OK,
    };
    let results = results.into_iter().map(BatchRecordResult::from).collect();
    Ok(JsonResponse {
        status,
        header: None,
        body: ProduceBatchResult { topic: batch.topic, written, results },
    })
}
