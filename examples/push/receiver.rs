//! An example webhook receiver for Altair. It verifies each signature, drops duplicates and prints every
//! record.
//!
//! ```text
//! WEBHOOK_SECRET=whsec_… cargo run -p push-receiver -- 9000
//! ```

use std::collections::HashSet;
use std::io::Write;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::TcpListener;

const TOLERANCE_S: u64 = 300;
/// Number of IDs per deduplication generation. Duplicates arrive soon after the original. A real service
/// should store IDs in the same transaction as their side effects.
const IDS_MAX: usize = 100_000;
const BODY_BYTES_MAX: usize = 64 << 20;

/// An HTTP status and response body. After any status other than 204, the records are redelivered.
type StatusAndBody = (u16, &'static str);

/// A record as it appears in the body of a batched request.
#[derive(Debug, Deserialize)]
struct Record {
    id: String,
    topic: String,
    partition: u32,
    offset: u64,
    value: Option<String>,
    value_base64: Option<String>,
}

struct Receiver {
    key: hmac::Key,
    /// IDs of the printed records, in two generations: the current one and the previous one.
    seen: Mutex<[HashSet<String>; 2]>,
}

impl Receiver {
    fn new(secret: &str) -> Result<Self> {
        let key = secret.strip_prefix("whsec_").context("WEBHOOK_SECRET must start with whsec_")?;
        let key = BASE64_STANDARD.decode(key).context("failed to decode WEBHOOK_SECRET")?;
        ensure!(!key.is_empty(), "WEBHOOK_SECRET is empty, so anyone could forge signatures");
        Ok(Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), seen: Mutex::default() })
    }

    /// Verifies a request and prints those of its records that have not been printed before.
    fn process(&self, headers: &HeaderMap, body: &[u8], now_s: u64, out: &mut impl Write) -> StatusAndBody {
        let (id, sent_s) = (header_text(headers, "webhook-id"), header_text(headers, "webhook-timestamp"));
        if !sent_s.parse().is_ok_and(|sent_s| now_s.abs_diff(sent_s) <= TOLERANCE_S) {
            return (401, "webhook-timestamp is not within five minutes of this machine's time");
        }
        let signed = [id.as_bytes(), b".", sent_s.as_bytes(), b".", body].concat();
        // There are two signatures during secret rotation. One valid signature is enough.
        let signatures = header_text(headers, "webhook-signature").split(' ');
        let mut signatures =
            signatures.filter_map(|signature| BASE64_STANDARD.decode(signature.strip_prefix("v1,")?).ok());
        if !signatures.any(|signature| hmac::verify(&self.key, &signed, &signature).is_ok()) {
            return (
                401,
                "invalid webhook-signature: check that WEBHOOK_SECRET is this subscription's secret",
            );
        }
        let Some(records) = parse_records(headers, body) else {
            return (400, "the request does not contain valid records");
        };
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let [current, previous] = &mut *seen;
        for Record { id, topic, partition, offset, value, value_base64 } in records {
            if current.contains(&id) || previous.contains(&id) {
                continue;
            }
            let value = value.or(value_base64).unwrap_or_default();
            if writeln!(out, "{topic}/{partition}@{offset} {value:?}").is_err() {
                return (500, "failed to write to standard output");
            }
            current.insert(id);
            if current.len() >= IDS_MAX {
                *previous = std::mem::take(current);
            }
        }
        (204, "")
    }
}

/// Parses the records of a request: a single raw value, or a JSON array for a subscription with `--batch`.
fn parse_records(headers: &HeaderMap, body: &[u8]) -> Option<Vec<Record>> {
    if headers.contains_key("altair-records") {
        return serde_json::from_slice(body).ok();
    }
    Some(vec![Record {
        id: header_text(headers, "webhook-id").to_owned(),
        topic: header_text(headers, "altair-topic").to_owned(),
        partition: header_text(headers, "altair-partition").parse().ok()?,
        offset: header_text(headers, "altair-offset").parse().ok()?,
        value: Some(String::from_utf8_lossy(body).into_owned()),
        value_base64: None,
    }])
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

async fn handle_request(receiver: &Receiver, request: Request<Incoming>) -> Result<Response<String>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
    #[expect(clippy::disallowed_methods, reason = "an example has no simulated clock")]
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let (status, text) = receiver.process(&head.headers, &body.to_bytes(), now_s, &mut std::io::stdout());
    Ok(Response::builder().status(status).body(text.to_owned())?)
}

#[tokio::main]
#[expect(clippy::disallowed_methods, clippy::print_stderr, reason = "an example that prints status messages")]
async fn main() -> Result<()> {
    let port: u16 = std::env::args().nth(1).context("missing port argument")?.parse()?;
    let receiver = Arc::new(Receiver::new(&std::env::var("WEBHOOK_SECRET").unwrap_or_default())?);
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    eprintln!("listening for records on port {port}");
    loop {
        let (stream, _) = listener.accept().await?;
        let receiver = Arc::clone(&receiver);
        tokio::spawn(async move {
            let service = service_fn(|request| handle_request(&receiver, request));
            // Errors can be ignored, because the broker retries any request that did not complete.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_614_265_330;
    const BODY: &[u8] = b"two coffees";

    fn secret(byte: u8) -> String {
        format!("whsec_{}", BASE64_STANDARD.encode([byte; 32]))
    }

    fn sign(secret: &str, id: &str, sent_s: u64, body: &[u8]) -> String {
        let key = BASE64_STANDARD.decode(&secret["whsec_".len()..]).unwrap();
        let signed = [format!("{id}.{sent_s}.").as_bytes(), body].concat();
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), &signed);
        format!("v1,{}", BASE64_STANDARD.encode(tag))
    }

    /// Builds the headers of a request, with one signature per secret.
    fn headers(id: &str, secrets: &[&str], sent_s: u64, body: &[u8]) -> HeaderMap {
        let signatures: Vec<_> = secrets.iter().map(|secret| sign(secret, id, sent_s, body)).collect();
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("webhook-id", id),
            ("webhook-timestamp", &sent_s.to_string()),
            ("webhook-signature", &signatures.join(" ")),
            ("altair-topic", "orders"),
            ("altair-partition", "3"),
            ("altair-offset", "4711"),
        ] {
            headers.insert(name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn invalid_or_stale_requests_are_rejected_and_duplicates_are_dropped() {
        let [old, new] = [secret(b'o'), secret(b'n')];
        let receiver = Receiver::new(&new).unwrap();
        let mut out = Vec::new();
        for (secrets, sent_s, expected_text) in [
            (&[old.as_str()][..], NOW_S, "WEBHOOK_SECRET"),
            (&[], NOW_S, "WEBHOOK_SECRET"),
            (&[&new], NOW_S - 301, "five minutes"),
            (&[&new], NOW_S + 301, "five minutes"),
        ] {
            let headers = headers("a", secrets, sent_s, BODY);
            let (status, text) = receiver.process(&headers, BODY, NOW_S, &mut out);
            assert!(status == 401 && text.contains(expected_text), "{status} {text}");
        }
        // The last two requests have two signatures, as during secret rotation.
        for (id, secrets) in
            [("a", &[new.as_str()][..]), ("a", &[&new]), ("b", &[&old, &new]), ("b", &[&new, &old])]
        {
            let headers = headers(id, secrets, NOW_S - 299, BODY);
            assert_eq!(receiver.process(&headers, BODY, NOW_S, &mut out), (204, ""));
        }
        assert_eq!(String::from_utf8(out).unwrap(), "orders/3@4711 \"two coffees\"\n".repeat(2));
    }

    #[test]
    fn batched_records_are_deduplicated_by_record_id() {
        let secret = secret(b'n');
        let receiver = Receiver::new(&secret).unwrap();
        let mut out = Vec::new();
        receiver.process(&headers("a", &[&secret], NOW_S, BODY), BODY, NOW_S, &mut out);
        let batch = br#"[
            {"id": "a", "attempt": 2, "topic": "orders", "partition": 3, "offset": 4711, "value": "two coffees"},
            {"id": "b", "attempt": 1, "topic": "orders", "partition": 3, "offset": 4712, "value_base64": "/w=="}
        ]"#;
        let mut headers = headers("a-batch", &[&secret], NOW_S, batch);
        headers.insert("altair-records", 2.into());
        assert_eq!(receiver.process(&headers, batch, NOW_S, &mut out), (204, ""));
        let printed = "orders/3@4711 \"two coffees\"\norders/3@4712 \"/w==\"\n";
        assert_eq!(String::from_utf8(out).unwrap(), printed);
    }

    #[test]
    fn test_signer_matches_standard_webhooks_test_vector() {
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let signature = sign(secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", NOW_S, br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn receiver_requires_valid_secret() {
        assert!(["", "whsec_", "whsec_%"].iter().all(|secret| Receiver::new(secret).is_err()));
    }
}
