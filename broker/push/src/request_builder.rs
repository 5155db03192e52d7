//! Builds the HTTP requests that are sent to webhook endpoints.
//!
//! | Header | Content |
//! |---|---|
//! | `webhook-id` | the same for every attempt, even after a failover or a redelivery; receivers use it to detect duplicates |
//! | `webhook-timestamp` | time of this attempt, in Unix seconds |
//! | `webhook-signature` | `v1,` followed by a base64 signature; two signatures during secret rotation |
//! | `altair-queue` | name of the queue |
//! | `altair-topic`, `altair-partition`, `altair-offset` | location of the record |
//! | `altair-timestamp` | timestamp of the record, in Unix milliseconds |
//! | `altair-attempt` | number of this attempt, starting at 1 |
//! | `altair-key` | key of the record, if it has one |
//! | `altair-headers` | record headers, if any, as `name=value&name=value`; a null value has only the name |
//! | `altair-schema-id` | ID of the schema with which the body was decoded, if it was |
//! | `altair-no-value` | `true` if the record has no value, in which case the body is empty |
//! | `altair-left-out` | which of `altair-key` and `altair-headers` were omitted to stay within their shared 4 KiB |
//! | `traceparent`, `tracestate` | the W3C trace context, if the record has one |
//! | `altair-records` | number of records; only in batched requests, where each record's location is in the body |
//!
//! In names, keys and headers, every character except `A-Z a-z 0-9 - . _ ~ : / @` is percent-encoded, so that
//! record data cannot inject HTTP headers. The signature covers the ID, the timestamp and the body.

use std::fmt::Write as _;

use api::{
    DecodedRecord, LeasedRecord, PushSettings, QueueDefinition, QueueId, RecordIdentity, TRACEPARENT,
    TRACESTATE, VALUE_SCHEMA_HEADER, trace_from_headers,
};
use aws_lc_rs::digest;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, header};
use http_body_util::Full;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use serde::de::IgnoredAny;
use wire::record::{OwnedRecord, is_null};

use super::batch_body::WebhookBatchRecord;
use super::sign::Signer;
use super::url::EndpointUrl;

/// Maximum size of `tracestate` in bytes. A longer value is omitted, because receivers are not required to
/// accept more.
const TRACE_STATE_MAX: usize = 512;
/// Maximum combined size of a record's key and headers in the HTTP headers.
const MAX_RECORD_METADATA_BYTES: usize = 4 << 10;
/// Maximum size of all HTTP headers, including the record's key and headers. Common servers reject more than
/// 8 KiB, and a proxy may add its own headers.
const MAX_HEADER_BYTES: usize = 7 << 10;
/// Headers that control the connection or the body framing (RFC 9110, 7.6.1). Letting users set them would
/// break requests or allow request smuggling.
const RESERVED_HTTP_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const USER_AGENT_VALUE: &str = concat!("altair/", env!("CARGO_PKG_VERSION"));

/// Builds the requests for one endpoint. Holds the parts of a request that do not depend on the records.
pub(crate) struct RequestBuilder {
    path: PathAndQuery,
    headers: HeaderMap,
    signer: Signer,
    queue: QueueId,
    /// Whether records are sent in batches, as a JSON array.
    is_batch: bool,
}

/// A custom header in the queue's settings is invalid or reserved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("header {0:?} is invalid or reserved and cannot be sent to an endpoint")]
pub(crate) struct InvalidCustomHeader(String);

impl RequestBuilder {
    /// Creates the request builder for a queue's endpoint.
    ///
    /// # Errors
    /// Returns [`InvalidCustomHeader`] if a custom header is invalid or reserved.
    pub(crate) fn new(
        queue: &QueueDefinition,
        push: &PushSettings,
        url: &EndpointUrl,
    ) -> Result<Self, InvalidCustomHeader> {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, ascii_header_value(url.authority()));
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));
        headers.insert("altair-queue", ascii_header_value(percent_encode(queue.name.0.as_bytes())));
        for (name, value) in &push.headers {
            let invalid = || InvalidCustomHeader(name.clone());
            let name = HeaderName::try_from(name).map_err(|_| invalid())?;
            let is_set_by_broker =
                name.as_str().starts_with("webhook-") || name.as_str().starts_with("altair-");
            let mut value = HeaderValue::try_from(&value.0).map_err(|_| invalid())?;
            if is_set_by_broker || RESERVED_HTTP_HEADERS.contains(&name.as_str()) {
                return Err(invalid());
            }
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(Self {
            path: url.path.clone(),
            headers,
            signer: Signer::new(&push.secrets),
            queue: queue.original_id(),
            is_batch: push.batch > 1,
        })
    }

    /// Builds the request for these records and returns it with its ID. `now_ms` is in Unix milliseconds.
    /// `decoded` has an entry for each record, or is empty if the subscription does not decode.
    pub(crate) fn build(
        &self,
        records: &[LeasedRecord],
        decoded: &[DecodedRecord],
        now_ms: i64,
    ) -> (String, Request<Full<Bytes>>) {
        let mut headers = self.headers.clone();
        let (id, content_type, body) = match records {
            [record] if !self.is_batch => {
                add_record_headers(record, &mut headers);
                add_trace_headers(&record.record, &mut headers);
                if let Some((schema_id, json)) = decoded.first().and_then(|decoded| decoded.value.as_ref()) {
                    headers.insert("altair-schema-id", HeaderValue::from(*schema_id));
                    (self.record_id(record), "application/json", Bytes::from(json.get().to_owned()))
                } else {
                    let value = record.record.value.clone().unwrap_or_default();
                    (self.record_id(record), detect_content_type(&value, &record.record.headers), value)
                }
            }
            records => {
                headers.insert("altair-records", HeaderValue::from(records.len()));
                let entries: Vec<_> = records
                    .iter()
                    .enumerate()
                    .map(|(index, record)| {
                        WebhookBatchRecord::new(record, decoded.get(index), self.record_id(record))
                    })
                    .collect();
                // Serializing strings and structs with named fields cannot fail.
                let body = serde_json::to_vec(&entries).unwrap_or_default();
                (self.batch_id(records), "application/json", Bytes::from(body))
            }
        };
        let timestamp = (now_ms / 1_000).to_string();
        let signature = self.signer.sign(&id, &timestamp, &body, now_ms);
        headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static(content_type));
        headers.insert("webhook-id", ascii_header_value(id.clone()));
        headers.insert("webhook-timestamp", ascii_header_value(timestamp));
        headers.insert("webhook-signature", ascii_header_value(signature));
        if let ([leased], false) = (records, self.is_batch) {
            let line_sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
            let header_bytes = self.path.as_str().len() + line_sizes.sum::<usize>();
            // If the custom headers alone exceed the limit, the endpoint must accept larger headers.
            let budget = MAX_HEADER_BYTES
                .checked_sub(header_bytes)
                .unwrap_or(MAX_RECORD_METADATA_BYTES)
                .min(MAX_RECORD_METADATA_BYTES);
            add_key_and_headers(&leased.record, &mut headers, budget);
        }
        if body.is_empty() {
            // The HTTP library omits the header for an empty body, and many servers require it on a POST.
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from(self.path.clone());
        *request.headers_mut() = headers;
        (id, request)
    }

    /// Returns the ID of a record, which is the same for every attempt on every broker. The timestamp
    /// distinguishes it from a record at the same offset in an earlier topic of the same name. The signature
    /// format forbids `.` in IDs, so it is replaced by `~`, which topic names cannot contain.
    fn record_id(&self, LeasedRecord { topic, partition, record, .. }: &LeasedRecord) -> String {
        let RecordIdentity { topic_partition: tp, offset, timestamp_ms } =
            RecordIdentity::new(topic, *partition, record);
        let (queue, topic) = (self.queue.0.simple(), tp.topic.replace('.', "~"));
        format!("{queue}-{topic}-{}-{offset}-{timestamp_ms:x}", tp.partition)
    }

    /// Returns the ID of a batch, which is the same for the same records in the same order.
    fn batch_id(&self, records: &[LeasedRecord]) -> String {
        let mut hasher = digest::Context::new(&digest::SHA256);
        for record in records {
            hasher.update(self.record_id(record).as_bytes());
            hasher.update(b"\n");
        }
        let mut id = format!("{}-batch-", self.queue.0.simple());
        for byte in hasher.finish().as_ref().iter().take(16) {
            // Writing to a `String` cannot fail.
            let _ = write!(id, "{byte:02x}");
        }
        id
    }
}

/// Adds the headers with the record's location, timestamp and attempt number.
fn add_record_headers(leased: &LeasedRecord, headers: &mut HeaderMap) {
    let record = &leased.record;
    headers.insert("altair-topic", ascii_header_value(percent_encode(leased.topic.as_bytes())));
    headers.insert("altair-partition", HeaderValue::from(leased.partition.0));
    headers.insert("altair-offset", HeaderValue::from(record.offset.0));
    headers.insert("altair-timestamp", HeaderValue::from(record.timestamp_ms));
    headers.insert("altair-attempt", HeaderValue::from(leased.attempt));
    if record.value.is_none() {
        headers.insert("altair-no-value", HeaderValue::from_static("true"));
    }
}

/// Adds the record's key and headers as HTTP headers, omitting whichever does not fit in `budget` bytes.
fn add_key_and_headers(record: &OwnedRecord, headers: &mut HeaderMap, mut budget: usize) {
    let mut omitted = Vec::new();
    let mut try_add = |name: &'static str, bytes: usize, text: &dyn Fn() -> String| {
        // Percent-encoding never shrinks the input, so skip it if the raw bytes are already too large.
        match (bytes <= budget).then(text).filter(|text| text.len() <= budget) {
            Some(text) => {
                budget -= text.len();
                headers.insert(name, ascii_header_value(text));
            }
            None => omitted.push(name),
        }
    };
    if let Some(key) = &record.key {
        try_add("altair-key", key.len(), &|| percent_encode(key));
    }
    if !record.headers.is_empty() {
        let bytes: usize = record.headers.iter().map(|(name, value)| name.len() + value.len() + 1).sum();
        // As in URL-encoded forms, a header with a null value is written as its name alone.
        let pair = |(name, value): &(String, Bytes)| match percent_encode(name.as_bytes()) {
            name if is_null(value) => name,
            name => format!("{name}={}", percent_encode(value)),
        };
        try_add("altair-headers", bytes, &|| record.headers.iter().map(pair).collect::<Vec<_>>().join("&"));
    }
    if !omitted.is_empty() {
        headers.insert("altair-left-out", ascii_header_value(omitted.join(", ")));
    }
}

/// Infers the content type of a value. Only objects and arrays count as JSON, because many receivers accept
/// no other top-level type.
fn detect_content_type(value: &[u8], headers: &[(String, Bytes)]) -> &'static str {
    let Ok(text) = std::str::from_utf8(value) else { return "application/octet-stream" };
    // Avro and Protobuf data is often valid UTF-8. Its schema id is in a header, or starts with a control character.
    let is_binary = headers.iter().any(|(name, id)| name == VALUE_SCHEMA_HEADER && !is_null(id))
        || value.iter().any(|byte| *byte < b'\t');
    let may_be_json = text.trim_ascii_start().starts_with(['{', '[']);
    if may_be_json && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        "application/json"
    } else if is_binary {
        "application/octet-stream"
    } else {
        "text/plain; charset=utf-8"
    }
}

/// Percent-encodes all bytes except those that have no special meaning in a header, a URL or a form.
fn percent_encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b':')
        .remove(b'/')
        .remove(b'@');
    percent_encoding::percent_encode(bytes, ESCAPED).to_string()
}

/// Copies the record's trace context to the standard W3C HTTP headers.
fn add_trace_headers(record: &OwnedRecord, headers: &mut HeaderMap) {
    let Some(trace_parent) = trace_from_headers(&record.headers) else { return };
    headers.insert(TRACEPARENT, ascii_header_value(trace_parent.to_string()));
    let state = api::header_text(&record.headers, TRACESTATE).filter(|state| state.len() <= TRACE_STATE_MAX);
    if let Some(state) = state.and_then(|state| HeaderValue::from_str(state).ok()) {
        headers.insert(TRACESTATE, state);
    }
}

/// Converts printable ASCII text, which is always valid in a header, to a header value.
pub(crate) fn ascii_header_value(text: String) -> HeaderValue {
    debug_assert!(
        text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()),
        "{text:?} must be percent-encoded"
    );
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests;
