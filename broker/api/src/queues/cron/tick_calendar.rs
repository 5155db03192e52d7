//! Parses a cron expression with its time zone, and computes its ticks as Unix time in milliseconds.

use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// The name, the valid values and the largest step of each field.
const FIELDS: [(&str, &str, u64); 5] = [
    ("minute", "0-59", 60),
    ("hour", "0-23", 24),
    ("day of month", "1-31", 31),
    ("month", "1-12 or JAN-DEC", 12),
    ("day of week", "0-7 or SUN-SAT", 7),
];
const ALIASES: [&str; 7] = ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];
const TEXT_BYTES_MAX: usize = 512;
const INTERVAL_MAX_MS: i64 = 366 * 24 * 3_600_000;
/// The ticks of an expression can only be counted one by one, so the count stops here.
const COUNTED_TICKS_MAX: usize = 1_000;

/// The times at which a schedule ticks.
#[derive(Debug)]
pub(super) enum TickCalendar {
    /// Every multiple of this many milliseconds.
    Interval(i64),
    Expression(Box<croner::Cron>, TimeZone),
}

impl TickCalendar {
    pub(super) fn parse(schedule: &str, time_zone: &str) -> Result<Self, ApiError> {
        if schedule.len().max(time_zone.len()) > TEXT_BYTES_MAX {
            return Err(invalid_cron(format!(
                "a schedule or time zone can have at most {TEXT_BYTES_MAX} bytes"
            )));
        }
        let zone = TimeZone::get(time_zone).map_err(|_| unknown_zone(time_zone))?;
        let invalid = |problem: &str| invalid_cron(format!("invalid schedule {schedule:?}: {problem}"));
        if schedule.contains(char::is_control) {
            return Err(invalid("it contains a control character").hint("separate the fields with spaces"));
        }
        let words: Vec<&str> = schedule.split_whitespace().collect();
        match words[..] {
            ["@every", ref interval @ ..] => {
                return parse_interval(&interval.join(" ")).map(Self::Interval).ok_or_else(|| {
                    invalid("the interval must be whole seconds, from 1s to 366d")
                        .hint("write it with a unit, as in \"@every 10s\" or \"@every 1h30m\"")
                });
            }
            [alias] if ALIASES.contains(&alias) => {}
            [alias, ..] if alias.starts_with('@') => {
                let hint = format!("use \"@every 10s\", or only one of {}", ALIASES.join(", "));
                return Err(invalid("unknown alias").hint(hint));
            }
            [_, _, _, _, _] => {}
            _ => {
                return Err(invalid(&format!("expected 5 fields, but found {}", words.len())).hint(
                    "give the minute, hour, day of month, month and day of week, as in \"30 2 * * *\"; for \
                     seconds, use \"@every 10s\"",
                ));
            }
        }
        // A step starts again in every hour, day or month, so `*/90` would tick every 60 minutes.
        for (word, (name, _, max_step)) in words.iter().zip(FIELDS) {
            let mut steps = word.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u64>().ok());
            if steps.any(|step| step > max_step) {
                return Err(invalid(&format!("the {name} field {word:?} has a step above {max_step}"))
                    .hint("for a longer interval, use a schedule such as \"@every 90m\""));
            }
        }
        // By default, `30 2,14 * * *` would be skipped when daylight saving time begins, and repeated when it ends.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(&words.join(" ")).map_err(|error| {
            // The library does not name the field, so each one is parsed by itself.
            let culprit =
                words.iter().zip(FIELDS).enumerate().find_map(|(index, (word, (name, values, _)))| {
                    let mut alone = ["*"; 5];
                    alone[index] = word;
                    let error = parser.parse(&alone.join(" ")).err()?;
                    let hint = format!("use {values}, *, a list (1,3), a rising range (1-5) or a step (*/2)");
                    Some(
                        invalid(&format!("the {name} field {word:?} is invalid"))
                            .reason(error.to_string())
                            .hint(hint),
                    )
                });
            culprit.unwrap_or_else(|| invalid(&error.to_string()))
        })?;
        Ok(Self::Expression(Box::new(cron), zone))
    }

    /// The first tick that is later than `time_ms`.
    pub(super) fn next_after(&self, time_ms: i64) -> Option<i64> {
        match self {
            Self::Interval(ms) => (time_ms.div_euclid(*ms) + 1).checked_mul(*ms),
            Self::Expression(cron, zone) => {
                let start =
                    Timestamp::from_second(time_ms.div_euclid(1000)).ok()?.to_zoned_datetime(zone.clone());
                let tick = cron.find_next_occurrence(&start, false).ok()?;
                Some(tick.timestamp().as_millisecond()).filter(|tick_ms| *tick_ms > time_ms)
            }
        }
    }

    /// `first_ms`, and the ticks after it.
    pub(super) fn ticks_from(&self, first_ms: i64) -> impl Iterator<Item = i64> {
        std::iter::successors(Some(first_ms), |tick_ms| self.next_after(*tick_ms))
    }

    /// The first tick from `first_ms` on that gets a record, and the number of ticks that this skips. A due tick gets
    /// a record if it is within the catch-up time, or is the newest one.
    pub(super) fn skip_missed(&self, first_ms: i64, now_ms: i64, catch_up_ms: u64) -> (i64, u64) {
        let oldest_ms = now_ms.saturating_sub_unsigned(catch_up_ms);
        let due_after = |time_ms: i64| self.next_after(time_ms).filter(|tick_ms| *tick_ms <= now_ms);
        if first_ms > oldest_ms || due_after(first_ms).is_none() {
            return (first_ms, 0);
        }
        let kept_ms = due_after(oldest_ms).unwrap_or_else(|| {
            // A binary search, in which no tick after `end_ms` is due.
            let (mut newest_ms, mut end_ms) = (first_ms, oldest_ms);
            while newest_ms < end_ms {
                let middle_ms = newest_ms + (end_ms - newest_ms) / 2;
                match due_after(middle_ms) {
                    Some(tick_ms) => newest_ms = tick_ms,
                    None => end_ms = middle_ms,
                }
            }
            newest_ms
        });
        let skipped = match self {
            Self::Interval(ms) => kept_ms.div_euclid(*ms).abs_diff(first_ms.div_euclid(*ms)),
            Self::Expression(..) => {
                let missed = self.ticks_from(first_ms).take_while(|tick_ms| *tick_ms < kept_ms);
                missed.take(COUNTED_TICKS_MAX).count() as u64
            }
        };
        (kept_ms, skipped)
    }
}

pub(super) fn invalid_cron(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidCron, message.into())
}

fn parse_interval(text: &str) -> Option<i64> {
    // The text is replicated, and released brokers require a unit.
    let interval =
        wire::units::parse_duration_with_unit(text).filter(|interval| interval.subsec_nanos() == 0)?;
    i64::try_from(interval.as_millis()).ok().filter(|ms| (1..=INTERVAL_MAX_MS).contains(ms))
}

/// Suggests the zone whose name or city is most similar.
fn unknown_zone(name: &str) -> ApiError {
    let wanted = name.to_lowercase().replace(' ', "_");
    let candidates = jiff::tz::db().available().map(|zone| {
        let known = zone.to_string().to_lowercase();
        let forms = [known.as_str(), known.rsplit('/').next().unwrap_or_default()];
        let similarity = forms.map(|form| strsim::normalized_damerau_levenshtein(&wanted, form));
        (similarity[0].max(similarity[1]), zone.to_string())
    });
    // The offsets in names such as `Etc/GMT+2` have the opposite sign, so suggesting one would mislead.
    let nearest = candidates.filter(|(_, zone)| !zone.contains(['+', '-']) || !zone.contains("GMT"));
    let hint = match nearest.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((similarity, zone)) if similarity > 0.7 => format!("did you mean {zone:?}?"),
        _ => "use an IANA name, such as \"Europe/Berlin\" or \"UTC\"".to_owned(),
    };
    invalid_cron(format!("unknown time zone {name:?}")).hint(hint)
}

#[cfg(test)]
mod tests;
