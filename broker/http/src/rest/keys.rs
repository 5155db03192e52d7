//! REST operations that list, read, write and delete the keys of a topic with a key index.

use std::time::Duration;

use api::{GetKeyRequest, KeyCondition, KeyRecord, ListKeysRequest, PutKeyRequest, UnencodedRecord};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use wire::ids::{Offset, PartitionIndex};

use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::preconditions::is_not_modified;
use super::framework::query_params::{ParameterSpec, quote_input};
use super::framework::time_format::HumanDuration;
use super::produce::{ProduceRecordResult, stored_timestamp};
use super::record_json::RecordDocument;
use super::schema_conversion::{DECODE, RecordDecoder};
use super::write_request_headers::{IDEMPOTENCY_KEY, idempotency_key, parse_time_header, record_headers};
use crate::problem_json::HttpProblem;
use crate::response::{HttpResponse, OCTET_STREAM, not_modified_response, untrusted_response};

const KEY_ENCODING: ParameterSpec = ParameterSpec::text(
    "key_encoding",
    "Set to `base64url` if the key in the path is base64url-encoded, which is required for binary keys",
);
const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("prefix", "List only the keys that start with this prefix"),
    ParameterSpec::text(KEY_ENCODING.name, "Set to `base64url` if the prefix is base64url-encoded"),
    ParameterSpec::number(
        "limit",
        1,
        ListKeysRequest::MAX_LIMIT as u64,
        "The maximum number of keys (default: 100)",
    ),
    ParameterSpec::text("after", "The `next` value of the previous page"),
    DECODE,
];
const RAW: ParameterSpec = ParameterSpec::flag("raw", "Return only the value, as `application/octet-stream`");
const GET_HEADERS: &[ParameterSpec] = &[
    ParameterSpec::text("If-None-Match", "Respond with 304 if the key's `ETag` is in this list"),
    ParameterSpec::text("If-Match", "Respond with 412 unless the key's `ETag` is in this list"),
];
const GET_PARAMETERS: &[ParameterSpec] = &[
    KEY_ENCODING,
    DECODE,
    RAW,
    ParameterSpec::number(
        "min_offset",
        0,
        u64::MAX,
        "Wait up to 5 s until the record at this offset is visible to consumers",
    ),
    ParameterSpec::number(
        "partition",
        0,
        u32::MAX as u64,
        "The partition to search (default: chosen by the key)",
    ),
];
const IF_MATCH: ParameterSpec = ParameterSpec::text(
    "If-Match",
    "Write only if the key's newest record has this offset, as returned in `ETag`; with `*`, only if the key \
     exists",
);
const IF_NONE_MATCH: ParameterSpec =
    ParameterSpec::text("If-None-Match", "`*`: write only if the key does not exist");
const RETRY_AGE: ParameterSpec = ParameterSpec::number(
    "Altair-Retry-Age-Ms",
    0,
    u32::MAX as u64,
    "On a retry, the milliseconds since the first attempt. If the partition may no longer store the \
     idempotency key after this time, the broker reports the outcome as unknown",
);
const TTL: ParameterSpec =
    ParameterSpec::text("Altair-Ttl", "Time to live, for example `30s`, after which the key is absent");
/// The headers of a raw produce that a write by key rejects instead of ignoring them.
const UNSUPPORTED_HEADERS: [&str; 5] =
    ["Altair-Key", "Altair-Partition", "Altair-Timestamp-Ms", "Altair-Delay", "Altair-Deliver-At"];

operations! {
    "GET /api/v1/topics/{topic}/keys" "List keys with their newest records, in no particular order"
        => new(list_keys), parameters(LIST_PARAMETERS);
    "GET /api/v1/topics/{topic}/keys/{key}" "Get the newest record of a key; its offset is the `ETag`"
        => raw(get_key), parameters(GET_PARAMETERS), headers(GET_HEADERS),
        responds_with(StatusCode::OK, BodySchema::json::<RecordDocument>()),
        responds_with(StatusCode::OK, BodySchema::new::<String>(OCTET_STREAM)),
        responds_without_body(StatusCode::NOT_MODIFIED);
    "PUT /api/v1/topics/{topic}/keys/{key}" "Write the raw request body as the value of a key"
        => new(put_key), parameters(&[KEY_ENCODING]),
        headers(&[IF_MATCH, IF_NONE_MATCH, TTL, IDEMPOTENCY_KEY, RETRY_AGE]),
        accepts(BodySchema::new::<String>("*/*"));
    "DELETE /api/v1/topics/{topic}/keys/{key}" "Delete a key by writing a tombstone"
        => new(delete_key), parameters(&[KEY_ENCODING]), headers(&[IF_MATCH, IDEMPOTENCY_KEY, RETRY_AGE]);
}

/// One page of keys.
#[derive(serde::Serialize, schemars::JsonSchema)]
#[schemars(rename = "KeyPage")]
struct KeyPageDocument {
    /// The records of the keys. Can be empty on any page, because the work per request is bounded.
    keys: Vec<RecordDocument>,
    /// Pass this value as `after` to get the next page. Null on the last page.
    next: Option<String>,
}

async fn list_keys(req: RestRequest) -> Result<JsonResponse<KeyPageDocument>, HttpProblem> {
    // The router ignores a trailing slash, but a client that looks up an empty key must not receive a page.
    if req.http_request.head.uri.path().ends_with('/') {
        let problem =
            HttpProblem::invalid("the key in the path is empty", "to list keys, omit the trailing slash");
        return Err(problem.with_status(StatusCode::NOT_FOUND));
    }
    let topic = req.path_param("topic");
    let request = ListKeysRequest {
        topic: topic.clone(),
        prefix: decode_key(&req, "prefix", req.query.text("prefix").unwrap_or_default().to_owned())?,
        limit: req.query.number("limit").and_then(|limit| limit.try_into().ok()).unwrap_or(0),
        after: req.query.text("after").map(str::to_owned),
    };
    let page = req.api.records.list_keys(&req.context, request).await?;
    let keys = to_documents(RecordDecoder::from_request(&req), &topic, &page.keys).await;
    Ok(KeyPageDocument { keys, next: page.next }.into())
}

async fn get_key(req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    let is_raw = req.query.flag(RAW.name);
    if is_raw && req.query.flag(DECODE.name) {
        return Err(HttpProblem::invalid("raw cannot be combined with decode", "set only one of them"));
    }
    let topic = req.path_param("topic");
    let request = GetKeyRequest {
        topic: topic.clone(),
        key: parse_key(&req)?,
        partition: req.query.number("partition").and_then(|index| index.try_into().ok()).map(PartitionIndex),
        min_offset: req.query.number("min_offset").map(Offset),
    };
    let found = req.api.records.get_key(&req.context, request).await?;
    let etag = format_etag(found.record.offset);
    let mut response = if is_not_modified(&req.http_request.head.headers, &etag)? {
        not_modified_response()
    } else if is_raw {
        untrusted_response(found.record.value.unwrap_or_default())
    } else {
        let document = to_documents(RecordDecoder::from_request(&req), &topic, &[found]).await.pop();
        JsonResponse::from(document).to_response()?
    };
    if let Ok(etag) = HeaderValue::from_str(&etag) {
        response.headers_mut().insert(header::ETAG, etag);
    }
    Ok(response)
}

async fn to_documents(decoder: RecordDecoder, topic: &str, records: &[KeyRecord]) -> Vec<RecordDocument> {
    let parts = records
        .iter()
        .map(|KeyRecord { record, .. }| (&record.key, &record.value, &record.headers[..]))
        .collect();
    let decoded = decoder.decode(parts).await;
    let documents = records.iter().zip(decoded).map(|(found, decoded)| {
        let mut document = RecordDocument::from((topic, found.partition.0, &found.record));
        document.content.decoded = decoded;
        document
    });
    documents.collect()
}

async fn put_key(req: RestRequest) -> Result<JsonResponse<ProduceRecordResult>, HttpProblem> {
    write_key(&req, Some(req.body.clone())).await
}

async fn delete_key(req: RestRequest) -> Result<JsonResponse<ProduceRecordResult>, HttpProblem> {
    write_key(&req, None).await
}

async fn write_key(
    req: &RestRequest,
    value: Option<Bytes>,
) -> Result<JsonResponse<ProduceRecordResult>, HttpProblem> {
    let condition = parse_condition(single_header(req, IF_MATCH)?, single_header(req, IF_NONE_MATCH)?)?;
    if value.is_none() && condition == Some(KeyCondition::Absent) {
        return Err(HttpProblem::invalid("DELETE does not support If-None-Match", "use If-Match"));
    }
    if UNSUPPORTED_HEADERS.iter().any(|name| req.http_request.head.headers.contains_key(*name)) {
        let message = format!(
            "a PUT or DELETE of a key does not support these headers: {}",
            UNSUPPORTED_HEADERS.join(", ")
        );
        return Err(HttpProblem::invalid(
            message,
            "produce the record with POST /api/v1/topics/{topic}/messages",
        ));
    }
    let retry_age_ms: u32 = single_header(req, RETRY_AGE)?.unwrap_or("0").parse().map_err(|_| {
        HttpProblem::invalid(
            "invalid Altair-Retry-Age-Ms header",
            "set the header to a number of milliseconds",
        )
    })?;
    let topic = req.path_param("topic");
    let request = PutKeyRequest {
        topic: topic.clone(),
        record: UnencodedRecord {
            key: Some(parse_key(req)?),
            value,
            headers: record_headers(req),
            ttl: parse_ttl(req)?,
            ..Default::default()
        },
        condition,
        idempotency_key: idempotency_key(req)?,
        retry_age: Duration::from_millis(retry_age_ms.into()),
    };
    let mut put = req.api.produce.put_key(&req.context, request).await?;
    if put.receipt.duplicate {
        let stored = stored_timestamp(&req.api, &req.context, &topic, put.partition.0, put.offset).await;
        put.timestamp_ms = stored.unwrap_or(put.timestamp_ms);
    }
    let body = ProduceRecordResult::from_put(&req.api, topic, &put);
    Ok(JsonResponse { status: StatusCode::OK, header: Some((header::ETAG, format_etag(put.offset))), body })
}

fn format_etag(offset: Offset) -> String {
    format!("\"{offset}\"")
}

fn parse_key(req: &RestRequest) -> Result<Bytes, HttpProblem> {
    decode_key(req, "key", req.path_param("key"))
}

/// Applies `key_encoding` to the parameter `name`.
fn decode_key(req: &RestRequest, name: &str, text: String) -> Result<Bytes, HttpProblem> {
    match req.query.text(KEY_ENCODING.name) {
        None => Ok(text.into()),
        Some("base64url") => {
            BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map(Bytes::from).map_err(|error| {
                HttpProblem::invalid(
                    format!("the {name} is not valid base64url: {error}"),
                    "use the alphabet of RFC 4648, section 5",
                )
            })
        }
        Some(other) => Err(HttpProblem::invalid(
            format!("invalid value for key_encoding: {}", quote_input(other)),
            "use base64url, or omit the parameter",
        )),
    }
}

/// Rejects a TTL of zero, which would create a key that never expires.
fn parse_ttl(req: &RestRequest) -> Result<Duration, HttpProblem> {
    match parse_time_header::<HumanDuration>(req, TTL.name)? {
        Some(ttl) if ttl.0.is_zero() => Err(HttpProblem::invalid(
            "the Altair-Ttl header must be greater than zero",
            "omit the header for a key that does not expire",
        )),
        ttl => Ok(ttl.unwrap_or_default().0),
    }
}

/// Returns the value of a header. An unreadable or repeated header is an error, because ignoring a condition
/// would turn the request into an unconditional write.
fn single_header(req: &RestRequest, spec: ParameterSpec) -> Result<Option<&str>, HttpProblem> {
    let mut values = req.http_request.head.headers.get_all(spec.name).iter();
    match (values.next().map(|value| value.to_str()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(text.trim())),
        _ => {
            Err(HttpProblem::invalid(format!("invalid {} header", spec.name), "send it once, as ASCII text"))
        }
    }
}

fn parse_condition(
    if_match: Option<&str>,
    if_none_match: Option<&str>,
) -> Result<Option<KeyCondition>, HttpProblem> {
    match (if_match, if_none_match) {
        (None, None) => Ok(None),
        (Some("*"), None) => Ok(Some(KeyCondition::Exists)),
        (Some(tag), None) => {
            let digits = tag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(tag);
            digits.parse().map(|offset| Some(KeyCondition::Offset(Offset(offset)))).map_err(|_| {
                let message = format!("invalid If-Match header: {}", quote_input(tag));
                HttpProblem::invalid(message, "send one ETag of the key, such as \"4711\", or *")
            })
        }
        (None, Some("*")) => Ok(Some(KeyCondition::Absent)),
        (None, Some(_)) => {
            Err(HttpProblem::invalid("If-None-Match supports only *", "use If-Match for an offset"))
        }
        (Some(_), Some(_)) => Err(HttpProblem::invalid(
            "the request has both If-Match and If-None-Match",
            "send only one of them",
        )),
    }
}
