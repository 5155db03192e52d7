//! Topic configuration: the settings, their names and aliases, and the parsing of their values.

pub mod kafka_only_settings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::auto_partitions::{
    self, AUTO_PARTITIONS_BYTES_PER_SECOND, AUTO_PARTITIONS_MAX, AUTO_PARTITIONS_WINDOW_MS,
};
use super::cleanup_policy::{
    self, CLEANUP_POLICY, COMPACTION_LAG_MS, DELETE_RETENTION_MS, DIRTY_RATIO, KEY_INDEX,
    MAX_COMPACTION_LAG_MS,
};
use super::schema_validation::{
    KEY_SCHEMA_VALIDATION, KEY_SUBJECT_NAME_STRATEGY, RecordPart, SchemaValidation, SubjectNameStrategy,
    VALUE_SCHEMA_VALIDATION, VALUE_SUBJECT_NAME_STRATEGY,
};

/// Minimum segment size of a topic. With smaller segments, the overhead of file headers would dominate.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// Maximum segment size. Positions within a segment are 32 bits wide.
pub const SEGMENT_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024 - 1;
/// Minimum value of `max_batch_bytes`.
pub const BATCH_BYTES_MIN: u32 = 1024;
/// Maximum value of `max_batch_bytes`. A batch and its envelope must fit in one Raft entry and in one 16 MiB
/// message.
pub const BATCH_BYTES_MAX: u32 = 8 * 1024 * 1024;
/// Maximum length of a topic description, in bytes.
pub const DESCRIPTION_BYTES_MAX: usize = 1000;
/// Maximum replication factor, which is also the maximum `min_insync_replicas`.
pub const REPLICATION_FACTOR_MAX: u32 = 7;

/// The configuration of a topic, which applies to all of its partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    /// Age after which records may be deleted, in milliseconds. `None` means no limit.
    pub retention_ms: Option<u64>,
    /// Partition size above which the oldest segments are deleted, in bytes. `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// Size at which the log rolls to a new segment, in bytes.
    pub segment_bytes: u64,
    /// Maximum size of a record batch, in bytes.
    pub max_batch_bytes: u32,
    /// Minimum number of in-sync replicas required to accept an `acks=all` write.
    pub min_insync_replicas: u32,
    /// A free-form, human-readable description.
    pub description: String,
}

impl Default for TopicConfig {
    fn default() -> Self {
        Self {
            retention_ms: Some(7 * 24 * 3_600_000),
            retention_bytes: None,
            segment_bytes: 1024 * 1024 * 1024,
            max_batch_bytes: 1024 * 1024,
            min_insync_replicas: 1,
            description: String::new(),
        }
    }
}

/// Canonical names of the settings, in display order.
pub const SETTING_KEYS: [&str; 20] = [
    "retention_ms",
    "retention_bytes",
    "segment_bytes",
    "max_batch_bytes",
    "min_insync_replicas",
    TIMESTAMP_TYPE,
    KEY_SCHEMA_VALIDATION,
    VALUE_SCHEMA_VALIDATION,
    KEY_SUBJECT_NAME_STRATEGY,
    VALUE_SUBJECT_NAME_STRATEGY,
    CLEANUP_POLICY,
    DIRTY_RATIO,
    DELETE_RETENTION_MS,
    COMPACTION_LAG_MS,
    MAX_COMPACTION_LAG_MS,
    KEY_INDEX,
    AUTO_PARTITIONS_MAX,
    AUTO_PARTITIONS_BYTES_PER_SECOND,
    AUTO_PARTITIONS_WINDOW_MS,
    "description",
];

/// The setting that selects the source of record timestamps. It is not a field of [`TopicConfig`]: a topic
/// uses [`APPEND_TIME`] if this key is among its overridden settings.
pub const TIMESTAMP_TYPE: &str = "timestamp_type";
/// Records keep the timestamp set by the producer (`CreateTime` in Kafka).
pub const CREATE_TIME: &str = "create";
/// Records get the time at which the leader appended them (`LogAppendTime` in Kafka).
pub const APPEND_TIME: &str = "append";

/// Marks a topic that is being restored from a backup. Until the setting is removed, the topic cannot be
/// read, and only the restore can write to it. It is not a field of [`TopicConfig`], and can only be set when
/// the topic is created.
pub const RESTORING: &str = "restoring";

/// Alternative names used by other systems and by the documentation, each with its canonical name.
const ALIASES: [(&str, &str); 24] = [
    ("retention", "retention_ms"),
    ("retention.ms", "retention_ms"),
    ("retention.bytes", "retention_bytes"),
    ("segment.bytes", "segment_bytes"),
    ("max.batch.bytes", "max_batch_bytes"),
    ("max.message.bytes", "max_batch_bytes"),
    ("max_message_bytes", "max_batch_bytes"),
    ("message.max.bytes", "max_batch_bytes"),
    ("batch.max.bytes", "max_batch_bytes"),
    ("min.insync.replicas", "min_insync_replicas"),
    ("min_isr", "min_insync_replicas"),
    ("min.isr", "min_insync_replicas"),
    ("message.timestamp.type", TIMESTAMP_TYPE),
    ("confluent.key.schema.validation", KEY_SCHEMA_VALIDATION),
    ("confluent.value.schema.validation", VALUE_SCHEMA_VALIDATION),
    ("confluent.key.subject.name.strategy", KEY_SUBJECT_NAME_STRATEGY),
    ("confluent.value.subject.name.strategy", VALUE_SUBJECT_NAME_STRATEGY),
    ("cleanup", CLEANUP_POLICY),
    ("cleanup.policy", CLEANUP_POLICY),
    ("min.cleanable.dirty.ratio", DIRTY_RATIO),
    ("delete.retention.ms", DELETE_RETENTION_MS),
    ("min.compaction.lag.ms", COMPACTION_LAG_MS),
    ("desc", "description"),
    ("comment", "description"),
];

/// A topic setting with its validated value. The variant order is part of the stored format, so new variants
/// must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicSetting {
    /// See [`TopicConfig::retention_ms`].
    RetentionMs(Option<u64>),
    /// See [`TopicConfig::retention_bytes`].
    RetentionBytes(Option<u64>),
    /// See [`TopicConfig::segment_bytes`].
    SegmentBytes(u64),
    /// See [`TopicConfig::max_batch_bytes`].
    MaxBatchBytes(u32),
    /// See [`TopicConfig::min_insync_replicas`].
    MinInsyncReplicas(u32),
    /// See [`TopicConfig::description`].
    Description(String),
    /// See [`RESTORING`].
    Restoring,
    /// True for [`APPEND_TIME`]. Only used once the cluster's feature level supports it.
    TimestampType(bool),
    /// The key and value of a [`cleanup_policy`] setting. Only used once the cluster's feature level supports
    /// it.
    Cleanup(String, String),
    /// The validation of record keys or values. Only used once the cluster's feature level supports it.
    SchemaValidation(RecordPart, SchemaValidation),
    /// The key and value of an [`auto_partitions`] setting. Only used once the cluster's feature level supports
    /// it.
    AutoPartitions(String, u64),
    /// The subjects for the validation of keys or values. Only used once the cluster's feature level supports it.
    SubjectNameStrategy(RecordPart, SubjectNameStrategy),
}

/// An error from parsing a topic setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicSettingParseError {
    /// No setting has this name.
    #[error("unknown topic setting {key:?}")]
    UnknownKey {
        /// The name that was given.
        key: String,
        /// The most similar known name.
        nearest: &'static str,
    },
    /// The value is not valid for the setting.
    #[error("invalid value {value:?} for {key}: expected {expected}")]
    BadValue {
        /// Canonical name of the setting.
        key: &'static str,
        /// The value that was given.
        value: String,
        /// A description of the valid values.
        expected: &'static str,
    },
}

impl TopicSettingParseError {
    /// Returns a hint on how to correct the setting.
    pub fn hint(&self) -> String {
        match self {
            Self::UnknownKey { nearest, .. } => {
                format!("did you mean {nearest}? valid settings: {}", SETTING_KEYS.join(", "))
            }
            Self::BadValue { key, expected, .. } => format!("{key} accepts {expected}"),
        }
    }
}

/// Resolves a setting's name or alias to its canonical name.
///
/// # Errors
/// [`TopicSettingParseError::UnknownKey`] with the nearest known name.
pub fn canonical_key(key: &str) -> Result<&'static str, TopicSettingParseError> {
    let normalized = key.trim().to_ascii_lowercase().replace(['-', '.'], "_");
    if let Some(known) = SETTING_KEYS.iter().chain(&[RESTORING]).find(|known| **known == normalized) {
        return Ok(known);
    }
    if let Some((_, known)) = ALIASES.iter().find(|(alias, _)| alias.replace('.', "_") == normalized) {
        return Ok(known);
    }
    // Truncate the name first, because it is untrusted input and the cost of the comparison grows with its
    // length.
    let truncated = truncate_for_error(&normalized);
    let nearest = SETTING_KEYS
        .iter()
        .copied()
        .max_by(|a, b| strsim::jaro_winkler(&truncated, a).total_cmp(&strsim::jaro_winkler(&truncated, b)))
        .unwrap_or("retention_ms");
    Err(TopicSettingParseError::UnknownKey { key: truncate_for_error(key), nearest })
}

/// Parses one setting. For example, `retention_ms` accepts `604800000`, `7d` or `none`, and sizes can be
/// written as `64MiB`.
///
/// # Errors
/// [`TopicSettingParseError`], which describes the valid values.
pub fn parse_setting(key: &str, value: &str) -> Result<TopicSetting, TopicSettingParseError> {
    let key = canonical_key(key)?;
    let invalid =
        |expected| TopicSettingParseError::BadValue { key, value: truncate_for_error(value), expected };
    let text = value.trim();
    if let Some(part) = RecordPart::from_setting_key(key) {
        let mode = SchemaValidation::parse(text).ok_or_else(|| invalid("none, id or full"))?;
        return Ok(TopicSetting::SchemaValidation(part, mode));
    }
    if let Some(part) = RecordPart::from_strategy_key(key) {
        let strategy =
            SubjectNameStrategy::parse(text).ok_or_else(|| invalid("topic, record or topic_record"))?;
        return Ok(TopicSetting::SubjectNameStrategy(part, strategy));
    }
    if auto_partitions::is_setting(key) {
        let value = parse_auto_partitions_value(key, text).map_err(invalid)?;
        return Ok(TopicSetting::AutoPartitions(key.to_owned(), value));
    }
    Ok(match key {
        "retention_ms" => {
            let expected = "milliseconds, a duration such as 7d or 12h, or none";
            TopicSetting::RetentionMs(parse_limit(text, parse_duration_ms).ok_or_else(|| invalid(expected))?)
        }
        "retention_bytes" => {
            let expected = "bytes, a size such as 10GiB, or none";
            TopicSetting::RetentionBytes(
                parse_limit(text, parse_size_bytes).ok_or_else(|| invalid(expected))?,
            )
        }
        "segment_bytes" => {
            let size = parse_size_bytes(text).filter(|n| (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(n));
            TopicSetting::SegmentBytes(
                size.ok_or_else(|| invalid("a size of at least 64KiB and less than 2GiB"))?,
            )
        }
        "max_batch_bytes" => {
            let size = parse_size_bytes(text).and_then(|n| u32::try_from(n).ok());
            let size = size.filter(|n| (BATCH_BYTES_MIN..=BATCH_BYTES_MAX).contains(n));
            TopicSetting::MaxBatchBytes(size.ok_or_else(|| invalid("a size from 1KiB to 8MiB"))?)
        }
        "min_insync_replicas" => {
            let count = text.parse().ok().filter(|n| (1..=REPLICATION_FACTOR_MAX).contains(n));
            TopicSetting::MinInsyncReplicas(count.ok_or_else(|| invalid("a number from 1 to 7"))?)
        }
        TIMESTAMP_TYPE => match text.to_ascii_lowercase().as_str() {
            CREATE_TIME | "createtime" => TopicSetting::TimestampType(false),
            APPEND_TIME | "logappendtime" => TopicSetting::TimestampType(true),
            _ => {
                return Err(invalid("create (producer timestamp) or append (broker timestamp)"));
            }
        },
        CLEANUP_POLICY
        | DIRTY_RATIO
        | DELETE_RETENTION_MS
        | COMPACTION_LAG_MS
        | MAX_COMPACTION_LAG_MS
        | KEY_INDEX => {
            let value = cleanup_policy::parse_setting(key, text, parse_duration_ms).map_err(invalid)?;
            TopicSetting::Cleanup(key.to_owned(), value)
        }
        RESTORING => match text {
            "true" => TopicSetting::Restoring,
            _ => return Err(invalid("true (the setting is removed when the restore completes)")),
        },
        _ => {
            let valid = value.len() <= DESCRIPTION_BYTES_MAX && !value.chars().any(char::is_control);
            let valid = valid.then(|| value.to_owned());
            TopicSetting::Description(valid.ok_or_else(|| invalid("a single line of at most 1000 bytes"))?)
        }
    })
}

/// Parses the value of an [`auto_partitions`] setting. The error describes the valid values.
fn parse_auto_partitions_value(key: &str, text: &str) -> Result<u64, &'static str> {
    match key {
        AUTO_PARTITIONS_MAX => {
            let count = text.parse().ok().filter(|count| *count <= u64::from(wire::limits::PARTITIONS_MAX));
            count.ok_or("a number of partitions up to 10000, or 0 to disable growth")
        }
        AUTO_PARTITIONS_WINDOW_MS => {
            let window_ms = parse_duration_ms(text).filter(|ms| *ms >= auto_partitions::WINDOW_MS_MIN);
            window_ms.ok_or("a duration of at least 5s")
        }
        _ => parse_size_bytes(text).filter(|bytes| *bytes > 0).ok_or("a size above 0, such as 10MiB"),
    }
}

impl TopicSetting {
    /// Records this setting in a topic's set of overridden settings.
    pub fn add_override(&self, overridden: &mut BTreeSet<String>) {
        self.remove_override(overridden);
        match self {
            Self::TimestampType(false) | Self::SchemaValidation(_, SchemaValidation::None) => {}
            Self::SchemaValidation(_, mode) => {
                _ = overridden.insert(format!("{}={}", self.key(), mode.name()))
            }
            Self::SubjectNameStrategy(_, SubjectNameStrategy::Topic) => {}
            Self::SubjectNameStrategy(_, strategy) => {
                _ = overridden.insert(format!("{}={}", self.key(), strategy.name()))
            }
            Self::Cleanup(key, value) => _ = overridden.insert(format!("{key}={value}")),
            Self::AutoPartitions(key, value) => _ = overridden.insert(format!("{key}={value}")),
            other => _ = overridden.insert(other.key().to_owned()),
        }
    }

    /// Removes this setting from a topic's set of overridden settings, so that the default applies.
    pub fn remove_override(&self, overridden: &mut BTreeSet<String>) {
        overridden.retain(|entry| override_key(entry) != self.key());
    }

    /// Canonical name of the setting.
    pub fn key(&self) -> &str {
        match self {
            Self::RetentionMs(_) => "retention_ms",
            Self::RetentionBytes(_) => "retention_bytes",
            Self::SegmentBytes(_) => "segment_bytes",
            Self::MaxBatchBytes(_) => "max_batch_bytes",
            Self::MinInsyncReplicas(_) => "min_insync_replicas",
            Self::Description(_) => "description",
            Self::SchemaValidation(part, _) => part.setting_key(),
            Self::SubjectNameStrategy(part, _) => part.strategy_key(),
            Self::Restoring => RESTORING,
            Self::TimestampType(_) => TIMESTAMP_TYPE,
            Self::Cleanup(key, _) | Self::AutoPartitions(key, _) => key,
        }
    }
}

/// Returns the key of an entry in the set of overridden settings. Settings that are not fields of
/// [`TopicConfig`] may be stored there as `key=value`.
pub fn override_key(overridden: &str) -> &str {
    overridden.split('=').next().unwrap_or(overridden)
}

impl TopicConfig {
    /// Applies one setting. Settings that are not fields of this struct are ignored.
    pub fn set(&mut self, setting: &TopicSetting) {
        match setting {
            TopicSetting::RetentionMs(value) => self.retention_ms = *value,
            TopicSetting::RetentionBytes(value) => self.retention_bytes = *value,
            TopicSetting::SegmentBytes(value) => self.segment_bytes = *value,
            TopicSetting::MaxBatchBytes(value) => self.max_batch_bytes = *value,
            TopicSetting::MinInsyncReplicas(value) => self.min_insync_replicas = *value,
            TopicSetting::Description(value) => self.description.clone_from(value),
            TopicSetting::SchemaValidation(..)
            | TopicSetting::SubjectNameStrategy(..)
            | TopicSetting::AutoPartitions(..) => {}
            TopicSetting::Restoring | TopicSetting::TimestampType(_) | TopicSetting::Cleanup(..) => {}
        }
    }

    /// Returns the setting with this canonical name and its value in this configuration. Used to reset a
    /// setting to its default.
    pub fn get(&self, key: &str) -> Option<TopicSetting> {
        if let Some(part) = RecordPart::from_setting_key(key) {
            return Some(TopicSetting::SchemaValidation(part, SchemaValidation::None));
        }
        if let Some(part) = RecordPart::from_strategy_key(key) {
            return Some(TopicSetting::SubjectNameStrategy(part, SubjectNameStrategy::Topic));
        }
        if let Some((key, default)) = auto_partitions::DEFAULTS.into_iter().find(|(known, _)| *known == key) {
            return parse_setting(key, default).ok();
        }
        Some(match key {
            "retention_ms" => TopicSetting::RetentionMs(self.retention_ms),
            "retention_bytes" => TopicSetting::RetentionBytes(self.retention_bytes),
            "segment_bytes" => TopicSetting::SegmentBytes(self.segment_bytes),
            "max_batch_bytes" => TopicSetting::MaxBatchBytes(self.max_batch_bytes),
            "min_insync_replicas" => TopicSetting::MinInsyncReplicas(self.min_insync_replicas),
            "description" => TopicSetting::Description(self.description.clone()),
            RESTORING => TopicSetting::Restoring,
            TIMESTAMP_TYPE => TopicSetting::TimestampType(false),
            _ => {
                let (_, default) = cleanup_policy::DEFAULTS.into_iter().find(|(known, _)| *known == key)?;
                TopicSetting::Cleanup(key.to_owned(), default.to_owned())
            }
        })
    }

    /// Returns true if the time or size retention limit is lower than in `other`.
    pub fn has_lower_retention_than(&self, other: &Self) -> bool {
        let is_lower =
            |own: Option<u64>, other: Option<u64>| own.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX);
        is_lower(self.retention_ms, other.retention_ms)
            || is_lower(self.retention_bytes, other.retention_bytes)
    }

    /// Returns the names and values for display, in a form that [`parse_setting`] accepts.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let or_none = |limit: Option<u64>| limit.map_or_else(|| "none".to_owned(), |n| n.to_string());
        vec![
            ("retention_ms", or_none(self.retention_ms)),
            ("retention_bytes", or_none(self.retention_bytes)),
            ("segment_bytes", self.segment_bytes.to_string()),
            ("max_batch_bytes", self.max_batch_bytes.to_string()),
            ("min_insync_replicas", self.min_insync_replicas.to_string()),
            ("description", self.description.clone()),
        ]
    }

    /// Like [`Self::entries`], but also includes the settings that are stored only in a topic's `overridden`
    /// set.
    pub fn all_entries(&self, overridden: &BTreeSet<String>) -> BTreeMap<String, String> {
        let timestamp_type = if overridden.contains(TIMESTAMP_TYPE) { APPEND_TIME } else { CREATE_TIME };
        let extra = cleanup_policy::DEFAULTS
            .into_iter()
            .chain(auto_partitions::DEFAULTS)
            .map(|(key, default)| (key, cleanup_policy::override_value(overridden, key).unwrap_or(default)));
        let validation = RecordPart::ALL
            .map(|part| (part.setting_key(), SchemaValidation::from_overrides(overridden, part).name()));
        let strategies = RecordPart::ALL
            .map(|part| (part.strategy_key(), SubjectNameStrategy::from_overrides(overridden, part).name()));
        let extra = extra
            .chain(validation)
            .chain(strategies)
            .chain([(TIMESTAMP_TYPE, timestamp_type)])
            .map(|(key, value)| (key, value.to_owned()));
        self.entries().into_iter().chain(extra).map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Parses `settings` and applies them on top of `self`. Returns the result and the set of overridden
    /// settings.
    ///
    /// # Errors
    /// The [`TopicSettingParseError`] of the first invalid setting.
    pub fn with_overrides<'a>(
        mut self,
        settings: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<(Self, BTreeSet<String>), TopicSettingParseError> {
        let mut overridden = BTreeSet::new();
        for (key, value) in settings {
            let setting = parse_setting(key, value)?;
            setting.add_override(&mut overridden);
            self.set(&setting);
        }
        Ok((self, overridden))
    }
}

/// Parses an optional limit. Returns `Some(None)` for no limit, `Some(Some(n))` for a limit of `n`, and
/// `None` for invalid input.
fn parse_limit(text: &str, parse: fn(&str) -> Option<u64>) -> Option<Option<u64>> {
    if matches!(text, "-1" | "none" | "unlimited" | "infinite") {
        return Some(None);
    }
    parse(text).filter(|n| *n > 0).map(Some)
}

fn parse_duration_ms(text: &str) -> Option<u64> {
    if let Ok(ms) = text.parse::<u64>() {
        return Some(ms);
    }
    let duration: Duration = humantime::parse_duration(text).ok()?;
    u64::try_from(duration.as_millis()).ok()
}

fn parse_size_bytes(text: &str) -> Option<u64> {
    text.parse::<bytesize::ByteSize>().ok().map(|size| size.as_u64())
}

/// Truncates a long value for use in an error message.
fn truncate_for_error(value: &str) -> String {
    const MAX_CHARS: usize = 60;
    if value.chars().count() <= MAX_CHARS {
        return value.to_owned();
    }
    value.chars().take(MAX_CHARS).chain(std::iter::once('…')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_partitions_setting_has_stable_bytes() {
        let setting = TopicSetting::AutoPartitions("k".to_owned(), 8);
        let bytes = raft_store::envelope_codec::encode(0, 1, &setting).unwrap();
        assert_eq!(bytes[12..], [10, 1, b'k', 8], "the payload follows a header of 12 bytes");
    }

    #[test]
    fn subject_name_strategy_has_stable_bytes() {
        let setting = TopicSetting::SubjectNameStrategy(RecordPart::Value, SubjectNameStrategy::TopicRecord);
        assert_eq!(raft_store::envelope_codec::encode(0, 1, &setting).unwrap()[12..], [11, 1, 2]);
    }

    #[test]
    fn aliases_resolve_and_displayed_values_round_trip() {
        for (alias, key) in ALIASES {
            assert_eq!(canonical_key(alias).unwrap(), key);
        }
        let config =
            TopicConfig { retention_bytes: Some(5), description: "a b".into(), ..Default::default() };
        for (key, value) in config.entries() {
            let setting = parse_setting(key, &value).unwrap();
            assert_eq!(setting.key(), key);
            assert_eq!(config.get(key), Some(setting));
        }
    }

    fn cleanup_setting(key: &str, value: &str) -> TopicSetting {
        TopicSetting::Cleanup(key.to_owned(), value.to_owned())
    }

    #[test]
    fn cleanup_override_is_stored_with_its_value_and_can_be_removed() {
        let mut overridden = BTreeSet::from(["retention_ms".to_owned()]);
        cleanup_setting(CLEANUP_POLICY, "compact").add_override(&mut overridden);
        cleanup_setting(CLEANUP_POLICY, "delete").add_override(&mut overridden);
        assert_eq!(
            overridden.iter().map(|entry| override_key(entry)).collect::<Vec<_>>(),
            ["cleanup_policy", "retention_ms"]
        );
        let config = TopicConfig::default();
        assert_eq!(config.all_entries(&overridden)[CLEANUP_POLICY], "delete");
        assert_eq!(config.all_entries(&overridden).len(), SETTING_KEYS.len());
        config.get(CLEANUP_POLICY).unwrap().remove_override(&mut overridden);
        assert_eq!(overridden, BTreeSet::from(["retention_ms".to_owned()]));
    }

    #[test]
    fn durations_sizes_and_unlimited_values_are_parsed() {
        let cases = [
            ("retention.ms", "7d", TopicSetting::RetentionMs(Some(604_800_000))),
            ("retention", "90", TopicSetting::RetentionMs(Some(90))),
            ("retention-ms", "-1", TopicSetting::RetentionMs(None)),
            ("retention_bytes", "none", TopicSetting::RetentionBytes(None)),
            ("retention_bytes", "10GiB", TopicSetting::RetentionBytes(Some(10 << 30))),
            ("segment.bytes", "64MiB", TopicSetting::SegmentBytes(64 << 20)),
            ("max.message.bytes", "8MiB", TopicSetting::MaxBatchBytes(8 << 20)),
            ("min.insync.replicas", "2", TopicSetting::MinInsyncReplicas(2)),
            ("description", "orders of shops", TopicSetting::Description("orders of shops".into())),
            ("message.timestamp.type", "LogAppendTime", TopicSetting::TimestampType(true)),
            ("message_timestamp_type", "append", TopicSetting::TimestampType(true)),
            ("max.compaction.lag.ms", "2s", cleanup_setting("max_compaction_lag_ms", "2000")),
            ("timestamp_type", "create", TopicSetting::TimestampType(false)),
            ("cleanup.policy", " Compact, delete", cleanup_setting("cleanup_policy", "compact,delete")),
            ("delete.retention.ms", "2h", cleanup_setting("delete_retention_ms", "7200000")),
            ("min.cleanable.dirty.ratio", "0.10", cleanup_setting("min_cleanable_dirty_ratio", "0.10")),
        ];
        for (key, value, expected) in cases {
            assert_eq!(parse_setting(key, value), Ok(expected), "{key}={value}");
        }
    }

    #[test]
    fn invalid_value_error_names_the_setting() {
        let long = "x".repeat(DESCRIPTION_BYTES_MAX + 1);
        let cases = [
            ("retention_ms", "soon"),
            ("retention_ms", "0"),
            ("retention_ms", "-7"),
            ("retention_bytes", ""),
            ("segment_bytes", "1KiB"),
            ("segment_bytes", "none"),
            ("segment_bytes", "3GiB"),
            ("max_batch_bytes", "9MiB"),
            ("max_batch_bytes", "5GiB"),
            ("min_insync_replicas", "0"),
            ("min_insync_replicas", "8"),
            ("description", "two\nlines"),
            ("timestamp_type", "now"),
            ("cleanup_policy", "compress"),
            ("key_index", "yes"),
            ("min_cleanable_dirty_ratio", "1.5"),
            ("min_compaction_lag_ms", "-1"),
            ("max_compaction_lag_ms", "0"),
            ("description", long.as_str()),
        ];
        for (key, value) in cases {
            let error = parse_setting(key, value).unwrap_err();
            assert!(
                matches!(&error, TopicSettingParseError::BadValue { key: k, .. } if *k == key),
                "{key}={value}: {error}"
            );
            assert!(error.to_string().len() < 250);
        }
    }

    #[test]
    fn misspelled_key_error_suggests_the_nearest_key() {
        for (wrong, right) in [
            ("retention.msec", "retention_ms"),
            ("retention_byte", "retention_bytes"),
            ("min.insync", "min_insync_replicas"),
            ("segmentbytes", "segment_bytes"),
            ("max_batch", "max_batch_bytes"),
        ] {
            let error = parse_setting(wrong, "1").unwrap_err();
            assert_eq!(error, TopicSettingParseError::UnknownKey { key: wrong.into(), nearest: right });
            assert!(error.hint().contains(right));
        }
        let long = parse_setting(&"x".repeat(1 << 20), "1").unwrap_err();
        assert!(long.to_string().len() < 250, "the key must be truncated");
    }
}
