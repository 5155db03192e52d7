//! The table of topic settings. Parsing, defaults, feature level checks, OpenAPI and Kafka's config APIs read it.
//!
//! To add a setting, add a row with a `level` that no released broker supports. Then regenerate the lists in the
//! manual, the console and the CLI with `ALTAIR_BLESS=1 cargo test -p engine --lib setting_table`.
//! Code reads the setting with [`effective_value`].

use std::collections::BTreeSet;

use super::setting_type::SettingType::{
    self, AtLeast, Choice, Fraction, Limit, List, LocalLimit, Range, Text,
};
use super::setting_type::SettingUnit::{Bytes, Count, Millis};

/// The declaration of a topic setting.
#[derive(Debug)]
pub struct TopicSettingDefinition {
    /// The canonical name.
    pub key: &'static str,
    /// The label in the console.
    pub label: &'static str,
    /// The valid values.
    pub value_type: SettingType,
    /// The default value, in canonical form.
    pub default: &'static str,
    /// What the setting does.
    pub description: &'static str,
    /// The name in Kafka's config APIs, which defaults to the key. If it is empty, they omit the setting.
    pub kafka_name: &'static str,
    /// Other accepted names. Dots, hyphens and underscores are interchangeable in all names.
    pub aliases: &'static [&'static str],
    /// The feature level below which the setting is rejected. The settings for compaction and timestamps have none,
    /// because only some of their values are rejected.
    pub level: u32,
    /// Whether values are converted to lowercase before parsing, so that `1M` is a minute instead of a month.
    pub ignores_case: bool,
    /// A link to the details, relative to `docs/topics.md`, or empty.
    pub link: &'static str,
}

/// Declares [`TOPIC_SETTINGS`] and a constant for each key. A row has the key, label, type, default and description,
/// followed by any optional fields.
macro_rules! topic_settings {
    ($($name:ident = $key:literal, $label:literal, $type:expr, $default:literal, $description:literal
        $(, $field:ident: $value:expr)*;)*) => {
        $(#[doc = $description] pub const $name: &str = $key;)*
        /// All topic settings, in display order.
        pub static TOPIC_SETTINGS: &[TopicSettingDefinition] = &[$(TopicSettingDefinition {
            $($field: $value,)*
            ..TopicSettingDefinition {
                key: $key, label: $label, value_type: $type, default: $default, description: $description,
                kafka_name: $key, aliases: &[], level: 0, ignores_case: false, link: "",
            }
        }),*];
    };
}

const BOOLEAN: SettingType = Choice(&[("true", "true"), ("false", "false")]);
const TIMESTAMP_SOURCE: SettingType = Choice(&[("create", "CreateTime"), ("append", "LogAppendTime")]);
const VALIDATION: SettingType = Choice(&[("none", "false"), ("id", "true"), ("full", "true")]);
const STRATEGY: SettingType = Choice(&[
    ("topic", "io.confluent.kafka.serializers.subject.TopicNameStrategy"),
    ("record", "io.confluent.kafka.serializers.subject.RecordNameStrategy"),
    ("topic_record", "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy"),
]);

topic_settings! {
    RETENTION_MS = "retention_ms", "Retention time", Limit(Millis), "604800000",
        "How long records are retained, measured from the time the broker appended them.",
        kafka_name: "retention.ms", aliases: &["retention"];
    RETENTION_BYTES = "retention_bytes", "Retention size", Limit(Bytes), "none",
        "Size of a partition above which its oldest records are deleted.",
        kafka_name: "retention.bytes";
    // File headers would dominate smaller segments, and positions within a segment are 32 bits wide.
    SEGMENT_BYTES = "segment_bytes", "Segment size", Range(Bytes, "64KiB", "2147483647"), "1073741824",
        "Size at which a partition starts a new segment file. Retention deletes whole segments, so smaller \
         segments follow the retention limits more closely.",
        kafka_name: "segment.bytes";
    MAX_BATCH_BYTES = "max_batch_bytes", "Maximum batch size", Range(Bytes, "1KiB", "11MiB"), "1048576",
        "Maximum size of a record batch, and therefore of a record, measured after compression.",
        kafka_name: "max.message.bytes", aliases: &["message.max.bytes", "batch.max.bytes"];
    MIN_INSYNC_REPLICAS = "min_insync_replicas", "Minimum in-sync replicas", Range(Count, "1", "7"), "1",
        "Number of in-sync replicas required to accept writes with `acks=all`.",
        kafka_name: "min.insync.replicas", aliases: &["min_isr"], link: "#minimum-in-sync-replicas";
    TIMESTAMP_TYPE = "timestamp_type", "Timestamp type", TIMESTAMP_SOURCE, "create",
        "Whether records keep the producer's timestamp (`create`) or get the broker's (`append`).",
        kafka_name: "message.timestamp.type";
    KEY_SCHEMA_VALIDATION = "key_schema_validation", "Key schema validation", VALIDATION, "none",
        "Whether the broker checks the schema ID of each key (`id`), or also its content (`full`).",
        kafka_name: "confluent.key.schema.validation", level: 12, link: "schemas.md#validation";
    VALUE_SCHEMA_VALIDATION = "value_schema_validation", "Value schema validation", VALIDATION, "none",
        "Whether the broker checks the schema ID of each value (`id`), or also its content (`full`).",
        kafka_name: "confluent.value.schema.validation", level: 12, link: "schemas.md#validation";
    KEY_SUBJECT_NAME_STRATEGY = "key_subject_name_strategy", "Key subject name strategy", STRATEGY, "topic",
        "The subject for keys: `TOPIC-key` (`topic`), the record name (`record`) or `TOPIC-NAME` (`topic_record`).",
        kafka_name: "confluent.key.subject.name.strategy", level: 13, link: "schemas.md#validation";
    VALUE_SUBJECT_NAME_STRATEGY = "value_subject_name_strategy", "Value subject name strategy", STRATEGY, "topic",
        "The subject for values: `TOPIC-value` (`topic`), the record name (`record`) or `TOPIC-NAME` (`topic_record`).",
        kafka_name: "confluent.value.subject.name.strategy", level: 13, link: "schemas.md#validation";
    CLEANUP_POLICY = "cleanup_policy", "Cleanup policy", List(&["compact", "delete"]), "delete",
        "Whether old records are removed by the retention limits (`delete`), by log compaction (`compact`), by both, \
         or never (`none`).",
        kafka_name: "cleanup.policy", aliases: &["cleanup"], link: "#log-compaction";
    DIRTY_RATIO = "min_cleanable_dirty_ratio", "Minimum dirty ratio", Fraction, "0.5",
        "Fraction of a partition that must be uncompacted (dirty) before it is compacted again.",
        kafka_name: "min.cleanable.dirty.ratio", link: "#when-compaction-runs";
    DELETE_RETENTION_MS = "delete_retention_ms", "Tombstone retention", AtLeast(Millis, "0"), "86400000",
        "Minimum time for which a tombstone stays readable after all replicas have removed the records that it deletes.",
        kafka_name: "delete.retention.ms", ignores_case: true;
    COMPACTION_LAG_MS = "min_compaction_lag_ms", "Minimum compaction lag", AtLeast(Millis, "0"), "0",
        "Minimum age of a record before it can be compacted.",
        kafka_name: "min.compaction.lag.ms", ignores_case: true;
    MAX_COMPACTION_LAG_MS = "max_compaction_lag_ms", "Maximum compaction lag", Limit(Millis), "none",
        "Age at which a record is compacted regardless of the dirty ratio. Cannot be below the minimum compaction \
         lag. Stored in the label `kafka/max.compaction.lag.ms`.",
        kafka_name: "max.compaction.lag.ms", ignores_case: true;
    KEY_INDEX = "key_index", "Key index", BOOLEAN, "false",
        "Whether a compacted topic serves key lookups and conditional writes. Such a topic cannot gain partitions.",
        level: 12, link: "key-lookup.md";
    AUTO_PARTITIONS_MAX = "auto_partitions_max", "Maximum partitions for automatic growth", Range(Count, "0", "10000"), "0",
        "Partition count up to which the topic grows under sustained load, which changes the partition that a key \
         maps to. `0` disables growth.",
        level: 12, link: "#automatic-partition-growth";
    AUTO_PARTITIONS_BYTES_PER_SECOND = "auto_partitions_bytes_per_second", "Growth threshold per partition",
        AtLeast(Bytes, "1"), "10485760",
        "Bytes written per second and partition above which the topic grows.",
        level: 12;
    // The minimum is the interval at which brokers sample their throughput.
    AUTO_PARTITIONS_WINDOW_MS = "auto_partitions_window_ms", "Growth window", AtLeast(Millis, "5s"), "300000",
        "How long the throughput must stay above the growth threshold before the topic grows.",
        level: 12;
    REMOTE_STORAGE_ENABLE = "remote_storage_enable", "Tiered storage", BOOLEAN, "false",
        "Whether closed segments are uploaded to remote storage. A compacted topic cannot be tiered.",
        kafka_name: "remote.storage.enable", level: 13, link: "tiered-storage.md";
    LOCAL_RETENTION_MS = "local_retention_ms", "Local retention time", LocalLimit(Millis), "-2",
        "Age at which a tiered topic's uploaded records are deleted from the brokers' disks. Cannot exceed the \
         retention time. `-2` means the retention time.",
        kafka_name: "local.retention.ms", level: 13;
    LOCAL_RETENTION_BYTES = "local_retention_bytes", "Local retention size", LocalLimit(Bytes), "-2",
        "Local size of a tiered partition above which uploaded records are deleted from the brokers' disks. Cannot \
         exceed the retention size. `-2` means the retention size.",
        kafka_name: "local.retention.bytes", level: 13;
    REMOTE_LOG_COPY_DISABLE = "remote_log_copy_disable", "Stop uploads", BOOLEAN, "false",
        "Whether a tiered topic stops uploading. Its remote records stay readable. Requires local retention limits \
         that are `-2` or equal to the total limits.",
        kafka_name: "remote.log.copy.disable", level: 13;
    REMOTE_LOG_DELETE_ON_DISABLE = "remote_log_delete_on_disable", "Delete remote records on disable", BOOLEAN, "false",
        "Whether tiered storage can be switched off, which deletes the records that are only in remote storage.",
        kafka_name: "remote.log.delete.on.disable", level: 13;
    DESCRIPTION = "description", "Description", Text(1000), "",
        "Free text that describes the topic.",
        kafka_name: "", aliases: &["desc", "comment"];
}

/// Returns the setting with this canonical name.
pub fn find_setting(key: &str) -> Option<&'static TopicSettingDefinition> {
    TOPIC_SETTINGS.iter().find(|setting| setting.key == key)
}

/// Returns the canonical names of all settings, separated by commas.
pub fn setting_key_list() -> String {
    TOPIC_SETTINGS.iter().map(|setting| setting.key).collect::<Vec<_>>().join(", ")
}

/// Looks up the `key=value` entry of a setting in a topic's overridden settings.
pub fn override_value<'a>(overridden: &'a BTreeSet<String>, key: &str) -> Option<&'a str> {
    overridden.iter().find_map(|entry| entry.strip_prefix(key)?.strip_prefix('='))
}

/// Like [`override_value`], but falls back to the default. Not for the fields of `TopicConfig`, [`TIMESTAMP_TYPE`] or
/// settings that are stored in labels, which have no such entry.
pub fn effective_value<'a>(overridden: &'a BTreeSet<String>, key: &str) -> &'a str {
    override_value(overridden, key).or_else(|| Some(find_setting(key)?.default)).unwrap_or_default()
}

#[cfg(test)]
mod tests;
