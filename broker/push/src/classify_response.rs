//! Classifies an endpoint's response as a delivery result.

use std::time::Duration;

use http::StatusCode;

use super::connection_pool::{EndpointResponse, RequestError};
use super::retry_after::parse_retry_after;

/// Minimum delay for `retry-after`. Without it, a value of zero would cause a tight retry loop.
const MIN_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of characters of a response body that are quoted in an error message.
const MAX_QUOTED_CHARS: usize = 200;

/// The result of a delivery attempt. It determines how the records are settled and how the endpoint's health
/// is updated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DeliveryResult {
    /// The records were delivered.
    Delivered,
    /// The endpoint asked for a delay, of the given duration if it specified one.
    RetryLater(Option<Duration>),
    /// The endpoint is permanently gone (410).
    Gone,
    /// The endpoint rejected these records, for the given reason.
    Rejected(String),
    /// The target topic rejects these records as invalid. Unlike [`DeliveryResult::Rejected`], this says nothing about other records.
    Invalid(String),
    /// The endpoint is unreachable or failing, for the given reason.
    Failed(String),
}

impl DeliveryResult {
    /// Classifies a response, or the failure to get one. `now_ms` is in Unix milliseconds.
    pub(crate) fn from_response(response: &Result<EndpointResponse, RequestError>, now_ms: i64) -> Self {
        let response = match response {
            Ok(response) => response,
            Err(error) => return Self::Failed(error.to_string()),
        };
        let wait = response.retry_after.as_deref().and_then(|header| parse_retry_after(header, now_ms));
        let wait = wait.map(|wait| wait.max(MIN_RETRY_AFTER));
        match (response.status, wait) {
            (status, _) if status.is_success() => Self::Delivered,
            // A 503 without `retry-after` may be caused by a single record: proxies return it when their
            // backend crashes on a request.
            (StatusCode::TOO_MANY_REQUESTS, _) | (StatusCode::SERVICE_UNAVAILABLE, Some(_)) => {
                Self::RetryLater(wait)
            }
            (StatusCode::GONE, _) => Self::Gone,
            (status, _) if is_record_rejection(status) => Self::Rejected(format_response(response)),
            _ => Self::Failed(format_response(response)),
        }
    }

    /// Returns the error message, or an empty string on success.
    pub(crate) fn error_message(&self) -> String {
        match self {
            Self::Delivered => String::new(),
            Self::RetryLater(Some(wait)) => format!("the endpoint requested a delay of {} s", wait.as_secs()),
            Self::RetryLater(None) => {
                "the endpoint responded with 429 Too Many Requests; backing off".to_owned()
            }
            Self::Gone => "the endpoint responded with 410 Gone".to_owned(),
            Self::Rejected(error) | Self::Invalid(error) | Self::Failed(error) => error.clone(),
        }
    }

    /// Returns the value of the `result` metric label.
    pub(crate) fn metric_label(&self) -> &'static str {
        match self {
            Self::Delivered => "done",
            Self::RetryLater(_) => "later",
            Self::Gone => "gone",
            Self::Rejected(_) | Self::Invalid(_) => "refused",
            Self::Failed(_) => "down",
        }
    }
}

/// Returns `true` for statuses that reject the records themselves. Other statuses concern the URL, the
/// headers or the endpoint, which are the same for all records.
fn is_record_rejection(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BAD_REQUEST
            | StatusCode::CONFLICT
            | StatusCode::PAYLOAD_TOO_LARGE
            | StatusCode::UNSUPPORTED_MEDIA_TYPE
            | StatusCode::UNPROCESSABLE_ENTITY
            // The only headers whose size varies much between requests are those with the record's key and
            // headers.
            | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
    )
}

/// Formats the status and the start of the response body as a single line.
fn format_response(response: &EndpointResponse) -> String {
    let mut message = format!("the endpoint responded with {}", response.status);
    if response.status.is_redirection() {
        message.push_str(", and redirects are not followed");
    }
    let text =
        response.body_prefix.split(|character: char| character.is_whitespace() || character.is_control());
    let text = text.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    if !text.is_empty() {
        message.push_str(": ");
        message.extend(text.chars().take(MAX_QUOTED_CHARS));
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(status: u16, retry_after: Option<&str>, text: &str) -> DeliveryResult {
        let response = EndpointResponse {
            status: StatusCode::from_u16(status).unwrap(),
            retry_after: retry_after.map(str::to_owned),
            body_prefix: text.to_owned(),
            is_complete: true,
        };
        DeliveryResult::from_response(&Ok(response), 0)
    }

    #[test]
    fn responses_are_classified_by_status() {
        for status in [200, 201, 202, 204, 299] {
            assert_eq!(classify(status, Some("60"), "anything"), DeliveryResult::Delivered);
        }
        let seconds = |wait| DeliveryResult::RetryLater(Some(Duration::from_secs(wait)));
        assert_eq!(classify(429, Some("7"), ""), seconds(7));
        assert_eq!(classify(503, Some("Thu, 01 Jan 1970 00:00:30 GMT"), ""), seconds(30));
        assert_eq!(classify(503, Some("0"), ""), seconds(1), "the minimum delay applies");
        for no_delay in [None, Some("soon")] {
            assert_eq!(
                classify(429, no_delay, ""),
                DeliveryResult::RetryLater(None),
                "throttling does not count against the record"
            );
        }
        assert_eq!(classify(410, None, ""), DeliveryResult::Gone);
        for status in [100, 101, 301, 302, 307, 401, 403, 404, 408, 500, 502, 503, 504, 599, 999] {
            assert!(matches!(classify(status, None, ""), DeliveryResult::Failed(_)), "{status}");
        }
        assert!(matches!(classify(500, Some("60"), ""), DeliveryResult::Failed(_)));
        for status in [400, 409, 413, 415, 422, 431] {
            assert!(matches!(classify(status, None, ""), DeliveryResult::Rejected(_)), "{status}");
        }
    }

    #[test]
    fn error_message_has_status_and_body_prefix_on_one_line() {
        let error = classify(500, None, "no\r\n\u{1b}[31m  room \0").error_message();
        assert_eq!(error, "the endpoint responded with 500 Internal Server Error: no [31m room");
        assert!(classify(500, None, &"ü".repeat(1_000)).error_message().chars().count() < 300);
        let redirect = classify(302, None, "").error_message();
        assert_eq!(redirect, "the endpoint responded with 302 Found, and redirects are not followed");
    }
}
