//! What an answer means.

use std::time::Duration;

use http::StatusCode;

use super::connections::{Answer, Fault};
use super::retry_after::retry_after;

/// The shortest pause that an endpoint can ask for: without one, a request would follow the other.
const WAIT_LEAST: Duration = Duration::from_secs(1);
/// Letters of an answer that an error repeats.
const WORDS_MAX: usize = 200;

/// What becomes of a request's records, and what is thought of the endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The records are done.
    Done,
    /// The endpoint wants nothing for this long, or does not say for how long.
    Later(Option<Duration>),
    /// The endpoint wants nothing ever again.
    Gone,
    /// The endpoint does not want these records, for this reason.
    Refused(String),
    /// The target topic rejects these records as invalid. Unlike [`Verdict::Refused`], this says nothing about other records.
    Invalid(String),
    /// The endpoint is not well, for this reason.
    Down(String),
}

impl Verdict {
    /// Judges an answer, or its absence. Unit of `now_ms`: ms since 1970.
    pub(crate) fn of(answer: &Result<Answer, Fault>, now_ms: i64) -> Self {
        let answer = match answer {
            Ok(answer) => answer,
            Err(fault) => return Self::Down(fault.to_string()),
        };
        let wait = answer.retry_after.as_deref().and_then(|header| retry_after(header, now_ms));
        let wait = wait.map(|wait| wait.max(WAIT_LEAST));
        match (answer.status, wait) {
            (status, _) if status.is_success() => Self::Done,
            // Without a time 503 may be about one record: a proxy says so if its server breaks down over it.
            (StatusCode::TOO_MANY_REQUESTS, _) | (StatusCode::SERVICE_UNAVAILABLE, Some(_)) => {
                Self::Later(wait)
            }
            (StatusCode::GONE, _) => Self::Gone,
            (status, _) if is_about_the_records(status) => Self::Refused(in_words(answer)),
            _ => Self::Down(in_words(answer)),
        }
    }

    /// What went wrong; empty = nothing.
    pub(crate) fn error(&self) -> String {
        match self {
            Self::Done => String::new(),
            Self::Later(Some(wait)) => format!("the endpoint requested a delay of {} s", wait.as_secs()),
            Self::Later(None) => "the endpoint responded with 429 Too Many Requests; backing off".to_owned(),
            Self::Gone => "the endpoint responded with 410 Gone".to_owned(),
            Self::Refused(error) | Self::Invalid(error) | Self::Down(error) => error.clone(),
        }
    }

    /// Its label in the metrics.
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

/// True where the endpoint looked at the records. Other statuses speak of the URL, the headers or the endpoint, which are the same for
/// all records.
fn is_about_the_records(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BAD_REQUEST
            | StatusCode::CONFLICT
            | StatusCode::PAYLOAD_TOO_LARGE
            | StatusCode::UNSUPPORTED_MEDIA_TYPE
            | StatusCode::UNPROCESSABLE_ENTITY
            // Only the record's key and headers differ from one request to the next.
            | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
    )
}

/// The status and the first words of an answer, on one line.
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
