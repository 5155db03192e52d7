//! Parses and formats command-line values: sizes, durations, times and topic settings.

use std::time::Duration;

pub(crate) use diagnostics::format::{format_count, format_duration_ms, format_size, pluralize};
pub(crate) use wire::place::time_text;

use clap::ValueEnum;
use wire::api_error::ApiError;
use wire::place::LogPosition;
use wire::topic_label::{self, Selector};
use wire::units;

use crate::exit_codes::CommandFailure;

/// Parses a duration such as `7d`, `90s` or `1h30m` into milliseconds.
pub(crate) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text)?;
    u64::try_from(duration.as_millis()).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a duration such as `7d`, `90s` or `1h30m`, or a number of milliseconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    units::parse_duration(text)
        .ok_or_else(|| format!("invalid duration {text:?}; examples: 500ms, 30s, 12h, 7d"))
}

/// Parses a duration, or `none` as zero.
pub(crate) fn parse_duration_or_none(text: &str) -> Result<Duration, String> {
    parse_duration(units::none_as_zero(text))
}

/// Parses the age above which data is deleted at once. A warning about a missing unit would come too late.
pub(crate) fn parse_deletion_age_ms(text: &str) -> Result<u64, String> {
    units::parse_duration_with_unit(text)
        .ok_or_else(|| format!("invalid age {text:?}; examples: 12h, 30d"))?;
    parse_duration_ms(text)
}

/// Parses an absolute (`2026-11-20T10:00Z`) or relative (`-15m`) time. Unlike in a position, the leading `@`
/// is optional.
pub(crate) fn parse_time(text: &str) -> Result<LogPosition, String> {
    let position = format!("@{}", text.strip_prefix('@').unwrap_or(text)).parse::<LogPosition>();
    position.map_err(|_| format!("invalid time {text:?}; examples: 2026-11-20T10:00Z (UTC), -15m"))
}

/// Parses a size such as `64MiB`, `1GB` or `4096` into bytes.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    units::parse_size(text).ok_or_else(|| format!("invalid size {text:?}; examples: 4096, 64MiB, 1GB"))
}

/// Parses a `key=value` topic setting into the form that the broker expects. Sizes and durations become
/// numbers, and `retention.ms`, `retention-ms` and `retention` all become `retention_ms`.
pub(crate) fn parse_topic_setting(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').ok_or_else(|| format!("invalid setting {text:?}; expected key=value"))?;
    let key = normalize_setting_key(key);
    let value = value.trim();
    let is_limit = key.ends_with("_ms") || key.ends_with("_bytes");
    let value = if is_limit && ["none", "-1", "unlimited"].contains(&value) {
        "none".to_owned()
    } else if value.parse::<i64>().is_ok_and(i64::is_negative) && key.starts_with("local_retention_") {
        // Kafka's -2 means "use the topic's retention".
        value.to_owned()
    } else if key.ends_with("_ms") {
        parse_duration_ms(value)?.to_string()
    } else if key.ends_with("_bytes") {
        parse_size(value)?.to_string()
    } else {
        value.to_owned()
    };
    Ok((key, value))
}

/// Formats the value of a topic setting in a form that can be parsed again, such as `7d` or `1 GiB`. A value
/// without an exact short form stays a number.
pub(crate) fn format_setting(key: &str, value: &str) -> String {
    let Ok(number) = value.parse() else { return value.to_owned() };
    let short = match key.rsplit_once('_') {
        Some((_, "ms")) => {
            Some(format_duration_ms(number)).filter(|text| parse_duration_ms(text) == Ok(number))
        }
        Some((_, "bytes")) => Some(format_size(number)).filter(|text| parse_size(text) == Ok(number)),
        _ => None,
    };
    short.unwrap_or_else(|| value.to_owned())
}

/// Normalizes the key of a topic setting to the broker's spelling.
pub(crate) fn normalize_setting_key(key: &str) -> String {
    let key = key.trim().replace(['.', '-'], "_");
    match key.as_str() {
        "retention" => "retention_ms".to_owned(),
        "min_isr" => "min_insync_replicas".to_owned(),
        "max_message_bytes" => "max_batch_bytes".to_owned(),
        _ => key,
    }
}

/// Parses a topic label such as `team=shop`.
pub(crate) fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').ok_or_else(|| format!("invalid label {text:?}; expected KEY=VALUE"))?;
    topic_label::validate_key(key)
        .and_then(|()| topic_label::validate_value(key, value))
        .map_err(error_text)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses a label change: `team=billing` sets a label, and `old-` removes one.
pub(crate) fn parse_label_change(text: &str) -> Result<(String, Option<String>), String> {
    match text.strip_suffix('-').filter(|key| !key.contains('=')) {
        Some(key) => {
            topic_label::validate_key(key).map_err(error_text)?;
            Ok((key.to_owned(), None))
        }
        None if !text.contains('=') => {
            Err(format!("use {text}=VALUE to set the label, or {text}- to remove it"))
        }
        None => parse_label(text).map(|(key, value)| (key, Some(value))),
    }
}

/// Parses a label selector such as `team=shop` or `team`.
pub(crate) fn parse_label_selector(text: &str) -> Result<Selector, String> {
    Selector::parse(text).map_err(error_text)
}

fn error_text(error: ApiError) -> String {
    format!("{}: {}", error.message, error.reason)
}

/// Returns the command-line spelling of an enum value.
pub(crate) fn value_name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Parses a record header given as `key=value`.
pub(crate) fn parse_header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("invalid header {text:?}; expected key=value")),
    }
}

/// Parses `orders/3` into topic and partition.
pub(crate) fn parse_partition_name(text: &str) -> Result<(String, u32), CommandFailure> {
    text.rsplit_once('/').and_then(|(topic, index)| Some((topic.to_owned(), index.parse().ok()?))).ok_or_else(
        || {
            CommandFailure::usage(
                format!("invalid partition {text:?}"),
                "use TOPIC/NUMBER, for example orders/3",
            )
        },
    )
}

/// Parses `orders/3@4711` into topic, partition and offset.
pub(crate) fn parse_record_position(text: &str) -> Result<(String, u32, u64), CommandFailure> {
    let parts = text.rsplit_once('@').and_then(|(partition, offset)| {
        let (topic, index) = parse_partition_name(partition).ok()?;
        Some((topic, index, offset.parse().ok()?))
    });
    parts.ok_or_else(|| {
        CommandFailure::usage(
            format!("invalid record position {text:?}"),
            "use TOPIC/PARTITION@OFFSET, for example orders/3@4711",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_accept_sizes_durations_and_kafka_spellings() {
        for (text, key, value) in [
            ("retention_ms=7d", "retention_ms", "604800000"),
            ("retention.ms=1000", "retention_ms", "1000"),
            ("retention=12h", "retention_ms", "43200000"),
            ("retention-bytes=1GiB", "retention_bytes", "1073741824"),
            ("retention_bytes=-1", "retention_bytes", "none"),
            ("min.insync.replicas=2", "min_insync_replicas", "2"),
            ("local.retention.ms=-2", "local_retention_ms", "-2"),
            ("description=a=b", "description", "a=b"),
            ("description=unlimited", "description", "unlimited"),
            ("auto_partitions_max=-1", "auto_partitions_max", "-1"),
        ] {
            assert_eq!(parse_topic_setting(text).unwrap(), (key.into(), value.into()), "{text}");
        }
        for (key, value, text) in [
            ("retention_ms", "604800000", "7d"),
            ("retention_ms", "5400000", "1h 30m"),
            ("retention_ms", "90061001", "90061001"),
            ("segment_bytes", "1073741824", "1.0 GiB"),
            ("segment_bytes", "1000001", "1000001"),
            ("retention_bytes", "none", "none"),
            ("min_insync_replicas", "2", "2"),
        ] {
            assert_eq!(format_setting(key, value), text);
            assert_eq!(parse_topic_setting(&format!("{key}={text}")).unwrap().1, value);
        }
        for text in ["x", "retention_ms=soon", "segment_bytes=much"] {
            assert!(parse_topic_setting(text).is_err(), "{text}");
        }
    }

    #[test]
    fn deletion_age_needs_a_unit() {
        assert!(parse_deletion_age_ms("2592000").is_err());
        assert_eq!(parse_deletion_age_ms("30ms"), Ok(30));
    }

    #[test]
    fn partition_name_parses_topic_and_index() {
        assert_eq!(parse_partition_name("orders/3").unwrap(), ("orders".into(), 3));
        for invalid in ["orders", "orders/", "orders/x", "orders/-1", ""] {
            assert!(parse_partition_name(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn record_position_parses_partition_and_offset() {
        assert_eq!(parse_record_position("orders/3@4711").unwrap(), ("orders".into(), 3, 4_711));
        for invalid in ["orders/3", "orders@5", "orders/3@", "orders/3@-1", ""] {
            assert!(parse_record_position(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn time_parses_with_or_without_at_sign() {
        assert_eq!(parse_time("2026-11-20T10:00Z"), Ok(LogPosition::Time(1_795_168_800_000)));
        assert_eq!(parse_time("@2026-11-20T10:00Z"), parse_time("2026-11-20T10:00Z"));
        assert_eq!(parse_time("-15m"), Ok(LogPosition::Ago(900_000)));
        for invalid in ["", "@", "latest", "4711", "@@2026-11-20", "tomorrow"] {
            assert!(parse_time(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn time_is_formatted_as_rfc3339_if_in_range() {
        assert_eq!(time_text(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time_text(-1), "-1");
        assert_eq!(time_text(i64::MAX), i64::MAX.to_string());
    }
}
