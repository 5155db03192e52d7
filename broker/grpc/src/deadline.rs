//! Computes request deadlines from the client's `grpc-timeout` header, the request's own timeout and an upper
//! limit.

use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::MetadataMap;

/// Part of the client's timeout that is reserved for the response to arrive, so that the client sees the
/// broker's error instead of timing out.
const RESPONSE_MARGIN: Duration = Duration::from_millis(20);

/// Returns the deadline of a request: `requested` from now, or shortly before the client's own timeout if
/// that is earlier.
pub(super) fn deadline(metadata: &MetadataMap, requested: Duration) -> Instant {
    Instant::now() + effective_timeout(metadata, requested)
}

fn effective_timeout(metadata: &MetadataMap, requested: Duration) -> Duration {
    match client_timeout(metadata.as_ref()) {
        Some(timeout) => requested.min(timeout.saturating_sub(RESPONSE_MARGIN.min(timeout / 4))),
        None => requested,
    }
}

/// Returns the timeout of a whole RPC: the client's `grpc-timeout`, capped at `limit`.
pub(super) fn call_timeout(headers: &http::HeaderMap, limit: Duration) -> Duration {
    client_timeout(headers).map_or(limit, |timeout| timeout.min(limit))
}

fn client_timeout(headers: &http::HeaderMap) -> Option<Duration> {
    headers.get("grpc-timeout").and_then(|value| value.to_str().ok()).and_then(parse_timeout)
}

/// Parses `TimeoutValue TimeoutUnit` of the gRPC protocol: at most 8 digits and one of `HMSmun`.
fn parse_timeout(text: &str) -> Option<Duration> {
    let unit = text.chars().next_back()?;
    let digits = text.strip_suffix(unit)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    match unit {
        'H' => Some(Duration::from_secs(number * 3_600)),
        'M' => Some(Duration::from_secs(number * 60)),
        'S' => Some(Duration::from_secs(number)),
        'm' => Some(Duration::from_millis(number)),
        'u' => Some(Duration::from_micros(number)),
        'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_parser_accepts_all_units_and_rejects_invalid_input() {
        let cases = [
            ("1H", Some(Duration::from_secs(3_600))),
            ("2M", Some(Duration::from_secs(120))),
            ("3S", Some(Duration::from_secs(3))),
            ("250m", Some(Duration::from_millis(250))),
            ("7u", Some(Duration::from_micros(7))),
            ("9n", Some(Duration::from_nanos(9))),
            ("", None),
            ("S", None),
            ("123456789S", None),
            ("-1S", None),
            ("1x", None),
            ("1\u{fc}", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_timeout(text), expected, "{text:?}");
        }
    }

    #[test]
    fn shorter_timeout_wins() {
        let mut metadata = MetadataMap::new();
        assert_eq!(effective_timeout(&metadata, Duration::from_secs(5)), Duration::from_secs(5));
        metadata.insert("grpc-timeout", "1S".parse().expect("valid metadata value"));
        assert_eq!(effective_timeout(&metadata, Duration::from_secs(5)), Duration::from_millis(980));
        assert_eq!(effective_timeout(&metadata, Duration::from_millis(10)), Duration::from_millis(10));
        assert_eq!(call_timeout(metadata.as_ref(), Duration::from_secs(150)), Duration::from_secs(1));
        assert_eq!(call_timeout(metadata.as_ref(), Duration::from_millis(10)), Duration::from_millis(10));
        assert_eq!(call_timeout(&http::HeaderMap::new(), Duration::from_secs(150)), Duration::from_secs(150));
    }
}
