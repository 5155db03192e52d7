//! Kafka topic settings that are stored as topic labels, so that Kafka tools can read back the values they
//! set.
//!
//! Only [`MAX_COMPACTION_LAG`] has an effect. Every released broker stores it in its label, so it needs no
//! feature level, and its compaction deadline also applies to topics that already have the label.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Prefix of the labels that store these settings.
pub const LABEL_PREFIX: &str = "kafka/";
/// Kafka's name for [`crate::metadata::topic::setting_table::MAX_COMPACTION_LAG_MS`].
pub const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
/// The value of [`MAX_COMPACTION_LAG`] that means no deadline in Kafka.
pub const UNLIMITED_LAG_MS: u64 = i64::MAX.unsigned_abs();

/// Settings that are accepted but not stored. Tools set these lists, which can have any length, during a
/// reassignment and remove them afterwards.
const UNSTORED_SETTINGS: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

/// The values that Kafka accepts for a setting.
#[derive(Debug, Clone, Copy)]
enum KafkaSettingType {
    Boolean,
    /// A 32-bit integer with this minimum.
    Int(i32),
    /// A 64-bit integer with this minimum.
    Long(i64),
    Version,
    /// A list of `partition:broker` pairs, or `*`.
    Replicas,
    OneOf(&'static [&'static str]),
    /// Only `false` is accepted. The string explains why.
    False(&'static str),
}

/// Values of `compression.type`.
const COMPRESSIONS: [&str; 6] = ["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// Settings that Kafka tools send routinely. They are validated as Kafka does, and only [`MAX_COMPACTION_LAG`] has an effect.
const SETTINGS: [(&str, KafkaSettingType); 23] = [
    ("compression.type", KafkaSettingType::OneOf(&COMPRESSIONS)),
    ("file.delete.delay.ms", KafkaSettingType::Long(0)),
    ("flush.messages", KafkaSettingType::Long(1)),
    ("flush.ms", KafkaSettingType::Long(0)),
    ("follower.replication.throttled.replicas", KafkaSettingType::Replicas),
    ("index.interval.bytes", KafkaSettingType::Int(0)),
    ("leader.replication.throttled.replicas", KafkaSettingType::Replicas),
    ("local.retention.bytes", KafkaSettingType::Long(-2)),
    ("local.retention.ms", KafkaSettingType::Long(-2)),
    (MAX_COMPACTION_LAG, KafkaSettingType::Long(1)),
    ("message.downconversion.enable", KafkaSettingType::Boolean),
    ("message.format.version", KafkaSettingType::Version),
    ("message.timestamp.after.max.ms", KafkaSettingType::Long(0)),
    ("message.timestamp.before.max.ms", KafkaSettingType::Long(0)),
    ("message.timestamp.difference.max.ms", KafkaSettingType::Long(0)),
    ("preallocate", KafkaSettingType::Boolean),
    ("remote.log.copy.disable", KafkaSettingType::Boolean),
    ("remote.log.delete.on.disable", KafkaSettingType::Boolean),
    ("remote.storage.enable", KafkaSettingType::False("tiered storage is not supported")),
    ("segment.index.bytes", KafkaSettingType::Int(4)),
    ("segment.jitter.ms", KafkaSettingType::Long(0)),
    ("segment.ms", KafkaSettingType::Long(1)),
    (
        "unclean.leader.election.enable",
        KafkaSettingType::False("only a replica with all committed records can become leader"),
    ),
];

impl KafkaSettingType {
    /// True if Kafka accepts this value.
    fn accepts(self, text: &str) -> bool {
        let text = text.trim();
        match self {
            Self::Boolean => ["true", "false"].iter().any(|literal| text.eq_ignore_ascii_case(literal)),
            Self::Int(min) => text.parse().is_ok_and(|number: i32| number >= min),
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
            Self::Int(min) => format!("an integer from {min} to {}", i32::MAX),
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
    SETTINGS.iter().map(|(name, _)| *name).find(|name| *name == dotted)
}

/// The label that stores a setting; `None` if the setting is not stored.
pub fn label_key(name: &str) -> Option<String> {
    (!UNSTORED_SETTINGS.contains(&name)).then(|| format!("{LABEL_PREFIX}{name}"))
}

/// Validates the value of one of these settings. Other names are ignored.
///
/// # Errors
/// `InvalidConfig`, with the valid values as its hint.
pub fn validate_setting(name: &str, value: &str) -> Result<(), ApiError> {
    match SETTINGS.iter().find(|(known, _)| *known == name) {
        Some((_, value_type)) if !value_type.accepts(value) => {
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
    let (_, value) = settings_in_labels(labels).find(|(name, _)| *name == MAX_COMPACTION_LAG)?;
    value.trim().parse().ok().filter(|lag_ms| (1..UNLIMITED_LAG_MS).contains(lag_ms))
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
                .all(|(_, value_type)| !value_type.accepts("soon") && !value_type.hint().is_empty())
        );
    }
}
