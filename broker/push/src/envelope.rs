//! Builds the HTTP requests that are sent to webhook endpoints.
//!
//! | Header | Content |
//! |---|---|
//! | `webhook-id` | the same for every attempt, even after a failover; receivers use it to detect duplicates |
//! | `webhook-timestamp` | time of this attempt, in Unix seconds |
//! | `webhook-signature` | `v1,` followed by a base64 signature; two signatures during secret rotation |
//! | `altair-queue` | name of the queue |
//! | `altair-topic`, `altair-partition`, `altair-offset` | location of the record |
//! | `altair-timestamp` | timestamp of the record, in Unix milliseconds |
//! | `altair-attempt` | number of this attempt, starting at 1 |
//! | `altair-key` | key of the record, if it has one |
//! | `altair-headers` | record headers, if any, as `name=value&name=value`; a null value has only the name |
//! | `altair-no-value` | `true` if the record has no value, in which case the body is empty |
//! | `altair-left-out` | which of `altair-key` and `altair-headers` were omitted to stay within their shared 4 KiB |
//! | `traceparent`, `tracestate` | the W3C trace context, if the record has one |
//! | `altair-records` | number of records; only in batched requests, where each record's location is in the body |
//!
//! In names, keys and headers, every character except `A-Z a-z 0-9 - . _ ~ : / @` is percent-encoded, so that
//! record data cannot inject HTTP headers. The signature covers the ID, the timestamp and the body.

use std::fmt::Write as _;

use api::{LeasedRecord, PushSettings, Queue, QueueId, TRACEPARENT, TRACESTATE, trace_of};
use aws_lc_rs::digest;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, header};
use http_body_util::Full;
use serde::de::IgnoredAny;
use wire::record::{OwnedRecord, is_null};

use super::document::Document;
use super::sign::Signer;
use super::url::EndpointUrl;

/// Maximum size of `tracestate` in bytes. A longer value is omitted, because receivers are not required to
/// accept more.
const TRACE_STATE_MAX: usize = 512;
/// Maximum combined size of a record's key and headers in the HTTP headers.
const TOLD_BYTES_MAX: usize = 4 << 10;
/// Maximum size of all HTTP headers, including the record's key and headers. Common servers reject more than
/// 8 KiB, and a proxy may add its own headers.
const HEAD_BYTES_MAX: usize = 7 << 10;
/// Headers that control the connection or the body framing (RFC 9110, 7.6.1). Letting users set them would
/// break requests or allow request smuggling.
const OF_HTTP: [&str; 10] = [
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
const AGENT: &str = concat!("altair/", env!("CARGO_PKG_VERSION"));

/// Builds the requests for one endpoint. Holds the parts of a request that do not depend on the records.
pub(crate) struct Envelope {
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
pub(crate) struct BadHeader(String);

impl Envelope {
    /// Creates the request builder for a queue's endpoint.
    ///
    /// # Errors
    /// Returns [`InvalidCustomHeader`] if a custom header is invalid or reserved.
    pub(crate) fn new(queue: &Queue, push: &PushSettings, url: &EndpointUrl) -> Result<Self, BadHeader> {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, plain(url.authority()));
        headers.insert(header::USER_AGENT, HeaderValue::from_static(AGENT));
        headers.insert("altair-queue", plain(encoded(queue.name.0.as_bytes())));
        for (name, value) in &push.headers {
            let bad = || BadHeader(name.clone());
            let name = HeaderName::try_from(name).map_err(|_| bad())?;
            let is_ours = name.as_str().starts_with("webhook-") || name.as_str().starts_with("altair-");
            let mut value = HeaderValue::try_from(&value.0).map_err(|_| bad())?;
            if is_ours || OF_HTTP.contains(&name.as_str()) {
                return Err(bad());
            }
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(Self {
            path: url.path.clone(),
            headers,
            signer: Signer::new(&push.secrets),
            queue: queue.id,
            is_batch: push.batch > 1,
        })
    }

    /// Builds the request for these records and returns it with its ID. `now_ms` is in Unix milliseconds.
    pub(crate) fn request(&self, records: &[LeasedRecord], now_ms: i64) -> (String, Request<Full<Bytes>>) {
        let mut headers = self.headers.clone();
        let (id, kind, body) = match records {
            [record] if !self.is_batch => {
                describe(record, &mut headers);
                trace(&record.record, &mut headers);
                let value = record.record.value.clone().unwrap_or_default();
                (self.id_of(record), kind_of(&value), value)
            }
            records => {
                headers.insert("altair-records", HeaderValue::from(records.len()));
                let documents: Vec<_> =
                    records.iter().map(|record| Document::new(record, self.id_of(record))).collect();
                // Serializing strings and structs with named fields cannot fail.
                let body = serde_json::to_vec(&documents).unwrap_or_default();
                (self.id_of_all(records), "application/json", Bytes::from(body))
            }
        };
        let timestamp = (now_ms / 1_000).to_string();
        let signature = self.signer.sign(&id, &timestamp, &body, now_ms);
        headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static(kind));
        headers.insert("webhook-id", plain(id.clone()));
        headers.insert("webhook-timestamp", plain(timestamp));
        headers.insert("webhook-signature", plain(signature));
        if let ([leased], false) = (records, self.is_batch) {
            let lines = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
            let head = self.path.as_str().len() + lines.sum::<usize>();
            // If the custom headers alone exceed the limit, the endpoint must accept larger headers.
            let room = HEAD_BYTES_MAX.checked_sub(head).unwrap_or(TOLD_BYTES_MAX).min(TOLD_BYTES_MAX);
            tell(&leased.record, &mut headers, room);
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
    fn id_of(&self, LeasedRecord { topic, partition, record, .. }: &LeasedRecord) -> String {
        let (queue, topic, offset) = (self.queue.0.simple(), topic.replace('.', "~"), record.offset.0);
        format!("{queue}-{topic}-{}-{offset}-{:x}", partition.0, record.timestamp_ms)
    }

    /// Returns the ID of a batch, which is the same for the same records in the same order.
    fn id_of_all(&self, records: &[LeasedRecord]) -> String {
        let mut all = digest::Context::new(&digest::SHA256);
        for record in records {
            all.update(self.id_of(record).as_bytes());
            all.update(b"\n");
        }
        let mut id = format!("{}-batch-", self.queue.0.simple());
        for byte in all.finish().as_ref().iter().take(16) {
            // Writing to a `String` cannot fail.
            let _ = write!(id, "{byte:02x}");
        }
        id
    }
}

/// Adds the headers with the record's location, timestamp and attempt number.
fn describe(leased: &LeasedRecord, headers: &mut HeaderMap) {
    let record = &leased.record;
    headers.insert("altair-topic", plain(encoded(leased.topic.as_bytes())));
    headers.insert("altair-partition", HeaderValue::from(leased.partition.0));
    headers.insert("altair-offset", HeaderValue::from(record.offset.0));
    headers.insert("altair-timestamp", HeaderValue::from(record.timestamp_ms));
    headers.insert("altair-attempt", HeaderValue::from(leased.attempt));
    if record.value.is_none() {
        headers.insert("altair-no-value", HeaderValue::from_static("true"));
    }
}

/// Adds the record's key and headers as HTTP headers, omitting whichever does not fit in `budget` bytes.
fn tell(record: &OwnedRecord, headers: &mut HeaderMap, mut room: usize) {
    let mut left_out = Vec::new();
    let mut put = |name: &'static str, bytes: usize, text: &dyn Fn() -> String| {
        // Percent-encoding never shrinks the input, so skip it if the raw bytes are already too large.
        match (bytes <= room).then(text).filter(|text| text.len() <= room) {
            Some(text) => {
                room -= text.len();
                headers.insert(name, plain(text));
            }
            None => left_out.push(name),
        }
    };
    if let Some(key) = &record.key {
        put("altair-key", key.len(), &|| encoded(key));
    }
    if !record.headers.is_empty() {
        let bytes: usize = record.headers.iter().map(|(name, value)| name.len() + value.len() + 1).sum();
        // As in URL-encoded forms, a header with a null value is written as its name alone.
        let pair = |(name, value): &(String, Bytes)| match encoded(name.as_bytes()) {
            name if is_null(value) => name,
            name => format!("{name}={}", encoded(value)),
        };
        put("altair-headers", bytes, &|| record.headers.iter().map(pair).collect::<Vec<_>>().join("&"));
    }
    if !left_out.is_empty() {
        headers.insert("altair-left-out", plain(left_out.join(", ")));
    }
}

/// Infers the content type of a value. Only objects and arrays count as JSON, because many receivers accept
/// no other top-level type.
fn kind_of(value: &[u8]) -> &'static str {
    let Ok(text) = std::str::from_utf8(value) else { return "application/octet-stream" };
    let may_be_json = text.trim_ascii_start().starts_with(['{', '[']);
    if may_be_json && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        "application/json"
    } else {
        "text/plain; charset=utf-8"
    }
}

/// Percent-encodes all bytes except those that have no special meaning in a header, a URL or a form.
fn encoded(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~:/@".contains(&byte) {
            text.push(char::from(byte));
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text
}

/// Copies the record's trace context to the standard W3C HTTP headers.
fn trace(record: &OwnedRecord, headers: &mut HeaderMap) {
    let Some(place) = trace_of(&record.headers) else { return };
    headers.insert(TRACEPARENT, plain(place.to_string()));
    let state = api::header(&record.headers, TRACESTATE).filter(|state| state.len() <= TRACE_STATE_MAX);
    if let Some(state) = state.and_then(|state| HeaderValue::from_str(state).ok()) {
        headers.insert(TRACESTATE, state);
    }
}

/// Converts printable ASCII text, which is always valid in a header, to a header value.
pub(crate) fn plain(text: String) -> HeaderValue {
    debug_assert!(
        text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()),
        "{text:?} must be percent-encoded"
    );
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests;
