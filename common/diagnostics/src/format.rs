//! Human-readable formatting of sizes, durations, counts, rates and lists.

use std::time::Duration;

/// Formats a size in bytes with binary units, such as `1.5 KiB`.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    if bytes < 1 << 10 { format!("{bytes} B") } else { bytesize::ByteSize(bytes).display().iec().to_string() }
}

/// Formats a duration in milliseconds with at most two units, such as `1m 30s`.
#[must_use]
pub fn format_duration_ms(ms: u64) -> String {
    const DAY: u64 = 86_400_000;
    if ms >= DAY && ms.is_multiple_of(DAY) {
        return format!("{}d", ms / DAY);
    }
    let text = humantime::format_duration(Duration::from_millis(ms)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// Formats a count with thousands separators.
#[must_use]
pub fn format_count(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a count with a singular or plural noun: `1 record`, `1,204 records`.
#[must_use]
pub fn pluralize(n: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_count(n), if n == 1 { "" } else { "s" })
}

/// Formats a per-minute count as a rate: `450/s`, or `12/min` if it is below two per second.
#[must_use]
pub fn format_rate(per_minute: u64) -> String {
    match per_minute {
        0..120 => format!("{per_minute}/min"),
        _ => format!("{}/s", format_count(per_minute / 60)),
    }
}

/// Formats a Unix time in milliseconds as a time of day, such as `01:52 UTC`.
pub(crate) fn format_time_of_day(ms: i64) -> String {
    const DAY: i64 = 86_400_000;
    let minutes = ms.rem_euclid(DAY) / 60_000;
    format!("{:02}:{:02} UTC", minutes / 60, minutes % 60)
}

/// Formats a latency given in microseconds.
pub(crate) fn time_text(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..10_000 => format!("{}.{} ms", us / 1_000, us % 1_000 / 100),
        _ => format!("{} ms", us / 1_000),
    }
}

/// Quotes a name so that a shell treats it as a single argument.
pub(crate) fn shell_quote(name: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "-_./@:".contains(character);
    if !name.is_empty() && !name.starts_with('-') && name.chars().all(is_plain) {
        return name.to_owned();
    }
    // A leading dash would be parsed as a flag even when quoted, so insert `--` before it.
    let prefix = if name.starts_with('-') { "-- " } else { "" };
    format!("{prefix}'{}'", name.replace('\'', "'\\''"))
}

/// Formats a list for use in a sentence: `2`, `2 and 3`, `2, 3 and 5`, `2, 3, 5 and 14 more`.
pub fn format_list<T: ToString>(items: &[T]) -> String {
    const MAX_LISTED: usize = 3;
    let names: Vec<String> = items.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    match (names.as_slice(), items.len().saturating_sub(MAX_LISTED)) {
        ([], _) => String::new(),
        ([only], _) => only.clone(),
        ([first @ .., last], 0) => format!("{} and {last}", first.join(", ")),
        (shown, more) => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Formats the subject and verb of a sentence: `broker 2 is` or `brokers 2 and 3 are`.
pub(crate) fn brokers_are(ids: &[u32]) -> String {
    if let [only] = ids { format!("broker {only} is") } else { format!("brokers {} are", format_list(ids)) }
}

/// Returns `part` as a percentage of `total`, capped at 100. Returns 0 if `total` is 0.
pub(crate) fn percent(part: u64, total: u64) -> u64 {
    part.saturating_mul(100).checked_div(total).unwrap_or(0).min(100)
}

/// Names the first partition and counts the others. Returns `None` if there are none.
pub(crate) fn summarize_names<'a>(mut partitions: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = partitions.next()?;
    Some(match u64::try_from(partitions.count()).unwrap_or(u64::MAX) {
        0 => first.to_owned(),
        others => format!("{first} and {}", pluralize(others, "other partition")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_formatted_for_display() {
        assert_eq!([0, 999, 1_234_567].map(format_count), ["0", "999", "1,234,567"]);
        assert_eq!([0, 1, 2].map(|n| pluralize(n, "topic")), ["0 topics", "1 topic", "2 topics"]);
        assert_eq!([500, 1_536].map(format_size), ["500 B", "1.5 KiB"]);
        assert_eq!([604_800_000, 90_500].map(format_duration_ms), ["7d", "1m 30s"]);
        assert_eq!([12, 27_000].map(format_rate), ["12/min", "450/s"]);
        assert_eq!(format_time_of_day(6_720_000), "01:52 UTC");
        assert_eq!([950, 3_210, 45_000].map(time_text), ["950 µs", "3.2 ms", "45 ms"]);
        assert_eq!(["a.b", "a b", "-x", "it's"].map(shell_quote), ["a.b", "'a b'", "-- '-x'", "'it'\\''s'"]);
        assert_eq!(format_list(&[2, 3]), "2 and 3");
        assert_eq!(format_list(&[1, 2, 3, 4, 5]), "1, 2, 3 and 2 more");
    }
}
