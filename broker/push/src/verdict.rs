//! Classifies an endpoint's response as a delivery result.

use std::time::Duration;

use http::StatusCode;

use super::connections::{Answer, Fault};
use super::retry_after::retry_after;

/// Minimum delay for `retry-after`. Without it, a value of zero would cause a tight retry loop.
const WAIT_LEAST: Duration = Duration::from_secs(1);
/// Maximum number of characters of a response body that are quoted in an error message.
const WORDS_MAX: usize = 200;

/// The result of a delivery attempt. It determines how the records are settled and how the endpoint's health
/// is updated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The records were delivered.
    Done,
    /// The endpoint asked for a delay, of the given duration if it specified one.
    Later(Option<Duration>),
    /// The endpoint is permanently gone (410).
    Gone,
    /// The endpoint rejected these records, for the given reason.
    Refused(String),
    /// The target topic rejects these records as invalid. Unlike [`Verdict::Refused`], this says nothing about other records.
    Invalid(String),
    /// The endpoint is unreachable or failing, for the given reason.
    Down(String),
}

impl Verdict {
    /// Classifies a response, or the failure to get one. `now_ms` is in Unix milliseconds.
    pub(crate) fn of(answer: &Result<Answer, Fault>, now_ms: i64) -> Self {
        let answer = match answer {
            Ok(answer) => answer,
            Err(fault) => return Self::Down(fault.to_string()),
        };
        let wait = answer.retry_after.as_deref().and_then(|header| retry_after(header, now_ms));
        let wait = wait.map(|wait| wait.max(WAIT_LEAST));
        match (answer.status, wait) {
            (status, _) if status.is_success() => Self::Done,
            // A 503 without `retry-after` may be caused by a single record: proxies return it when their
            // backend crashes on a request.
            (StatusCode::TOO_MANY_REQUESTS, _) | (StatusCode::SERVICE_UNAVAILABLE, Some(_)) => {
                Self::Later(wait)
            }
            (StatusCode::GONE, _) => Self::Gone,
            (status, _) if is_about_the_records(status) => Self::Refused(in_words(answer)),
            _ => Self::Down(in_words(answer)),
        }
    }

    /// Returns the error message, or an empty string on success.
    pub(crate) fn error(&self) -> String {
        match self {
            Self::Done => String::new(),
            Self::Later(Some(wait)) => format!("the endpoint requested a delay of {} s", wait.as_secs()),
            Self::Later(None) => "the endpoint responded with 429 Too Many Requests; backing off".to_owned(),
            Self::Gone => "the endpoint responded with 410 Gone".to_owned(),
            Self::Refused(error) | Self::Invalid(error) | Self::Down(error) => error.clone(),
        }
    }

    /// Returns the value of the `result` metric label.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Later(_) => "later",
            Self::Gone => "gone",
            Self::Refused(_) | Self::Invalid(_) => "refused",
            Self::Down(_) => "down",
        }
    }
}

/// Returns `true` for statuses that reject the records themselves. Other statuses concern the URL, the
/// headers or the endpoint, which are the same for all records.
fn is_about_the_records(status: StatusCode) -> bool {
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
fn in_words(answer: &Answer) -> String {
    let mut words = format!("the endpoint responded with {}", answer.status);
    if answer.status.is_redirection() {
        words.push_str(", and redirects are not followed");
    }
    let text = answer.text.split(|letter: char| letter.is_whitespace() || letter.is_control());
    let text = text.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    if !text.is_empty() {
        words.push_str(": ");
        words.extend(text.chars().take(WORDS_MAX));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(status: u16, retry_after: Option<&str>, text: &str) -> Verdict {
        let answer = Answer {
            status: StatusCode::from_u16(status).unwrap(),
            retry_after: retry_after.map(str::to_owned),
            text: text.to_owned(),
            is_whole: true,
        };
        Verdict::of(&Ok(answer), 0)
    }

    #[test]
    fn each_answer_has_its_meaning() {
        for status in [200, 201, 202, 204, 299] {
            assert_eq!(verdict(status, Some("60"), "anything"), Verdict::Done);
        }
        let seconds = |wait| Verdict::Later(Some(Duration::from_secs(wait)));
        assert_eq!(verdict(429, Some("7"), ""), seconds(7));
        assert_eq!(verdict(503, Some("Thu, 01 Jan 1970 00:00:30 GMT"), ""), seconds(30));
        assert_eq!(verdict(503, Some("0"), ""), seconds(1), "the minimum delay applies");
        for nothing in [None, Some("soon")] {
            assert_eq!(
                verdict(429, nothing, ""),
                Verdict::Later(None),
                "throttling does not count against the record"
            );
        }
        assert_eq!(verdict(410, None, ""), Verdict::Gone);
        for status in [100, 101, 301, 302, 307, 401, 403, 404, 408, 500, 502, 503, 504, 599, 999] {
            assert!(matches!(verdict(status, None, ""), Verdict::Down(_)), "{status}");
        }
        assert!(matches!(verdict(500, Some("60"), ""), Verdict::Down(_)));
        for status in [400, 409, 413, 415, 422, 431] {
            assert!(matches!(verdict(status, None, ""), Verdict::Refused(_)), "{status}");
        }
    }

    #[test]
    fn an_error_has_the_status_and_the_first_words_on_one_line() {
        let error = verdict(500, None, "no\r\n\u{1b}[31m  room \0").error();
        assert_eq!(error, "the endpoint responded with 500 Internal Server Error: no [31m room");
        assert!(verdict(500, None, &"ü".repeat(1_000)).error().chars().count() < 300);
        let moved = verdict(302, None, "").error();
        assert_eq!(moved, "the endpoint responded with 302 Found, and redirects are not followed");
    }
}
