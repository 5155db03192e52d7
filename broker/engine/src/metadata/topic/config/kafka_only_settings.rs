//! Kafka topic settings that are stored as topic labels, so that Kafka tools can read back the values they
//! set.
//!
//! Most are tuning hints for Kafka's storage: see [`has_effect`]. Every released broker can store the labels, so they
//! need no feature level, and mirrors and backups copy them.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Prefix of the labels that store these settings.
pub const LABEL_PREFIX: &str = "kafka/";
/// Kafka's name for [`crate::metadata::topic::setting_table::MAX_COMPACTION_LAG_MS`].
pub const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
/// The value of [`MAX_COMPACTION_LAG`] that means no deadline in Kafka.
pub const UNLIMITED_LAG_MS: u64 = i64::MAX.unsigned_abs();
/// How far a record's timestamp can be ahead of the broker's clock.
pub const TIMESTAMP_AFTER_MAX: &str = "message.timestamp.after.max.ms";
/// How far a record's timestamp can be behind the broker's clock.
pub const TIMESTAMP_BEFORE_MAX: &str = "message.timestamp.before.max.ms";
/// The maximum size of a record in a compressed batch.
pub const DECOMPRESSED_RECORD_BYTES_MAX: &str = "max.decompressed.message.bytes";
/// Whether a share group can select the topic as its dead-letter topic.
pub const DEAD_LETTERS_ENABLED: &str = "errors.deadletterqueue.group.enable";
/// Whether the topic is tiered. Only an explicit `false` is stored in a label.
pub const TIERING_ENABLED: &str = "remote.storage.enable";
/// How long automatic compaction leaves the newest segment alone.
pub const SEGMENT_MS: &str = "segment.ms";
const LONG_MAX: &str = "9223372036854775807";

/// Settings that are accepted but not stored. Tools set these lists, which can have any length, during a
/// reassignment and remove them afterwards.
const UNSTORED_SETTINGS: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

/// The values that Kafka accepts for a setting.
#[derive(Debug, Clone, Copy)]
pub enum KafkaSettingType {
    /// `true` or `false`.
    Boolean,
    /// A 32-bit integer with this minimum and maximum.
    Int(i32, i32),
    /// 1 to 9, or -1 for the default.
    GzipLevel,
    /// A 64-bit integer with this minimum.
    Long(i64),
    /// A Kafka version.
    Version,
    /// A list of `partition:broker` pairs, or `*`.
    Replicas,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// Only `false` is accepted. The string explains why.
    False(&'static str),
}

/// Values of `compression.type`.
const COMPRESSIONS: [&str; 6] = ["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// The name, type and default of each setting. Those that Kafka 4 has removed have no default.
///
/// The metadata state machine exempts these names from the label limit, so a new row needs a feature level.
pub const SETTINGS: [(&str, KafkaSettingType, Option<&str>); 30] = [
    ("compression.gzip.level", KafkaSettingType::GzipLevel, Some("-1")),
    ("compression.lz4.level", KafkaSettingType::Int(1, 17), Some("9")),
    ("compression.type", KafkaSettingType::OneOf(&COMPRESSIONS), Some("producer")),
    ("compression.zstd.level", KafkaSettingType::Int(-131_072, 22), Some("3")),
    (DEAD_LETTERS_ENABLED, KafkaSettingType::Boolean, Some("true")),
    ("file.delete.delay.ms", KafkaSettingType::Long(0), Some("60000")),
    ("flush.messages", KafkaSettingType::Long(1), Some(LONG_MAX)),
    ("flush.ms", KafkaSettingType::Long(0), Some(LONG_MAX)),
    ("follower.replication.throttled.replicas", KafkaSettingType::Replicas, Some("")),
    ("index.interval.bytes", KafkaSettingType::Int(0, i32::MAX), Some("4096")),
    ("leader.replication.throttled.replicas", KafkaSettingType::Replicas, Some("")),
    ("local.retention.bytes", KafkaSettingType::Long(-2), Some("-2")),
    ("local.retention.ms", KafkaSettingType::Long(-2), Some("-2")),
    (MAX_COMPACTION_LAG, KafkaSettingType::Long(1), Some(LONG_MAX)),
    (DECOMPRESSED_RECORD_BYTES_MAX, KafkaSettingType::Int(1, 2_147_483_639), Some("2147483639")),
    ("message.downconversion.enable", KafkaSettingType::Boolean, None),
    ("message.format.version", KafkaSettingType::Version, None),
    (TIMESTAMP_AFTER_MAX, KafkaSettingType::Long(0), Some(LONG_MAX)),
    (TIMESTAMP_BEFORE_MAX, KafkaSettingType::Long(0), Some(LONG_MAX)),
    ("message.timestamp.difference.max.ms", KafkaSettingType::Long(0), None),
    ("preallocate", KafkaSettingType::Boolean, Some("false")),
    ("remote.copy.lag.bytes", KafkaSettingType::Long(-1), Some("-1")),
    ("remote.copy.lag.ms", KafkaSettingType::Long(-1), Some("0")),
    ("remote.log.copy.disable", KafkaSettingType::Boolean, Some("false")),
    ("remote.log.delete.on.disable", KafkaSettingType::Boolean, Some("false")),
    (TIERING_ENABLED, KafkaSettingType::False("a label cannot enable tiered storage"), Some("false")),
    ("segment.index.bytes", KafkaSettingType::Int(4, i32::MAX), Some("10485760")),
    ("segment.jitter.ms", KafkaSettingType::Long(0), Some("0")),
    (SEGMENT_MS, KafkaSettingType::Long(1), Some("604800000")),
    (
        "unclean.leader.election.enable",
        KafkaSettingType::False("only a replica with all committed records can become leader"),
        Some("false"),
    ),
];

impl KafkaSettingType {
    /// True if Kafka accepts this value.
    fn accepts(self, text: &str) -> bool {
        let text = text.trim();
        match self {
            Self::Boolean => ["true", "false"].iter().any(|literal| text.eq_ignore_ascii_case(literal)),
            Self::Int(min, max) => text.parse().is_ok_and(|number: i32| (min..=max).contains(&number)),
            Self::GzipLevel => matches!(text.parse::<i32>(), Ok(-1 | 1..=9)),
            Self::Long(min) => text.parse().is_ok_and(|number: i64| number >= min),
            Self::Version => text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('.'),
            Self::Replicas => text == "*" || text.is_empty() || text.split(',').all(is_replica),
            Self::OneOf(choices) => choices.contains(&text),
            Self::False(_) => text.eq_ignore_ascii_case("false"),
        }
    }

    /// Describes the valid values, for an error hint.
    fn hint(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Int(min, max) => format!("an integer from {min} to {max}"),
            Self::GzipLevel => "an integer from 1 to 9, or -1".to_owned(),
            Self::Long(min) => format!("an integer of at least {min}"),
            Self::Version => "a version such as 3.0".to_owned(),
            Self::Replicas => "* or a list of partition:broker pairs, such as 0:1,1:2".to_owned(),
            Self::OneOf(choices) => choices.join(", "),
            Self::False(reason) => format!("omit the setting or set it to false: {reason}"),
        }
    }
}

/// True for a `partition:broker` pair.
fn is_replica(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    text.trim().split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

/// Returns the Kafka name of a setting that is stored in a label. `key` may use underscores or hyphens
/// instead of dots.
pub fn canonical_name(key: &str) -> Option<&'static str> {
    let dotted = key.trim().to_ascii_lowercase().replace(['_', '-'], ".");
    SETTINGS.iter().map(|(name, ..)| *name).find(|name| *name == dotted)
}

/// The label that stores a setting; `None` if the setting is not stored.
pub fn label_key(name: &str) -> Option<String> {
    (!UNSTORED_SETTINGS.contains(&name)).then(|| format!("{LABEL_PREFIX}{name}"))
}

/// True if the label stores one of these settings.
pub fn is_setting_label(label: &str) -> bool {
    label.strip_prefix(LABEL_PREFIX).is_some_and(|name| SETTINGS.iter().any(|(known, ..)| *known == name))
}

/// True if the broker enforces the setting.
pub fn has_effect(name: &str) -> bool {
    [
        MAX_COMPACTION_LAG,
        TIMESTAMP_AFTER_MAX,
        TIMESTAMP_BEFORE_MAX,
        DECOMPRESSED_RECORD_BYTES_MAX,
        DEAD_LETTERS_ENABLED,
        SEGMENT_MS,
    ]
    .contains(&name)
}

/// The value that a topic with these labels has for a setting.
pub fn stored_value<'a>(labels: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    settings_in_labels(labels).find(|(stored, _)| *stored == name).map(|(_, value)| value.trim())
}

/// Validates the value of one of these settings. Other names are ignored.
///
/// # Errors
/// `InvalidConfig`, with the valid values as its hint.
pub fn validate_setting(name: &str, value: &str) -> Result<(), ApiError> {
    match SETTINGS.iter().find(|(known, ..)| *known == name) {
        Some((_, value_type, _)) if !value_type.accepts(value) => {
            let message = format!("invalid value {value:?} for {name}");
            Err(ApiError::new(ErrorCode::InvalidConfig, message).hint(value_type.hint()))
        }
        _ => Ok(()),
    }
}

/// The names and values of the settings that are stored in these labels.
pub fn settings_in_labels(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().filter_map(|(label, value)| Some((label.strip_prefix(LABEL_PREFIX)?, value.as_str())))
}

/// The compaction deadline of a topic with these labels; `None` if it has none.
pub fn max_compaction_lag_ms(labels: &BTreeMap<String, String>) -> Option<u64> {
    stored_value(labels, MAX_COMPACTION_LAG)?
        .parse()
        .ok()
        .filter(|lag_ms| (1..UNLIMITED_LAG_MS).contains(lag_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_validated_as_in_kafka() {
        let good = [
            ("segment.ms", "604800000"),
            ("segment.ms", " 1 "),
            ("local.retention.ms", "-2"),
            ("preallocate", "False"),
            ("message.format.version", "0.10.0-IV1"),
            ("compression.type", "producer"),
            ("leader.replication.throttled.replicas", "0:1,12:3"),
            ("leader.replication.throttled.replicas", "*"),
        ];
        for (name, value) in good {
            assert_eq!(validate_setting(name, value), Ok(()), "{name}={value}");
        }
        let bad = [
            ("segment.ms", "soon", "at least 1"),
            ("segment.ms", "0", "at least 1"),
            ("segment.index.bytes", "2147483648", "to 2147483647"),
            ("preallocate", "yes", "true or false"),
            ("message.format.version", "newest", "3.0"),
            ("compression.type", "best", "zstd"),
            ("follower.replication.throttled.replicas", "0:1,x", "0:1"),
        ];
        for (name, value, hint) in bad {
            let error = validate_setting(name, value).unwrap_err();
            assert!(error.code == ErrorCode::InvalidConfig && error.hint.contains(hint), "{error:?}");
        }
        assert!(
            SETTINGS
                .iter()
                .all(|(_, value_type, _)| !value_type.accepts("soon") && !value_type.hint().is_empty())
        );
    }
}
