//! Human-readable durations and timestamps in request bodies and headers.

use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use wire::place::LogPosition;
use wire::units;

use super::query_params::quote_input;
use super::warning_header::warn;

/// 100 years. A longer duration is a mistake, and sums of such durations could overflow.
const MAX_DURATION: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A duration, such as `30s` or `1h30m`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(crate) struct HumanDuration(pub(crate) Duration);

/// An exponential backoff range, such as `1s..10m`: the delay doubles from the initial value to the maximum.
/// `5s` sets both, and `5s..` leaves the maximum unspecified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(crate) struct BackoffRange {
    pub(crate) first: Option<Duration>,
    #[serde(rename = "most")]
    pub(crate) max: Option<Duration>,
}

/// A duration, or `none` to disable the setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(crate) struct DurationOrNone(pub(crate) Duration);

/// A UTC time, such as `2026-12-24T18:00Z`. Stored as Unix time in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(crate) struct UtcTimestamp(pub(crate) i64);

impl FromStr for HumanDuration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // An implausible number is accepted only if the client can be warned.
        let is_allowed = warn(units::duration_warning(text)) || units::missing_unit_warning(text).is_none();
        match units::parse_duration(text).filter(|_| is_allowed) {
            Some(duration) if duration <= MAX_DURATION => Ok(Self(duration)),
            Some(_) => Err(format!("invalid duration {}: must not exceed 100 years", quote_input(text))),
            None => Err(format!(
                "invalid duration {}: expected a value such as 30s, 10m or 1h30m",
                quote_input(text)
            )),
        }
    }
}

impl FromStr for DurationOrNone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        units::none_as_zero(text).parse().map(|HumanDuration(duration)| Self(duration))
    }
}

impl FromStr for BackoffRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, max) = text.split_once("..").unwrap_or((text, text));
        let parse_bound = |text: &str| match text {
            "" => Ok(None),
            text => text.parse().map(|HumanDuration(duration)| Some(duration)),
        };
        match (parse_bound(first)?, parse_bound(max)?) {
            (None, None) => Err("empty backoff range: expected a value such as 1s..10m".to_owned()),
            (first, max) => Ok(Self { first, max }),
        }
    }
}

impl FromStr for UtcTimestamp {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match format!("@{text}").parse() {
            Ok(LogPosition::Time(ms)) => Ok(Self(ms)),
            _ => Err(format!(
                "invalid time {}: expected a UTC time such as 2026-12-24T18:00Z",
                quote_input(text)
            )),
        }
    }
}

/// Implements `TryFrom<String>` through `FromStr`, which serde uses to deserialize these types.
macro_rules! read_from_text {
    ($($kind:ty),*) => {$(
        impl TryFrom<String> for $kind {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    )*};
}

read_from_text!(HumanDuration, DurationOrNone, BackoffRange, UtcTimestamp);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_readable_durations_and_times_are_parsed() {
        let seconds = Duration::from_secs;
        assert_eq!("1h30m".parse(), Ok(HumanDuration(seconds(5_400))));
        for (text, first, max) in [
            ("1s..10m", Some(1), Some(600)),
            ("5s", Some(5), Some(5)),
            ("5s..", Some(5), None),
            ("..1m", None, Some(60)),
        ] {
            assert_eq!(
                text.parse(),
                Ok(BackoffRange { first: first.map(seconds), max: max.map(seconds) }),
                "{text}"
            );
        }
        assert_eq!("2026-11-20T10:00Z".parse(), Ok(UtcTimestamp(1_795_168_800_000)));
        assert_eq!(
            ("none".parse(), "15s".parse()),
            (Ok(DurationOrNone(Duration::ZERO)), Ok(DurationOrNone(seconds(15))))
        );
        for invalid in ["", "5", "-5s", "soon", "200years"] {
            assert!(
                invalid.parse::<HumanDuration>().is_err() && invalid.parse::<BackoffRange>().is_err(),
                "{invalid}"
            );
        }
        for invalid in ["", "-15m", "tomorrow", "1795168800000"] {
            assert!(invalid.parse::<UtcTimestamp>().is_err(), "{invalid}");
        }
    }
}
