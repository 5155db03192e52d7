//! What a request to an endpoint looks like.
//!
//! | header | what it has |
//! |---|---|
//! | `webhook-id` | the same for each attempt, after a failover too: receivers know repeats by it |
//! | `webhook-timestamp` | time of this attempt, seconds since 1970 |
//! | `webhook-signature` | `v1,` and a signature in base64; two of them while a secret is replaced |
//! | `altair-queue` | the queue |
//! | `altair-topic`, `altair-partition`, `altair-offset` | place of the record |
//! | `altair-timestamp` | time of the record, ms since 1970 |
//! | `altair-attempt` | number of this attempt, from 1 |
//! | `altair-key` | key of the record, if it has one |
//! | `altair-headers` | headers of the record as `name=value&name=value`, if it has some; null is a name alone |
//! | `altair-no-value` | `true` if the record has no value; the body is empty then |
//! | `altair-left-out` | which of `altair-key` and `altair-headers` had no room in the 4 KiB for both, and is not there |
//! | `traceparent`, `tracestate` | place of the request in the trace of its record, if that has one (W3C Trace Context) |
//! | `altair-records` | number of records; only in requests with several, which have their places in the body |
//!
//! In names, keys and headers all but `A-Z a-z 0-9 - . _ ~ : / @` is percent-encoded, so that nothing in a record can end a header or
//! begin another one. The signature covers id, timestamp and body.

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

/// A longer `tracestate` is left out: nobody has to take more. Unit: bytes.
const TRACE_STATE_MAX: usize = 512;
/// What a record's key and its headers may take together in the head of a request.
const TOLD_BYTES_MAX: usize = 4 << 10;
/// What the whole head may take with them: common servers refuse one of more than 8 KiB, and a proxy before them adds to it.
const HEAD_BYTES_MAX: usize = 7 << 10;
/// Headers that belong to a connection or to the body (RFC 9110, 7.6.1). Who sets them breaks requests, or hides one in another.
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

/// Everything about requests to an endpoint that is not in the records.
pub(crate) struct Envelope {
    path: PathAndQuery,
    headers: HeaderMap,
    signer: Signer,
    queue: QueueId,
    /// True if a request has several records.
    is_batch: bool,
}

/// A header that the queue's owner set cannot be sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("header {0:?} is invalid or reserved and cannot be sent to an endpoint")]
pub(crate) struct BadHeader(String);

impl Envelope {
    /// Requests of a queue to its endpoint.
    ///
    /// # Errors
    /// [`BadHeader`].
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

    /// The request for these records, and its id. Unit of `now_ms`: ms since 1970.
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
                // Neither text nor structs with names can fail.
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
            // Who gets more than that from the queue's owner takes more.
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

    /// The id of a record: the same for each attempt, whichever broker makes it. Its time tells it from one that had its place in an
    /// earlier topic of the same name. There is no full stop in it, which the signature needs; topics have no `~`.
    fn id_of(&self, LeasedRecord { topic, partition, record, .. }: &LeasedRecord) -> String {
        let (queue, topic, offset) = (self.queue.0.simple(), topic.replace('.', "~"), record.offset.0);
        format!("{queue}-{topic}-{}-{offset}-{:x}", partition.0, record.timestamp_ms)
    }

    /// The id of several records: the same for the same ones in the same order.
    fn id_of_all(&self, records: &[LeasedRecord]) -> String {
        let mut all = digest::Context::new(&digest::SHA256);
        for record in records {
            all.update(self.id_of(record).as_bytes());
            all.update(b"\n");
        }
        let mut id = format!("{}-batch-", self.queue.0.simple());
        for byte in all.finish().as_ref().iter().take(16) {
            // A String takes everything.
            let _ = write!(id, "{byte:02x}");
        }
        id
    }
}

/// Says in headers where the record is from.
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

/// Puts the record's key and headers into headers, as far as there is room for them.
fn tell(record: &OwnedRecord, headers: &mut HeaderMap, mut room: usize) {
    let mut left_out = Vec::new();
    let mut put = |name: &'static str, bytes: usize, text: &dyn Fn() -> String| {
        // Nothing gets shorter by being encoded.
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
        // As in a form: a name without a value has none.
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

/// The type of a value by what it is. JSON is what many receivers take for JSON only: an object or an array.
fn kind_of(value: &[u8]) -> &'static str {
    let Ok(text) = std::str::from_utf8(value) else { return "application/octet-stream" };
    let may_be_json = text.trim_ascii_start().starts_with(['{', '[']);
    if may_be_json && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        "application/json"
    } else {
        "text/plain; charset=utf-8"
    }
}

/// Percent-encoded, but for letters that mean nothing in a header, a URL or a form.
fn encoded(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~:/@".contains(&byte) {
            text.push(char::from(byte));
        } else {
            // A String takes everything.
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text
}

/// Puts a record's place in a trace where every receiver looks for it.
fn trace(record: &OwnedRecord, headers: &mut HeaderMap) {
    let Some(place) = trace_of(&record.headers) else { return };
    headers.insert(TRACEPARENT, plain(place.to_string()));
    let state = api::header(&record.headers, TRACESTATE).filter(|state| state.len() <= TRACE_STATE_MAX);
    if let Some(state) = state.and_then(|state| HeaderValue::from_str(state).ok()) {
        headers.insert(TRACESTATE, state);
    }
}

/// A value of visible ASCII letters, which every header can have.
pub(crate) fn plain(text: String) -> HeaderValue {
    debug_assert!(
        text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()),
        "{text:?} must be percent-encoded"
    );
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests;
