//! REST operations that produce records: a single JSON record, a batch, or a raw request body.

use std::collections::BTreeMap;
use std::str::FromStr;

use api::{
    Acks, Api, FetchRequest, Isolation, PartitionFetchRequest, PartitionProduceOutcome, ProduceItem,
    ProducePayload, ProduceRequest, PutKeyResult, RequestContext, UnencodedRecord,
};
use bytes::Bytes;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex};
use wire::limits::BATCH_BYTES_DEFAULT;
use wire::record::BatchHeader;

use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::framework::time_format::{HumanDuration, UtcTimestamp};
use super::framework::{argument_lookup, json_body_parser};
use super::record_headers_input::{RecordHeaderPairs, from_base64};
use super::schema_conversion::{RecordSchemas, SchemaChoice, encode_records};
use crate::problem_json::{BodyErrorLocation, HttpProblem, ProblemDocument};

/// Maximum number of records in one request. Each record uses a few hundred bytes of memory, however short it
/// is.
const MESSAGES_MAX: usize = 20_000;
/// Maximum record bytes per batch. Leaves space for overhead within the default batch size limit.
const MAX_BATCH_PAYLOAD_BYTES: usize = BATCH_BYTES_DEFAULT - (128 << 10);
/// Estimated encoding overhead of a record, and of each header. The JSON form has more overhead, so WebSocket
/// messages that fit in one batch as JSON are never split.
const RECORD_OVERHEAD_BYTES: usize = 32;
const HEADER_OVERHEAD_BYTES: usize = 6;
/// Upper bounds for the batch header, and for the trace and TTL headers that the broker adds to a record.
const BATCH_HEADER_BYTES: usize = 128;
const TRACEPARENT_BYTES: usize = 72;
const TRACESTATE_NAME_BYTES: usize = 16;
const EXPIRES_BYTES: usize = 40;

pub(super) const IDEMPOTENCY_KEY: ParameterSpec = ParameterSpec::text(
    "Idempotency-Key",
    "1 to 255 visible characters. If a request is repeated with the same key, its records are written only \
     once. The partition stores the key for at least a day, or until it has received 61,440 newer keys",
);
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
/// An HTTP header with this prefix becomes a record header, named by the rest of the HTTP header name.
const RECORD_HEADER_PREFIX: &str = "altair-header-";

operations! {
    "POST /api/v1/messages" "Produce a record" => with_json_body(produce_one), headers(IDEMPOTENCY_HEADERS);
    "POST /api/v1/messages/batch" "Produce a batch of records to a topic"
        => with_json_body(produce_batch), headers(IDEMPOTENCY_HEADERS),
        responds_with(StatusCode::MULTI_STATUS, BodySchema::json::<ProduceBatchResult>());
    "POST /api/v1/topics/{topic}/messages"
        "Produce the raw request body as a record value; each `Altair-Header-<name>` becomes a record \
             header"
        => new(produce_raw), headers(RAW_PRODUCE_HEADERS), accepts(BodySchema::new::<String>("*/*"));
}

/// When the broker acknowledges a write.
#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum WriteAcks {
    /// After a majority of the replicas have the record on disk.
    #[default]
    All,
    /// After the leader has the record on disk. The record is lost if the leader fails before replicating it.
    Leader,
    /// Immediately, with no durability guarantee.
    None,
}

/// Declares a request struct with its own fields plus the common record fields. `#[serde(flatten)]` is not
/// used because it loses error locations.
macro_rules! message {
    ($(#[$about:meta])* $visible:vis struct $name:ident { $($(#[$meta:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $visible struct $name {
            $($(#[$meta])* $field: $kind,)*
            /// The record value. A string is written as its text, null as a null value, and anything else as
            /// JSON.
            #[serde(default, deserialize_with = "nullable_json")]
            #[schemars(with = "Option<serde_json::Value>")]
            value: Option<Box<RawValue>>,
            /// The value as base64, instead of `value`.
            value_base64: Option<String>,
            /// A subject of the schema registry. `value` is encoded with its latest version.
            schema: Option<String>,
            /// The name of the Protobuf message type in `schema` (default: the first one).
            schema_message: Option<String>,
            /// The record key: a string, or any JSON with `key_schema`. Records with the same key go to the same
            /// partition, in order.
            #[schemars(with = "Option<serde_json::Value>")]
            #[schemars(extend("type" = ["string", "null", "object", "array", "number", "boolean"]))]
            key: Option<Box<RawValue>>,
            /// A subject of the schema registry. `key` is encoded with its latest version.
            key_schema: Option<String>,
            /// The name of the Protobuf message type in `key_schema` (default: the first one).
            key_schema_message: Option<String>,
            /// The key as base64, instead of `key`.
            key_base64: Option<String>,
            /// The record headers.
            headers: Option<RecordHeaderPairs>,
            /// The target partition. By default it is chosen by the key.
            partition: Option<u32>,
            /// The record timestamp, as Unix time in milliseconds. If omitted or 0, the current time is used.
            timestamp_ms: Option<i64>,
            /// Delay before the record appears in its topic, for example `10m`.
            delay: Option<HumanDuration>,
            /// Time at which the record appears in its topic, for example `2026-12-24T18:00Z`.
            deliver_at: Option<UtcTimestamp>,
            /// Time to live: queues and webhook subscriptions dead-letter the record once it is older than
            /// this.
            ttl: Option<HumanDuration>,
        }

        impl $name {
            /// Converts the request to a record. `at` is the JSON pointer to it in the request body, for
            /// errors.
            fn into_record(self, at: &str) -> Result<(UnencodedRecord, RecordSchemas), HttpProblem> {
                let schemas = RecordSchemas {
                    key: schema(at, "key_schema", self.key_schema, self.key_schema_message, &self.key_base64)?,
                    value: schema(at, "schema", self.schema, self.schema_message, &self.value_base64)?,
                };
                let record = UnencodedRecord {
                    value: value(at, self.value, self.value_base64, schemas.value.is_some())?,
                    key: key(at, self.key, self.key_base64, schemas.key.is_some())?,
                    headers: self.headers.map(|headers| headers.0).unwrap_or_default(),
                    timestamp_ms: self.timestamp_ms.unwrap_or(0),
                    deliver_at_ms: self.deliver_at.map_or(0, |time| time.0),
                    delay: self.delay.unwrap_or_default().0,
                    ttl: self.ttl.unwrap_or_default().0,
                };
                Ok((record, schemas))
            }
        }
    };
}

message! {
    /// A record to produce.
    pub(crate) struct ProduceRecordBody {
        /// The topic name.
        topic: String,
        /// When the write is acknowledged (default: `all`).
        #[serde(default)]
        acks: WriteAcks,
    }
}

message! {
    /// One record of a batch.
    struct ProduceBatchRecord {}
}

/// A batch of records to produce to one topic.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewMessages")]
struct ProduceBatchBody {
    /// The topic name.
    topic: String,
    /// When the write is acknowledged (default: `all`).
    #[serde(default)]
    acks: WriteAcks,
    /// Write either all records or none, and make them visible to consumers at the same time.
    #[serde(default)]
    atomic: bool,
    /// The records (1 to 20,000).
    #[serde(deserialize_with = "bounded_messages")]
    #[schemars(length(min = 1, max = 20_000), extend("examples" = [[{ "value": "a" }, { "value": "b" }]]))]
    messages: Vec<ProduceBatchRecord>,
}

/// The result of producing a record.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Written")]
pub(crate) struct ProduceRecordResult {
    /// The topic name.
    topic: String,
    /// The partition index, or null for a delayed record.
    partition: Option<u32>,
    /// The record's offset. Null for a delayed record, or if `acks` is not `all`.
    offset: Option<u64>,
    /// The record timestamp, as Unix time in milliseconds.
    timestamp_ms: i64,
    /// True if the record had already been written with the same idempotency key.
    duplicate: bool,
    /// The ID of a delayed record, which can be used to cancel it.
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule_id: Option<String>,
    /// Present and true if the broker stores records in memory (`storage.mode`), and loses them when it exits.
    #[serde(skip_serializing_if = "Option::is_none")]
    in_memory: Option<bool>,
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

/// Deserializes a raw JSON value so that an explicit null can be distinguished from a missing field.
fn nullable_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

fn bounded_messages<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ProduceBatchRecord>, D::Error> {
    json_body_parser::bounded_list(deserializer, MESSAGES_MAX, "messages")
}

/// Builds the error for an invalid `field` of the record at the JSON pointer `pointer`.
fn invalid_field(pointer: &str, field: &str, message: &str, hint: &str) -> HttpProblem {
    let location = BodyErrorLocation { pointer: Some(format!("{pointer}/{field}")), position: None };
    HttpProblem::invalid(message, hint).with_location(location)
}

fn decode_base64_field(pointer: &str, field: &str, text: &str) -> Result<Option<Bytes>, HttpProblem> {
    from_base64(text)
        .map(Some)
        .map_err(|error| invalid_field(pointer, field, &error, "use standard base64 with padding (RFC 4648)"))
}

/// Validates the schema `field` of a record. `base64` is the key or value that it applies to, if that is binary.
fn schema(
    pointer: &str,
    field: &str,
    subject: Option<String>,
    message: Option<String>,
    base64: &Option<String>,
) -> Result<Option<SchemaChoice>, HttpProblem> {
    let invalid = |message: String, hint| Err(invalid_field(pointer, field, &message, hint));
    match subject {
        Some(_) if base64.is_some() => {
            invalid(format!("{field} cannot encode base64"), "send the data as JSON")
        }
        None if message.is_some() => {
            invalid(format!("{field}_message is set without {field}"), "name a subject")
        }
        subject => Ok(subject.map(|subject| SchemaChoice { subject, message })),
    }
}

fn value(
    pointer: &str,
    value: Option<Box<RawValue>>,
    base64: Option<String>,
    has_schema: bool,
) -> Result<Option<Bytes>, HttpProblem> {
    let invalid_value = |message: &str, hint: &str| invalid_field(pointer, "value", message, hint);
    match (value, base64) {
        (Some(value), None) => match value.get() {
            "null" => Ok(None),
            text if text.starts_with('"') && !has_schema => serde_json::from_str(text)
                .map(|text: String| Some(text.into()))
                .map_err(|error| invalid_value(&error.to_string(), "send binary data as value_base64")),
            json => Ok(Some(Bytes::copy_from_slice(json.as_bytes()))),
        },
        (None, Some(text)) => decode_base64_field(pointer, "value_base64", &text),
        (None, None) => Err(invalid_value(
            "the record has no value",
            "set value or value_base64; for a null value, set value to null",
        )),
        (Some(_), Some(_)) => {
            Err(invalid_value("both value and value_base64 are set", "remove either value or value_base64"))
        }
    }
}

fn key(
    pointer: &str,
    key: Option<Box<RawValue>>,
    base64: Option<String>,
    has_schema: bool,
) -> Result<Option<Bytes>, HttpProblem> {
    match (key, base64) {
        (None, None) => Ok(None),
        (Some(json), None) if has_schema => Ok(Some(Bytes::copy_from_slice(json.get().as_bytes()))),
        (Some(json), None) => {
            serde_json::from_str(json.get()).map(|text: String| Some(text.into())).map_err(|_| {
                invalid_field(
                    pointer,
                    "key",
                    "the key is not a string",
                    "send a string, or set key_base64 or key_schema",
                )
            })
        }
        (None, Some(text)) => decode_base64_field(pointer, "key_base64", &text),
        (Some(_), Some(_)) => Err(invalid_field(
            pointer,
            "key",
            "both key and key_base64 are set",
            "remove either key or key_base64",
        )),
    }
}

/// A validated record with its destination.
pub(crate) struct ValidatedProduceRecord {
    pub(crate) topic: String,
    /// `None` selects the partition by key.
    pub(crate) partition: Option<PartitionIndex>,
    pub(crate) acks: Acks,
    pub(crate) record: UnencodedRecord,
    pub(crate) schemas: RecordSchemas,
}

impl ProduceRecordBody {
    /// Validates the request and converts it to a record with its destination.
    ///
    /// # Errors
    /// `InvalidRequest` if the key or value is invalid.
    pub(crate) fn into_outgoing(self) -> Result<ValidatedProduceRecord, HttpProblem> {
        let (topic, acks) = (self.topic.clone(), self.acks.into());
        let partition = self.partition.map(PartitionIndex);
        let (record, schemas) = self.into_record("")?;
        Ok(ValidatedProduceRecord { topic, partition, acks, record, schemas })
    }
}

impl ProduceRecordResult {
    pub(super) fn from_put(api: &Api, topic: String, put: &PutKeyResult) -> Self {
        let (partition, offset) = (Some(put.partition.0), Some(put.offset.0));
        let (timestamp_ms, duplicate) = (put.timestamp_ms, put.receipt.duplicate);
        let in_memory = api.records.is_in_memory().then_some(true);
        Self { topic, partition, offset, timestamp_ms, duplicate, schedule_id: None, in_memory }
    }

    /// Builds the result for the record at position `number` among those written together. `sent_ms` is the
    /// timestamp that the client supplied, or 0.
    ///
    /// # Errors
    /// The error that prevented the write.
    fn from_outcome(
        api: &Api,
        outcome: &PartitionProduceOutcome,
        number: u64,
        sent_ms: i64,
    ) -> Result<Self, ApiError> {
        let receipt = outcome.result.as_ref().map_err(ApiError::clone)?;
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        let schedule_id = outcome.delayed_ids.get(index).cloned();
        Ok(Self {
            topic: outcome.topic.clone(),
            partition: schedule_id.is_none().then_some(outcome.partition.0),
            offset: receipt.base_offset.map(|base| base.0 + number),
            timestamp_ms: outcome.append_ms.unwrap_or(if sent_ms == 0 {
                outcome.received_ms
            } else {
                sent_ms
            }),
            duplicate: receipt.duplicate,
            schedule_id,
            in_memory: api.records.is_in_memory().then_some(true),
        })
    }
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

impl From<WriteAcks> for Acks {
    fn from(acks: WriteAcks) -> Self {
        match acks {
            WriteAcks::All => Self::All,
            WriteAcks::Leader => Self::Leader,
            WriteAcks::None => Self::None,
        }
    }
}

/// Returns the request's `Idempotency-Key` header, if any.
pub(super) fn idempotency_key(req: &RestRequest) -> Result<Option<String>, HttpProblem> {
    let mut keys = req.http_request.head.headers.get_all(IDEMPOTENCY_KEY.name).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    if keys.next().is_some() {
        return Err(HttpProblem::invalid(
            "the request has more than one Idempotency-Key header",
            "send only one Idempotency-Key header",
        ));
    }
    // The `api` layer validates the key. Here it only needs to become a string.
    Ok(Some(String::from_utf8_lossy(key.as_bytes()).into_owned()))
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
    if let (true, Some(partition), Some(offset)) = (written.duplicate, written.partition, written.offset) {
        let time = stored_timestamp(api, context, &topic, partition, Offset(offset)).await;
        written.timestamp_ms = time.unwrap_or(written.timestamp_ms);
    }
    Ok(written)
}

/// Writes records to one topic in a single produce request. Returns the result for each record, in order.
pub(crate) async fn write_records(
    api: &Api,
    context: &RequestContext,
    (topic, acks, idempotency_key): (&str, Acks, Option<String>),
    messages: Vec<(Option<PartitionIndex>, UnencodedRecord)>,
    atomic: bool,
) -> Result<Vec<Result<ProduceRecordResult, ApiError>>, ApiError> {
    let timestamps: Vec<i64> = messages.iter().map(|(_, record)| record.timestamp_ms).collect();
    let mut by_partition: BTreeMap<Option<PartitionIndex>, Vec<(usize, UnencodedRecord)>> = BTreeMap::new();
    for (index, (partition, record)) in messages.into_iter().enumerate() {
        by_partition.entry(partition).or_default().push((index, record));
    }
    // A retry with the same idempotency key must be split at the same records, whichever broker version
    // handles it.
    let header_overhead =
        if idempotency_key.is_some() { RECORD_OVERHEAD_BYTES } else { HEADER_OVERHEAD_BYTES };
    let (items, mut item_indexes) = split_into_items(topic, by_partition, header_overhead, None);
    let mut request = ProduceRequest { acks, items, idempotency_key };
    if let Some(limit) = (timestamps.len() > 1).then(|| topic_limit(api, context, &request)).flatten() {
        let by_partition = request.items.into_iter().zip(item_indexes).filter_map(|(item, indexes)| {
            let ProducePayload::Records(records) = item.payload else { return None };
            Some((item.partition, indexes.into_iter().zip(records).collect()))
        });
        (request.items, item_indexes) = split_into_items(topic, by_partition, header_overhead, Some(limit));
    }
    let mut results: Vec<_> = timestamps.iter().map(|_| Err(argument_lookup::missing_result())).collect();
    let outcomes = match atomic {
        true => api.produce.produce_atomically(context, request, None).await?,
        false => api.produce.produce(context, request).await?,
    };
    for mut outcome in outcomes {
        let record_indexes =
            item_indexes.get(outcome.item_index).ok_or_else(argument_lookup::missing_result)?;
        if let Err(error) = &mut outcome.result {
            api::renumber_violation(error, record_indexes);
        }
        for (number, position) in (0..).zip(&outcome.record_indexes) {
            let index = record_indexes.get(*position).copied().unwrap_or(usize::MAX);
            if let (Some(result), Some(sent_ms)) = (results.get_mut(index), timestamps.get(index)) {
                *result = ProduceRecordResult::from_outcome(api, &outcome, number, *sent_ms);
            }
        }
    }
    Ok(results)
}

/// Returns the timestamp of a record that is alone in its batch, or `None` if the record no longer exists.
pub(super) async fn stored_timestamp(
    api: &Api,
    context: &RequestContext,
    topic: &str,
    partition: u32,
    offset: Offset,
) -> Option<i64> {
    // The client did not request this read, so it must not be audited as a denial.
    if !api.access.may_read(context, topic) {
        return None;
    }
    let (topic, partition, max_bytes) = (topic.to_owned(), PartitionIndex(partition), 1);
    let item = PartitionFetchRequest { topic, partition, offset, max_bytes, leader_epoch: None };
    let wait = std::time::Duration::ZERO;
    // An earlier transaction may still be open.
    let isolation = Isolation::Uncommitted;
    let request = FetchRequest { items: vec![item], min_bytes: 0, max_bytes, wait, isolation, filter: None };
    let fetched = api.records.fetch(context, request).await.ok()?.pop()?.result.ok()?;
    let header = BatchHeader::parse(fetched.batches.first()?).ok()?;
    Some(if header.has_append_time() { header.max_timestamp } else { header.base_timestamp })
}

/// Parses a duration or a time from a request header.
pub(super) fn parse_time_header<T: FromStr<Err = String>>(
    req: &RestRequest,
    name: &str,
) -> Result<Option<T>, HttpProblem> {
    let Some(value) = req.http_request.head.headers.get(name) else { return Ok(None) };
    let parsed = String::from_utf8_lossy(value.as_bytes()).parse().map(Some);
    parsed.map_err(|error| {
        HttpProblem::invalid(
            format!("invalid {name} header: {error}"),
            "use a duration such as 10m, or for Altair-Deliver-At a time such as 2026-12-24T18:00Z",
        )
    })
}

/// Returns the record headers that the request has as `Altair-Header-<name>`.
pub(super) fn record_headers(req: &RestRequest) -> Vec<(String, Bytes)> {
    let headers = req.http_request.head.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix(RECORD_HEADER_PREFIX)?;
        Some((name.to_owned(), Bytes::copy_from_slice(value.as_bytes())))
    });
    headers.collect()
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
        ttl: parse_time_header::<HumanDuration>(&req, "Altair-Ttl")?.unwrap_or_default().0,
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

/// How much of a request fits into one batch of its topic.
#[derive(Clone, Copy)]
struct TopicBatchSizeLimit {
    /// The topic's `max_batch_bytes`.
    batch_bytes: usize,
    /// Bytes of trace headers that the broker may add to each record.
    trace_bytes: usize,
}

fn topic_limit(api: &Api, context: &RequestContext, request: &ProduceRequest) -> Option<TopicBatchSizeLimit> {
    let batch_bytes = api.produce.split_limit(&context.principal, request)?;
    if request.idempotency_key.is_some() {
        // A retry must be split at the same records, although it may belong to another trace.
        return Some(TopicBatchSizeLimit { batch_bytes, trace_bytes: TRACEPARENT_BYTES });
    }
    let trace_bytes =
        context.trace.map_or(0, |_| TRACEPARENT_BYTES + TRACESTATE_NAME_BYTES + context.trace_state.len());
    Some(TopicBatchSizeLimit { batch_bytes, trace_bytes })
}

/// Splits the records of each partition into items. Also returns, for each item, the indexes of its records in the request.
fn split_into_items(
    topic: &str,
    by_partition: impl IntoIterator<Item = (Option<PartitionIndex>, Vec<(usize, UnencodedRecord)>)>,
    header_overhead: usize,
    limit: Option<TopicBatchSizeLimit>,
) -> (Vec<ProduceItem>, Vec<Vec<usize>>) {
    let (mut items, mut item_indexes) = (Vec::new(), Vec::new());
    for (partition, partition_records) in by_partition {
        for chunk in split_into_batches(partition_records, header_overhead, limit) {
            let (indexes, records): (Vec<usize>, Vec<UnencodedRecord>) = chunk.into_iter().unzip();
            let payload = ProducePayload::Records(records);
            items.push(ProduceItem { topic: topic.to_owned(), partition, payload });
            item_indexes.push(indexes);
        }
    }
    (items, item_indexes)
}

/// Splits records into chunks that each fit in one batch, whichever partitions they are routed to.
fn split_into_batches(
    records: Vec<(usize, UnencodedRecord)>,
    header_overhead: usize,
    limit: Option<TopicBatchSizeLimit>,
) -> Vec<Vec<(usize, UnencodedRecord)>> {
    let TopicBatchSizeLimit { batch_bytes, trace_bytes } =
        limit.unwrap_or(TopicBatchSizeLimit { batch_bytes: usize::MAX, trace_bytes: 0 });
    let (mut chunks, mut chunk, mut bytes, mut stored) = (Vec::new(), Vec::new(), 0, BATCH_HEADER_BYTES);
    for (index, record) in records {
        let headers: usize =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + header_overhead).sum();
        let size = [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum::<usize>()
            + headers
            + RECORD_OVERHEAD_BYTES;
        let stored_size = size + trace_bytes + if record.ttl.is_zero() { 0 } else { EXPIRES_BYTES };
        if (bytes + size > MAX_BATCH_PAYLOAD_BYTES || stored + stored_size > batch_bytes) && !chunk.is_empty()
        {
            chunks.push(std::mem::take(&mut chunk));
            (bytes, stored) = (0, BATCH_HEADER_BYTES);
        }
        bytes += size;
        stored += stored_size;
        chunk.push((index, record));
    }
    chunks.push(chunk);
    chunks
}

#[cfg(test)]
mod tests {
    use wire::record::is_null;

    use super::*;

    fn record(json: &str) -> Result<UnencodedRecord, HttpProblem> {
        json_body_parser::parse::<ProduceBatchRecord>(json.as_bytes())?
            .into_record("/messages/3")
            .map(|(record, _)| record)
    }

    #[test]
    fn string_value_is_unquoted_and_other_json_is_kept_verbatim() {
        let value = |json: &str| record(json).unwrap().value;
        assert_eq!(value(r#"{"value":"two\ncoffees"}"#).unwrap(), "two\ncoffees");
        assert_eq!(value(r#"{"value":{"b":1.50, "a":[]}}"#).unwrap(), r#"{"b":1.50, "a":[]}"#);
        assert_eq!(value(r#"{"value":17}"#).unwrap(), "17");
        assert_eq!(value(r#"{"value":null}"#), None);
        assert_eq!(value(r#"{"value_base64":"/wA="}"#).unwrap().as_ref(), [0xff, 0]);
        for invalid in
            ["{}", r#"{"value":1,"value_base64":""}"#, r#"{"value_base64":"?"}"#, r#"{"value":"\ud800"}"#]
        {
            let problem = serde_json::to_value(record(invalid).unwrap_err().to_document()).unwrap();
            assert!(
                problem["pointer"].as_str().unwrap().starts_with("/messages/3/value"),
                "{invalid}: {problem}"
            );
        }
    }

    #[test]
    fn null_header_value_differs_from_empty_value() {
        for json in [r#"{"a":null,"b":""}"#, r#"[{"key":"a","value":null},{"key":"b","value":""}]"#] {
            let headers = record(&format!(r#"{{"value":1,"headers":{json}}}"#)).unwrap().headers;
            assert_eq!(headers.iter().map(|(_, value)| is_null(value)).collect::<Vec<_>>(), [true, false]);
        }
    }

    #[test]
    fn headers_are_an_object_or_a_list() {
        let headers =
            |json: &str| record(&format!(r#"{{"value":1,"headers":{json}}}"#)).map(|record| record.headers);
        let expected = vec![("b".to_owned(), Bytes::from("1")), ("a".to_owned(), Bytes::from("2"))];
        assert_eq!(headers(r#"{"b":"1","a":"2"}"#).unwrap(), expected);
        assert_eq!(
            headers(r#"[{"key":"b","value":"1"},{"key":"a","value_base64":"Mg=="}]"#).unwrap(),
            expected
        );
        assert!(
            headers(r#"{"a":1}"#).is_err() && headers(r#"[{"key":"a"}]"#).is_err() && headers("7").is_err()
        );
    }

    #[test]
    fn records_are_split_into_chunks_that_fit_a_batch() {
        let record = |_| UnencodedRecord { value: Some(vec![7; 300 << 10].into()), ..Default::default() };
        let chunks = split_into_batches(
            (0..7).map(|index| (index, record(index))).collect(),
            RECORD_OVERHEAD_BYTES,
            None,
        );
        assert_eq!(chunks.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 2, 1]);
    }
}
