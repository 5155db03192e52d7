//! The text syntax for log positions, shared by all interfaces: `earliest | latest | 4711 | -100 |
//! @2026-11-20T10:00Z | @-15m`, and ranges `a..b`.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

/// A position in a log, resolved separately for each partition that is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogPosition {
    /// The oldest retained record.
    Earliest,
    /// The end of the log, after the last record.
    Latest,
    /// An explicit offset.
    Offset(u64),
    /// This many records before the end.
    Before(u64),
    /// The first record at or after this timestamp (Unix time in milliseconds).
    Time(i64),
    /// The first record at or after the time this many milliseconds ago.
    Ago(u64),
}

// A re-export instead of a deprecated type alias, because `use Place::*` does not work through an alias.
/// Deprecated name of [`LogPosition`].
pub use LogPosition as Place;

/// A half-open range of log positions: `from` is inclusive and `to` is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    /// The start of the range; `None` if unspecified.
    pub from: Option<LogPosition>,
    /// The end of the range; `None` if unspecified.
    pub to: Option<LogPosition>,
}

/// A description of the accepted syntax, included in every parse error.
pub const GRAMMAR: &str = "earliest, latest, an offset (4711), -100 (the last 100 records), a time in UTC (@2026-11-20T10:00Z), \
     a relative time (@-15m), or a range (100..200)";

/// The error returned when a string is not a valid log position or range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid log position {word:?}: {reason}; expected {GRAMMAR}")]
pub struct PlaceError {
    word: String,
    reason: &'static str,
}

impl LogPosition {
    /// Returns true if this position is after `end` regardless of a partition's contents, so that the range
    /// between them is always empty.
    #[must_use]
    pub fn is_behind(self, end: Self) -> bool {
        match (self, end) {
            (Self::Offset(from), Self::Offset(to)) => from > to,
            (Self::Time(from), Self::Time(to)) => from > to,
            (Self::Before(from), Self::Before(to)) | (Self::Ago(from), Self::Ago(to)) => from < to,
            (Self::Latest, Self::Earliest) => true,
            _ => false,
        }
    }
}

impl FromStr for LogPosition {
    type Err = PlaceError;

    fn from_str(input: &str) -> Result<Self, Self::Err> {
        let parse_error = |reason| PlaceError { word: input.chars().take(80).collect(), reason };
        match input {
            "earliest" => return Ok(Self::Earliest),
            "latest" => return Ok(Self::Latest),
            "" => return Err(parse_error("the value is empty")),
            _ => {}
        }
        if let Some(time) = input.strip_prefix('@') {
            return parse_time(time).map_err(parse_error);
        }
        if let Some(count) = input.strip_prefix('-') {
            return parse_offset(count)
                .map(Self::Before)
                .ok_or_else(|| parse_error("\"-\" must be followed by a number"));
        }
        parse_offset(input).map(Self::Offset).ok_or_else(|| parse_error("not a keyword, an offset or a time"))
    }
}

/// Parses an offset of at most `i64::MAX`. Only digits are accepted, because a sign or a space is probably a
/// typo.
fn parse_offset(text: &str) -> Option<u64> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok().filter(|n| *n <= i64::MAX.cast_unsigned())
}

fn parse_time(text: &str) -> Result<LogPosition, &'static str> {
    if let Some(ago) = text.strip_prefix('-') {
        let ago = crate::units::parse_duration_with_unit(ago)
            .ok_or("\"@-\" must be followed by a duration such as 15m or 1h30m")?;
        return u64::try_from(ago.as_millis()).map(LogPosition::Ago).map_err(|_| "the duration is too long");
    }
    let time = humantime::parse_rfc3339_weak(&to_rfc3339(text))
        .map_err(|_| "\"@\" must be followed by a UTC time such as 2026-11-20T10:00Z")?;
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since_epoch.as_millis()).map(LogPosition::Time).map_err(|_| "the time is out of range")
}

/// Expands a date, or a time without seconds, to a full RFC 3339 timestamp in UTC.
fn to_rfc3339(text: &str) -> String {
    let without_zone = text.strip_suffix(['Z', 'z']).unwrap_or(text);
    match without_zone.len() {
        10 => format!("{without_zone}T00:00:00Z"),
        16 => format!("{without_zone}:00Z"),
        _ => format!("{without_zone}Z"),
    }
}

impl FromStr for Range {
    type Err = PlaceError;

    fn from_str(input: &str) -> Result<Self, Self::Err> {
        let Some((from, to)) = input.split_once("..") else {
            return Ok(Self { from: Some(input.parse()?), to: None });
        };
        let parse_bound = |text: &str| if text.is_empty() { Ok(None) } else { text.parse().map(Some) };
        let range = Self { from: parse_bound(from)?, to: parse_bound(to)? };
        if let (Some(from), Some(to)) = (range.from, range.to)
            && from.is_behind(to)
        {
            return Err(PlaceError {
                word: input.chars().take(80).collect(),
                reason: "the end of the range is before its start",
            });
        }
        Ok(range)
    }
}

/// Formats a Unix time in milliseconds as RFC 3339. Times before 1970 or after the year 9999 are printed as
/// plain numbers.
#[must_use]
pub fn time_text(ms: i64) -> String {
    const YEAR_10000: u64 = 253_402_300_800_000;
    match u64::try_from(ms) {
        Ok(ms) if ms < YEAR_10000 => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        _ => ms.to_string(),
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Offset(n) => write!(f, "{n}"),
            Self::Before(n) => write!(f, "-{n}"),
            Self::Time(ms) => write!(f, "@{}", time_text(*ms)),
            Self::Ago(ms) => write!(f, "@-{}", humantime::format_duration(Duration::from_millis(*ms))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_position_forms_are_parsed() {
        for (input, position) in [
            ("earliest", LogPosition::Earliest),
            ("latest", LogPosition::Latest),
            ("4711", LogPosition::Offset(4_711)),
            ("0", LogPosition::Offset(0)),
            ("-100", LogPosition::Before(100)),
            ("@2026-11-20T10:00Z", LogPosition::Time(1_795_168_800_000)),
            ("@2026-11-20T10:00:00Z", LogPosition::Time(1_795_168_800_000)),
            ("@2026-11-20T10:00:00.250Z", LogPosition::Time(1_795_168_800_250)),
            ("@2026-11-20T10:00", LogPosition::Time(1_795_168_800_000)),
            ("@2026-11-20", LogPosition::Time(1_795_132_800_000)),
            ("@-15m", LogPosition::Ago(900_000)),
            ("@-1h30m", LogPosition::Ago(5_400_000)),
        ] {
            assert_eq!(input.parse(), Ok(position), "{input}");
        }
    }

    #[test]
    fn range_bounds_are_optional() {
        let range = |text: &str| text.parse::<Range>().unwrap();
        assert_eq!(
            range("10..20"),
            Range { from: Some(LogPosition::Offset(10)), to: Some(LogPosition::Offset(20)) }
        );
        assert_eq!(range("..-5"), Range { from: None, to: Some(LogPosition::Before(5)) });
        assert_eq!(
            range("@-1h..latest"),
            Range { from: Some(LogPosition::Ago(3_600_000)), to: Some(LogPosition::Latest) }
        );
        assert_eq!(range("latest"), Range { from: Some(LogPosition::Latest), to: None });
        assert_eq!(range(".."), Range { from: None, to: None });
    }

    #[test]
    fn invalid_input_is_rejected_with_syntax_help() {
        for input in [
            "",
            "last",
            "--5",
            "-",
            "+5",
            "5 ",
            "1e3",
            "@",
            "@yesterday",
            "@-",
            "@-x",
            "@2026-13-01",
            "9223372036854775808",
            "18446744073709551616",
            "0x10",
            "Earliest",
        ] {
            let error = input.parse::<LogPosition>().unwrap_err().to_string();
            assert!(error.contains("earliest"), "{input}: {error}");
        }
        for range in
            ["1..2..3", "5..2", "-2..-5", "@-1m..@-2m", "latest..earliest", "@2026-11-20..@2026-11-19"]
        {
            assert!(range.parse::<Range>().is_err(), "{range}");
        }
        // These ranges are valid because they are either in order or their order depends on the partition's
        // contents.
        for range in ["5..5", "5..-2", "-5..-2", "@-2m..@-1m", "latest..5"] {
            assert!(range.parse::<Range>().is_ok(), "{range}");
        }
    }

    #[test]
    fn position_display_round_trips() {
        for input in ["earliest", "latest", "4711", "-100", "@2026-11-20T10:00:00.000Z", "@-15m"] {
            assert_eq!(input.parse::<LogPosition>().unwrap().to_string(), input);
        }
    }
}
