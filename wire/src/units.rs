//! Parses the durations and sizes that users write, and warns about those that are easily misread.
//!
//! Brokers also parse replicated settings with these functions, so a new form needs a feature level.

use std::time::Duration;

/// Parses a duration such as `1h30m`, or a number of milliseconds.
pub fn parse_duration(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_millis).or_else(|| parse_duration_with_unit(text))
}

/// Parses a duration such as `1h30m`, but not a number without a unit.
pub fn parse_duration_with_unit(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok()
}

/// Like [`parse_duration`], rounded down to milliseconds.
pub fn parse_millis(text: &str) -> Option<u64> {
    parse_duration(text)?.as_millis().try_into().ok()
}

/// Replaces `none` with `0`, for a duration that zero disables.
pub fn none_as_zero(text: &str) -> &str {
    if text == "none" { "0" } else { text }
}

/// Parses a size such as `64MiB`, or a number of bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    text.parse::<bytesize::ByteSize>().ok().map(|size| size.as_u64())
}

fn units(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic())
}

/// Replaces the unit `M` with `month`, which means the same in every setting.
pub fn spell_out_months(text: &str) -> String {
    let parts = text.split_inclusive(|c: char| !c.is_alphabetic());
    parts.map(|part| if has_unit_m(part) { part.replace('M', "month") } else { part.to_owned() }).collect()
}

/// Returns true if a duration has the unit `M`.
pub fn has_unit_m(text: &str) -> bool {
    units(text).any(|unit| unit == "M")
}

/// Warns about the unit `M` in a duration or a relative time.
pub fn month_warning(text: &str) -> Option<String> {
    has_unit_m(text).then(|| "the unit M means months; write m for minutes, or month for months".to_owned())
}

/// Warns about a number that is unlikely to mean milliseconds, because it is small, not whole seconds, or like
/// 2592000 a number of days in seconds.
pub fn missing_unit_warning(text: &str) -> Option<String> {
    let ms: u64 = text.trim().parse().ok()?;
    ((1..10_000).contains(&ms)
        || !ms.is_multiple_of(1_000)
        || ms.is_multiple_of(86_400) && !ms.is_multiple_of(60_000))
    .then(|| format!("{ms} means {ms} milliseconds; add a unit, as in {ms}ms, {ms}s or {ms}d"))
}

/// Warns about a duration whose flag or field does not name a unit.
pub fn duration_warning(text: &str) -> Option<String> {
    month_warning(text).or_else(|| missing_unit_warning(text))
}

/// Warns about a cron schedule whose ticks are easy to misread.
pub fn schedule_warning(schedule: &str) -> Option<String> {
    interval_warning(schedule).or_else(|| day_fields_warning(schedule))
}

/// Warns about day fields that Vixie cron combines differently: it requires both if one starts with `*`.
fn day_fields_warning(schedule: &str) -> Option<String> {
    let fields: Vec<&str> = schedule.split_whitespace().collect();
    let [_, _, day, _, weekday] = fields[..] else { return None };
    let is_restricted = |field: &str| !matches!(field.split(',').next(), Some("*" | "?"));
    let matches_either = is_restricted(day) && is_restricted(weekday) && !weekday.starts_with('+');
    (matches_either && (day.starts_with('*') || weekday.starts_with('*'))).then(|| {
        "the schedule ticks when either day field matches, but Vixie cron would require both; to require both, put + \
         before the day of week"
            .to_owned()
    })
}

/// Warns about an interval in months or years.
fn interval_warning(schedule: &str) -> Option<String> {
    const ADVICE: &str = "@every counts months and years of average length from 1970, so its ticks do not follow \
        the calendar; use @monthly or @yearly";
    let interval = schedule.trim_start().strip_prefix("@every")?;
    match month_warning(interval) {
        Some(warning) => Some(format!("{warning}; {ADVICE}")),
        None => units(interval)
            .any(|unit| unit.starts_with("month") || unit.starts_with('y'))
            .then(|| ADVICE.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_easily_misread_durations_cause_warnings() {
        for text in ["1M", "1h 5 M", "1M2d", "30", "3600", "86400"] {
            assert!(parse_duration(text).is_some() && duration_warning(text).is_some(), "{text}");
        }
        for text in ["1m", "1month", "500MS", "0", "30000", "none"] {
            assert_eq!(duration_warning(text), None, "{text}");
        }
        assert_eq!(spell_out_months("1M5MS 2 M"), "1month5MS 2 month");
        for schedule in ["@every 5M", " @every 2 months", "@every 1y"] {
            assert!(schedule_warning(schedule).unwrap().contains("@monthly"), "{schedule}");
        }
        for schedule in ["@every 5m", "@every 1day", "@monthly", "@yearly"] {
            assert_eq!(schedule_warning(schedule), None, "{schedule}");
        }
    }
}
