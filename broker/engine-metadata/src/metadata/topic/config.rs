//! The stored and replicated forms of the topic settings that [`table`] declares.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::collect_map::CollectMap;

use super::schema_validation::{RecordPart, SchemaValidation, SubjectNameStrategy};
use super::setting_table::{self as table, TIMESTAMP_TYPE, native_settings};
use super::setting_type::{NO_LIMIT, SettingType};

/// The largest `max_batch_bytes` that every feature level supports.
pub const BASELINE_BATCH_BYTES_MAX: u32 = 8 * 1024 * 1024;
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

/// Records get the time at which the leader appended them (`LogAppendTime` in Kafka).
pub const APPEND_TIME: &str = "append";

/// Marks a topic that is being restored from a backup. Until the setting is removed, the topic cannot be
/// read, and only the restore can write to it. It is not a field of [`TopicConfig`], and can only be set when
/// the topic is created.
pub const RESTORING: &str = "restoring";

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
    /// The key and canonical value of any setting without a variant of its own.
    KeyValue(String, String),
    /// The validation of record keys or values. Only used once the cluster's feature level supports it.
    SchemaValidation(RecordPart, SchemaValidation),
    /// The key and value of a setting for partition growth. Only used once the cluster's feature level supports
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
        expected: String,
    },
}

impl TopicSettingParseError {
    /// Returns a hint on how to correct the setting.
    pub fn hint(&self) -> String {
        match self {
            Self::UnknownKey { key, .. }
                if key.contains("retention") && (key.ends_with("hours") || key.ends_with("minutes")) =>
            {
                "use retention_ms with a unit, as in 168h".to_owned()
            }
            Self::UnknownKey { nearest, .. } => {
                format!("did you mean {nearest}? valid settings: {}", table::setting_key_list())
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
    if normalized == RESTORING {
        return Ok(RESTORING);
    }
    let is_match = |name: &&str| !name.is_empty() && name.replace('.', "_") == normalized;
    for setting in native_settings() {
        if [setting.key, setting.kafka_name].iter().chain(setting.aliases).any(is_match) {
            return Ok(setting.key);
        }
    }
    // Truncate the name first, because it is untrusted input and the cost of the comparison grows with its
    // length. Kafka's broker setting `log.retention.ms` corresponds to `retention.ms`, not to `local.retention.ms`.
    let truncated = truncate_for_error(normalized.trim_start_matches("log_").trim_start_matches("cleaner_"));
    let nearest = native_settings()
        .map(|setting| setting.key)
        .max_by(|a, b| strsim::jaro_winkler(&truncated, a).total_cmp(&strsim::jaro_winkler(&truncated, b)))
        .unwrap_or(table::RETENTION_MS);
    Err(TopicSettingParseError::UnknownKey { key: truncate_for_error(key), nearest })
}

/// Parses one setting. For example, `retention_ms` accepts `604800000`, `7d` or `none`, and sizes can be
/// written as `64MiB`. Also accepts the [values that only Kafka clients may set](TopicSetting::is_kafka_only_value).
///
/// # Errors
/// [`TopicSettingParseError`], which describes the valid values.
pub fn parse_setting(key: &str, value: &str) -> Result<TopicSetting, TopicSettingParseError> {
    let key = canonical_key(key)?;
    let definition = table::find_setting(key);
    // Only the internal marker `RESTORING` has no row.
    let value_type = definition.map_or(SettingType::Choice(&[("true", "true")]), |row| row.value_type);
    let ignores_case = definition.is_some_and(|row| row.ignores_case);
    let text = if ignores_case { value.to_ascii_lowercase() } else { value.to_owned() };
    let setting = value_type.canonical_value(&text).and_then(|text| TopicSetting::from_canonical(key, &text));
    let below_minimum =
        || TopicSetting::from_canonical(key, text.trim()).filter(TopicSetting::is_kafka_only_value);
    setting.or_else(below_minimum).ok_or_else(|| TopicSettingParseError::BadValue {
        key,
        value: truncate_for_error(value),
        expected: value_type.expected(),
    })
}

impl TopicSetting {
    /// Selects the replicated form of a canonical key and value. New settings use the last arm.
    fn from_canonical(key: &str, value: &str) -> Option<Self> {
        let (mode, strategy) = (SchemaValidation::parse(value), SubjectNameStrategy::parse(value));
        Some(match key {
            table::RETENTION_MS => Self::RetentionMs(value.parse().ok()),
            table::RETENTION_BYTES => Self::RetentionBytes(value.parse().ok()),
            table::SEGMENT_BYTES => Self::SegmentBytes(value.parse().ok()?),
            table::MAX_BATCH_BYTES => Self::MaxBatchBytes(value.parse().ok()?),
            table::MIN_INSYNC_REPLICAS => Self::MinInsyncReplicas(value.parse().ok()?),
            table::DESCRIPTION => Self::Description(value.to_owned()),
            RESTORING => Self::Restoring,
            TIMESTAMP_TYPE => Self::TimestampType(value == APPEND_TIME),
            table::KEY_SCHEMA_VALIDATION => Self::SchemaValidation(RecordPart::Key, mode?),
            table::VALUE_SCHEMA_VALIDATION => Self::SchemaValidation(RecordPart::Value, mode?),
            table::KEY_SUBJECT_NAME_STRATEGY => Self::SubjectNameStrategy(RecordPart::Key, strategy?),
            table::VALUE_SUBJECT_NAME_STRATEGY => Self::SubjectNameStrategy(RecordPart::Value, strategy?),
            table::AUTO_PARTITIONS_MAX
            | table::AUTO_PARTITIONS_BYTES_PER_SECOND
            | table::AUTO_PARTITIONS_WINDOW_MS => Self::AutoPartitions(key.to_owned(), value.parse().ok()?),
            _ => Self::KeyValue(key.to_owned(), value.to_owned()),
        })
    }

    /// True for a value below the setting's minimum that Kafka accepts. The other APIs reject it, because a user who
    /// takes 0 for "unlimited" would lose every record.
    pub fn is_kafka_only_value(&self) -> bool {
        matches!(
            self,
            Self::RetentionMs(Some(0)) | Self::RetentionBytes(Some(0)) | Self::MaxBatchBytes(..1024)
        )
    }

    /// True if the value requires the feature level `WIDER_TOPIC_SETTINGS`.
    pub fn needs_wider_settings(&self) -> bool {
        match self {
            Self::MaxBatchBytes(bytes) if *bytes > BASELINE_BATCH_BYTES_MAX => true,
            Self::KeyValue(key, value) => key == table::CLEANUP_POLICY && value == NO_LIMIT,
            other => other.is_kafka_only_value(),
        }
    }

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
            Self::KeyValue(key, value) => _ = overridden.insert(format!("{key}={value}")),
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
            Self::RetentionMs(_) => table::RETENTION_MS,
            Self::RetentionBytes(_) => table::RETENTION_BYTES,
            Self::SegmentBytes(_) => table::SEGMENT_BYTES,
            Self::MaxBatchBytes(_) => table::MAX_BATCH_BYTES,
            Self::MinInsyncReplicas(_) => table::MIN_INSYNC_REPLICAS,
            Self::Description(_) => table::DESCRIPTION,
            Self::SchemaValidation(part, _) => part.setting_key(),
            Self::SubjectNameStrategy(part, _) => part.strategy_key(),
            Self::Restoring => RESTORING,
            Self::TimestampType(_) => TIMESTAMP_TYPE,
            Self::KeyValue(key, _) | Self::AutoPartitions(key, _) => key,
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
            TopicSetting::Restoring | TopicSetting::TimestampType(_) | TopicSetting::KeyValue(..) => {}
        }
    }

    /// Returns the setting with this canonical name and its value in this configuration. Used to reset a
    /// setting to its default.
    pub fn get(&self, key: &str) -> Option<TopicSetting> {
        let field = self.entries().into_iter().find(|(known, _)| *known == key).map(|(_, value)| value);
        let default = if key == RESTORING { "" } else { table::find_setting(key)?.default };
        TopicSetting::from_canonical(key, field.as_deref().unwrap_or(default))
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
        let or_none = |limit: Option<u64>| limit.map_or_else(|| NO_LIMIT.to_owned(), |n| n.to_string());
        vec![
            (table::RETENTION_MS, or_none(self.retention_ms)),
            (table::RETENTION_BYTES, or_none(self.retention_bytes)),
            (table::SEGMENT_BYTES, self.segment_bytes.to_string()),
            (table::MAX_BATCH_BYTES, self.max_batch_bytes.to_string()),
            (table::MIN_INSYNC_REPLICAS, self.min_insync_replicas.to_string()),
            (table::DESCRIPTION, self.description.clone()),
        ]
    }

    /// Like [`Self::entries`], but also includes the settings that are stored only in a topic's `overridden`
    /// set.
    pub fn all_entries(&self, overridden: &BTreeSet<String>) -> BTreeMap<String, String> {
        let values = native_settings().map(|setting| match setting.key {
            TIMESTAMP_TYPE if overridden.contains(TIMESTAMP_TYPE) => (TIMESTAMP_TYPE, APPEND_TIME),
            key => (key, table::effective_value(overridden, key)),
        });
        let mut all = values.map(|(key, value)| (key.to_owned(), value.to_owned())).collect_map();
        all.extend(self.entries().into_iter().map(|(key, value)| (key.to_owned(), value)));
        all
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
    use table::CLEANUP_POLICY;

    #[test]
    fn displayed_values_round_trip() {
        let config =
            TopicConfig { retention_bytes: Some(5), description: "a b".into(), ..Default::default() };
        for (key, value) in config.entries() {
            let setting = parse_setting(key, &value).unwrap();
            assert_eq!(setting.key(), key);
            assert_eq!(config.get(key), Some(setting));
        }
    }

    fn cleanup_setting(key: &str, value: &str) -> TopicSetting {
        TopicSetting::KeyValue(key.to_owned(), value.to_owned())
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
        assert_eq!(config.all_entries(&overridden).len(), native_settings().count());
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
            ("max.message.bytes", "11MiB", TopicSetting::MaxBatchBytes(11 << 20)),
            ("min.insync.replicas", "2", TopicSetting::MinInsyncReplicas(2)),
            ("description", "orders of shops", TopicSetting::Description("orders of shops".into())),
            ("message.timestamp.type", "LogAppendTime", TopicSetting::TimestampType(true)),
            ("message_timestamp_type", "append", TopicSetting::TimestampType(true)),
            ("max.compaction.lag.ms", "2s", cleanup_setting("max_compaction_lag_ms", "2000")),
            ("timestamp_type", "create", TopicSetting::TimestampType(false)),
            ("cleanup.policy", " Compact, delete", cleanup_setting("cleanup_policy", "compact,delete")),
            ("delete.retention.ms", "1M", cleanup_setting("delete_retention_ms", "60000")),
            ("delete.retention.ms", "2h", cleanup_setting("delete_retention_ms", "7200000")),
            ("min.cleanable.dirty.ratio", "0.10", cleanup_setting("min_cleanable_dirty_ratio", "0.10")),
        ];
        for (key, value, expected) in cases {
            assert_eq!(parse_setting(key, value), Ok(expected), "{key}={value}");
        }
    }

    #[test]
    fn invalid_value_error_names_the_setting() {
        let long = "x".repeat(1001);
        let cases = [
            ("retention_ms", "soon"),
            ("retention_ms", "0s"),
            ("retention_ms", "-7"),
            ("retention_bytes", ""),
            ("segment_bytes", "1KiB"),
            ("segment_bytes", "none"),
            ("segment_bytes", "3GiB"),
            ("max_batch_bytes", "12MiB"),
            ("max_batch_bytes", "5GiB"),
            ("min_insync_replicas", "0"),
            ("min_insync_replicas", "8"),
            ("description", "two\nlines"),
            ("timestamp_type", "now"),
            ("cleanup_policy", "compress"),
            ("cleanup_policy", "delete,delete"),
            ("cleanup_policy", ""),
            ("auto_partitions_window_ms", "4999"),
            ("key_subject_name_strategy", "topicnamestrategy"),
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
            ("log.retention.ms", "retention_ms"),
            ("log.retention.bytes", "retention_bytes"),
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
