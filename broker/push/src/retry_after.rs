//! Parses the `retry-after` header (RFC 9110, 10.2.3), which says how long to wait before the next request.

use std::time::{Duration, UNIX_EPOCH};

/// Maximum delay that is honored, so that a wrong date cannot stall a subscription indefinitely.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

/// Parses a `retry-after` value, either seconds or an HTTP date, into a delay. Returns `None` if it is
/// neither. `now_ms` is in Unix milliseconds.
pub fn parse_retry_after(header: &str, now_ms: i64) -> Option<Duration> {
    let header = header.trim();
    let wait = if !header.is_empty() && header.bytes().all(|byte| byte.is_ascii_digit()) {
        // A number that overflows is treated as a very long delay.
        Duration::from_secs(header.parse().unwrap_or(u64::MAX))
    } else {
        let until = httpdate::parse_http_date(header).ok()?.duration_since(UNIX_EPOCH).ok()?;
        until.saturating_sub(Duration::from_millis(u64::try_from(now_ms).unwrap_or_default()))
    };
    Some(wait.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn seconds_and_http_dates_are_parsed() {
        let now_ms = 1_445_412_480_000; // Wed, 21 Oct 2015 07:28:00 GMT
        let wait = |header| parse_retry_after(header, now_ms).map(|wait| wait.as_secs());
        assert_eq!(wait("120"), Some(120));
        assert_eq!(wait(" 0 "), Some(0));
        assert_eq!(wait("Wed, 21 Oct 2015 07:28:30 GMT"), Some(30));
        assert_eq!(wait("Wednesday, 21-Oct-15 07:28:30 GMT"), Some(30));
        assert_eq!(wait("Wed, 21 Oct 2015 07:00:00 GMT"), Some(0), "in the past");
        assert_eq!(wait("Fri, 31 Dec 9999 23:59:59 GMT"), Some(3_600));
        assert_eq!(wait("99999999999999999999999999"), Some(3_600));
        for invalid in ["", " ", "-1", "1.5", "+5", "soon", "2015-10-21T07:28:00Z"] {
            assert_eq!(wait(invalid), None, "{invalid:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_header_never_exceeds_max_delay(header in ".{0,40}|[A-Z][a-z]{2}, [0-9]{2} [A-Z][a-z]{2} [0-9]{4} [0-9:]{8} GMT", now_ms: i64) {
            let wait = parse_retry_after(&header, now_ms);
            prop_assert!(wait.is_none_or(|wait| wait <= MAX_RETRY_AFTER));
        }

        #[test]
        fn seconds_up_to_limit_are_parsed_exactly(seconds in 0_u64..=3_600) {
            prop_assert_eq!(parse_retry_after(&seconds.to_string(), 0), Some(Duration::from_secs(seconds)));
        }
    }
}
