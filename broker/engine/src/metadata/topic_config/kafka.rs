//! Kafka's topic settings that are stored in labels of the topic, so that tools find again what they set.
//!
//! Only [`MAX_COMPACTION_LAG`] has an effect. Every released broker stores it in its label, so it needs no feature level, and topics that
//! already have it get their deadline.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// What such labels begin with.
pub const LABEL: &str = "kafka/";
/// Kafka's name of [`crate::metadata::cleanup::MAX_COMPACTION_LAG_MS`].
pub const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
/// Kafka's value of [`MAX_COMPACTION_LAG`] that sets no deadline.
pub const UNLIMITED_LAG_MS: u64 = i64::MAX.unsigned_abs();

/// Accepted but not stored: tools set these lists of any length while they move partitions, and remove them afterwards.
const TRANSIENT: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

/// What Kafka takes for a setting.
#[derive(Debug, Clone, Copy)]
enum Takes {
    Boolean,
    /// A whole number from this one on, of 32 or 64 bits.
    Int(i32),
    Long(i64),
    Version,
    /// Replicas of partitions.
    Replicas,
    OneOf(&'static [&'static str]),
    /// Only `false`, for this reason.
    False(&'static str),
}

/// What Kafka calls kinds of compression.
const COMPRESSIONS: [&str; 6] = ["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// How Kafka's brokers tune their files, compress what came otherwise, and which times they refuse. Programs send them along, and nothing here is
/// worse without them. [`MAX_COMPACTION_LAG`] is the exception.
const SETTINGS: [(&str, Takes); 23] = [
    ("compression.type", Takes::OneOf(&COMPRESSIONS)),
    ("file.delete.delay.ms", Takes::Long(0)),
    ("flush.messages", Takes::Long(1)),
    ("flush.ms", Takes::Long(0)),
    ("follower.replication.throttled.replicas", Takes::Replicas),
    ("index.interval.bytes", Takes::Int(0)),
    ("leader.replication.throttled.replicas", Takes::Replicas),
    ("local.retention.bytes", Takes::Long(-2)),
    ("local.retention.ms", Takes::Long(-2)),
    (MAX_COMPACTION_LAG, Takes::Long(1)),
    ("message.downconversion.enable", Takes::Boolean),
    ("message.format.version", Takes::Version),
    ("message.timestamp.after.max.ms", Takes::Long(0)),
    ("message.timestamp.before.max.ms", Takes::Long(0)),
    ("message.timestamp.difference.max.ms", Takes::Long(0)),
    ("preallocate", Takes::Boolean),
    ("remote.log.copy.disable", Takes::Boolean),
    ("remote.log.delete.on.disable", Takes::Boolean),
    ("remote.storage.enable", Takes::False("all records are on the brokers' own disks")),
    ("segment.index.bytes", Takes::Int(4)),
    ("segment.jitter.ms", Takes::Long(0)),
    ("segment.ms", Takes::Long(1)),
    ("unclean.leader.election.enable", Takes::False("only a replica that has everything becomes leader")),
];

impl Takes {
    /// True for what Kafka takes as well.
    fn fits(self, text: &str) -> bool {
        let text = text.trim();
        match self {
            Self::Boolean => ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word)),
            Self::Int(least) => text.parse().is_ok_and(|number: i32| number >= least),
            Self::Long(least) => text.parse().is_ok_and(|number: i64| number >= least),
            Self::Version => text.starts_with(|sign: char| sign.is_ascii_digit()) && text.contains('.'),
            Self::Replicas => text == "*" || text.is_empty() || text.split(',').all(is_replica),
            Self::OneOf(words) => words.contains(&text),
            Self::False(_) => text.eq_ignore_ascii_case("false"),
        }
    }

    /// The same for people.
    fn told(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Int(least) => format!("a whole number from {least} to {}", i32::MAX),
            Self::Long(least) => format!("a whole number from {least} on"),
            Self::Version => "a version such as 3.0".to_owned(),
            Self::Replicas => "* or partitions with their brokers, such as 0:1,1:2".to_owned(),
            Self::OneOf(words) => words.join(", "),
            Self::False(reason) => format!("leave it out, or set false: {reason}"),
        }
    }
}

/// A partition and a broker.
fn is_replica(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    text.trim().split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

/// Kafka's spelling of a setting that is stored in a label; `key` may have underscores or hyphens in place of the dots.
pub fn canonical_name(key: &str) -> Option<&'static str> {
    let dotted = key.trim().to_ascii_lowercase().replace(['_', '-'], ".");
    SETTINGS.iter().map(|(name, _)| *name).find(|name| *name == dotted)
}

/// The label that stores a setting; `None` if the setting is not stored.
pub fn label(name: &str) -> Option<String> {
    (!TRANSIENT.contains(&name)).then(|| format!("{LABEL}{name}"))
}

/// Fails for a value that Kafka does not take for one of these settings.
///
/// # Errors
/// `InvalidConfig`, with what it takes.
pub fn check(name: &str, value: &str) -> Result<(), ApiError> {
    match SETTINGS.iter().find(|(known, _)| *known == name) {
        Some((_, takes)) if !takes.fits(value) => {
            let message = format!("{name} cannot be {value:?}");
            Err(ApiError::new(ErrorCode::InvalidConfig, message).hint(takes.told()))
        }
        _ => Ok(()),
    }
}

/// What a topic keeps: names and values.
pub fn all(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().filter_map(|(label, value)| Some((label.strip_prefix(LABEL)?, value.as_str())))
}

/// The compaction deadline of a topic with these labels; `None` if it has none.
pub fn max_compaction_lag_ms(labels: &BTreeMap<String, String>) -> Option<u64> {
    let (_, value) = all(labels).find(|(name, _)| *name == MAX_COMPACTION_LAG)?;
    value.trim().parse().ok().filter(|lag_ms| (1..UNLIMITED_LAG_MS).contains(lag_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_without_effect_takes_what_kafka_takes() {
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
            assert_eq!(check(name, value), Ok(()), "{name}={value}");
        }
        let bad = [
            ("segment.ms", "soon", "from 1 on"),
            ("segment.ms", "0", "from 1 on"),
            ("segment.index.bytes", "2147483648", "to 2147483647"),
            ("preallocate", "yes", "true or false"),
            ("message.format.version", "newest", "3.0"),
            ("compression.type", "best", "zstd"),
            ("follower.replication.throttled.replicas", "0:1,x", "0:1"),
        ];
        for (name, value, told) in bad {
            let refused = check(name, value).unwrap_err();
            assert!(refused.code == ErrorCode::InvalidConfig && refused.hint.contains(told), "{refused:?}");
        }
        assert!(SETTINGS.iter().all(|(_, takes)| !takes.fits("soon") && !takes.told().is_empty()));
    }
}
