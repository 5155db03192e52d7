//! Human-readable durations and timestamps in request bodies and headers.

use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use wire::place::Place;

use super::query::shown;

/// 100 years. A longer duration is a mistake, and sums of such durations could overflow.
const SPAN_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A duration, such as `30s` or `1h30m`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(super) struct Span(pub(super) Duration);

/// An exponential backoff range, such as `1s..10m`: the delay doubles from the initial value to the maximum.
/// `5s` sets both, and `5s..` leaves the maximum unspecified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(super) struct Pauses {
    pub(super) first: Option<Duration>,
    pub(super) most: Option<Duration>,
}

/// The interval of a periodic action, or `none` to disable it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(super) struct Every(pub(super) Duration);

/// A UTC time, such as `2026-12-24T18:00Z`. Stored as Unix time in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(super) struct Moment(pub(super) i64);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match humantime::parse_duration(text) {
            Ok(span) if span <= SPAN_MAX => Ok(Self(span)),
            Ok(_) => Err(format!("invalid duration {}: must not exceed 100 years", shown(text))),
            Err(_) => {
                Err(format!("invalid duration {}: expected a value such as 30s, 10m or 1h30m", shown(text)))
            }
        }
    }
}

impl FromStr for Every {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" { Ok(Self(Duration::ZERO)) } else { text.parse().map(|Span(pause)| Self(pause)) }
    }
}

impl FromStr for Pauses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, most) = text.split_once("..").unwrap_or((text, text));
        let side = |text: &str| match text {
            "" => Ok(None),
            text => text.parse().map(|Span(pause)| Some(pause)),
        };
        match (side(first)?, side(most)?) {
            (None, None) => Err("empty backoff range: expected a value such as 1s..10m".to_owned()),
            (first, most) => Ok(Self { first, most }),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match format!("@{text}").parse() {
            Ok(Place::Time(ms)) => Ok(Self(ms)),
            _ => Err(format!("invalid time {}: expected a UTC time such as 2026-12-24T18:00Z", shown(text))),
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

read_from_text!(Span, Every, Pauses, Moment);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_times_are_read_as_people_write_them() {
        let seconds = Duration::from_secs;
        assert_eq!("1h30m".parse(), Ok(Span(seconds(5_400))));
        for (text, first, most) in [
            ("1s..10m", Some(1), Some(600)),
            ("5s", Some(5), Some(5)),
            ("5s..", Some(5), None),
            ("..1m", None, Some(60)),
        ] {
            assert_eq!(
                text.parse(),
                Ok(Pauses { first: first.map(seconds), most: most.map(seconds) }),
                "{text}"
            );
        }
        assert_eq!("2026-11-20T10:00Z".parse(), Ok(Moment(1_795_168_800_000)));
        assert_eq!(("none".parse(), "15s".parse()), (Ok(Every(Duration::ZERO)), Ok(Every(seconds(15)))));
        for wrong in ["", "5", "-5s", "soon", "200years"] {
            assert!(wrong.parse::<Span>().is_err() && wrong.parse::<Pauses>().is_err(), "{wrong}");
        }
        for wrong in ["", "-15m", "tomorrow", "1795168800000"] {
            assert!(wrong.parse::<Moment>().is_err(), "{wrong}");
        }
    }
}
