//! The table of topic settings. Parsing, defaults, feature level checks, OpenAPI and Kafka's config APIs read it.
//!
//! To add a setting, add a row with a `level` that no released broker supports. Then regenerate the lists in the
//! manual, the console and the CLI with `ALTAIR_BLESS=1 cargo test -p engine-metadata --lib setting_table`.
//! Code reads the setting with [`effective_value`].
//!
//! The metadata state machine exempts the labels of all rows whose `storage` is not [`SettingStorage::Override`] from
//! the label limit. Released brokers must agree on that set, so a new setting is stored as an override.

use std::collections::BTreeSet;

use self::SettingEffect::{Always, Never, WhileTiered};
use self::SettingStorage::{Discarded, Label, Override, OverrideOrLabel};
use super::setting_type::SettingType::{
    self, AtLeast, Choice, False, Fraction, GzipLevel, Int, Limit, List, LocalLimit, Long, OneOf, Range,
    Replicas, Text, Version,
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
    /// Where a topic stores the value.
    pub storage: SettingStorage,
    /// When the broker enforces the value.
    pub effect: SettingEffect,
    /// False for a Kafka-only setting, whose key is its name in Kafka. Every API accepts it, but only Kafka's config
    /// APIs list it.
    pub is_native: bool,
    /// Whether Kafka 4 has removed the setting. It has no default, and is listed only for the topics that set it.
    pub is_obsolete: bool,
}

/// Where a topic stores the value of a setting. See [`label_settings`](super::label_settings).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingStorage {
    /// In the topic's configuration or its overridden settings.
    Override,
    /// In a label, in Kafka's notation.
    Label,
    /// The default `false` in a label, which every feature level supports, and `true` as an override.
    OverrideOrLabel,
    /// Nowhere. The value is only validated.
    Discarded,
}

/// When the broker enforces a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingEffect {
    /// On every topic.
    Always,
    /// Only while the topic is tiered. Kafka accepts the setting on any topic.
    WhileTiered,
    /// The setting is only accepted so that Kafka's tools can read back the value that they set.
    Never,
}

impl TopicSettingDefinition {
    /// True for the settings of tiered storage, including the one that enables it.
    pub fn is_tiering(&self) -> bool {
        self.effect == WhileTiered || self.key == REMOTE_STORAGE_ENABLE
    }
}

/// Declares [`TOPIC_SETTINGS`] and a constant for each native key. A native row has the key, label, type, default and
/// description, and a Kafka-only row has the name, type and default. Any optional fields follow.
macro_rules! topic_settings {
    ($($name:ident = $key:literal, $label:literal, $type:expr, $default:literal, $description:literal
        $(, $field:ident: $value:expr)*;)*
     @kafka_only
     $($kafka_name:expr, $kafka_type:expr, $kafka_default:expr $(, $kafka_field:ident: $kafka_value:expr)*;)*) => {
        $(#[doc = $description] pub const $name: &str = $key;)*
        /// All topic settings. The native ones come first, in display order.
        pub static TOPIC_SETTINGS: &[TopicSettingDefinition] = &[
            $(TopicSettingDefinition {
                label: $label, description: $description, $($field: $value,)*
                ..native_row($key, $type, $default)
            },)*
            $(TopicSettingDefinition {
                $($kafka_field: $kafka_value,)*
                ..kafka_only_row($kafka_name, $kafka_type, $kafka_default)
            },)*
        ];
    };
}

const fn native_row(
    key: &'static str,
    value_type: SettingType,
    default: &'static str,
) -> TopicSettingDefinition {
    TopicSettingDefinition {
        storage: Override,
        effect: Always,
        is_native: true,
        ..kafka_only_row(key, value_type, default)
    }
}

const fn kafka_only_row(
    key: &'static str,
    value_type: SettingType,
    default: &'static str,
) -> TopicSettingDefinition {
    TopicSettingDefinition {
        key,
        label: "",
        value_type,
        default,
        description: NO_EFFECT,
        kafka_name: key,
        aliases: &[],
        level: 0,
        ignores_case: false,
        link: "",
        storage: Label,
        effect: Never,
        is_native: false,
        is_obsolete: false,
    }
}

/// How far a record's timestamp can be ahead of the broker's clock.
pub const TIMESTAMP_AFTER_MAX: &str = "message.timestamp.after.max.ms";
/// How far a record's timestamp can be behind the broker's clock.
pub const TIMESTAMP_BEFORE_MAX: &str = "message.timestamp.before.max.ms";
/// The maximum size of a record in a compressed batch.
pub const DECOMPRESSED_RECORD_BYTES_MAX: &str = "max.decompressed.message.bytes";
/// Whether a share group can select the topic as its dead-letter topic.
pub const DEAD_LETTERS_ENABLED: &str = "errors.deadletterqueue.group.enable";
/// Kafka's name for [`REMOTE_STORAGE_ENABLE`].
pub const TIERING_ENABLED: &str = "remote.storage.enable";
/// How long automatic compaction leaves the newest segment alone.
pub const SEGMENT_MS: &str = "segment.ms";

/// The description of a setting that the broker does not enforce.
pub const NO_EFFECT: &str = "Accepted for compatibility with Kafka. Has no effect.";
const AS_IN_KAFKA: &str = "Has the same meaning as in Kafka.";
const ONLY_CLEAN_ELECTIONS: &str = "only a replica with all committed records can become leader";
/// The largest value of a Kafka config.
pub const LONG_MAX: &str = "9223372036854775807";

const COMPRESSION: SettingType = OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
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
        kafka_name: "max.compaction.lag.ms", ignores_case: true, storage: Label;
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
        kafka_name: TIERING_ENABLED, level: 13, link: "tiered-storage.md", storage: OverrideOrLabel;
    LOCAL_RETENTION_MS = "local_retention_ms", "Local retention time", LocalLimit(Millis), "-2",
        "Age at which a tiered topic's uploaded records are deleted from the brokers' disks. Cannot exceed the \
         retention time. `-2` means the retention time.",
        kafka_name: "local.retention.ms", level: 13, storage: Label, effect: WhileTiered;
    LOCAL_RETENTION_BYTES = "local_retention_bytes", "Local retention size", LocalLimit(Bytes), "-2",
        "Local size of a tiered partition above which uploaded records are deleted from the brokers' disks. Cannot \
         exceed the retention size. `-2` means the retention size.",
        kafka_name: "local.retention.bytes", level: 13, storage: Label, effect: WhileTiered;
    REMOTE_LOG_COPY_DISABLE = "remote_log_copy_disable", "Stop uploads", BOOLEAN, "false",
        "Whether a tiered topic stops uploading. Its remote records stay readable. Requires local retention limits \
         that are `-2` or equal to the total limits.",
        kafka_name: "remote.log.copy.disable", level: 13, storage: Label, effect: WhileTiered;
    REMOTE_LOG_DELETE_ON_DISABLE = "remote_log_delete_on_disable", "Delete remote records on disable", BOOLEAN, "false",
        "Whether tiered storage can be switched off, which deletes the records that are only in remote storage.",
        kafka_name: "remote.log.delete.on.disable", level: 13, storage: Label, effect: WhileTiered;
    DESCRIPTION = "description", "Description", Text(1000), "",
        "Free text that describes the topic.",
        kafka_name: "", aliases: &["desc", "comment"];

    @kafka_only
    "compression.gzip.level", GzipLevel, "-1";
    "compression.lz4.level", Int(1, 17), "9";
    "compression.type", COMPRESSION, "producer";
    "compression.zstd.level", Int(-131_072, 22), "3";
    DEAD_LETTERS_ENABLED, BOOLEAN, "true", effect: Always, description: AS_IN_KAFKA;
    "file.delete.delay.ms", Long(0), "60000";
    "flush.messages", Long(1), LONG_MAX;
    "flush.ms", Long(0), LONG_MAX;
    // Tools set the lists of throttled replicas, which can have any length, only for the time of a reassignment.
    "follower.replication.throttled.replicas", Replicas, "", storage: Discarded;
    "index.interval.bytes", Int(0, i32::MAX), "4096";
    "leader.replication.throttled.replicas", Replicas, "", storage: Discarded;
    DECOMPRESSED_RECORD_BYTES_MAX, Int(1, 2_147_483_639), "2147483639", effect: Always, description: AS_IN_KAFKA;
    "message.downconversion.enable", BOOLEAN, "", is_obsolete: true;
    "message.format.version", Version, "", is_obsolete: true;
    TIMESTAMP_AFTER_MAX, Long(0), LONG_MAX, effect: Always, description: AS_IN_KAFKA;
    TIMESTAMP_BEFORE_MAX, Long(0), LONG_MAX, effect: Always, description: AS_IN_KAFKA;
    "message.timestamp.difference.max.ms", Long(0), "", is_obsolete: true;
    "preallocate", BOOLEAN, "false";
    "remote.copy.lag.bytes", Long(-1), "-1";
    "remote.copy.lag.ms", Long(-1), "0";
    "segment.index.bytes", Int(4, i32::MAX), "10485760";
    "segment.jitter.ms", Long(0), "0";
    SEGMENT_MS, Long(1), "604800000", effect: Always, description: AS_IN_KAFKA;
    "unclean.leader.election.enable", False(ONLY_CLEAN_ELECTIONS), "false", description: ONLY_CLEAN_ELECTIONS;
}

/// Returns the settings that every API lists, in display order.
pub fn native_settings() -> impl Iterator<Item = &'static TopicSettingDefinition> {
    TOPIC_SETTINGS.iter().filter(|setting| setting.is_native)
}

/// Returns the native setting with this canonical name.
pub fn find_setting(key: &str) -> Option<&'static TopicSettingDefinition> {
    native_settings().find(|setting| setting.key == key)
}

/// Returns the canonical names of all native settings, separated by commas.
pub fn setting_key_list() -> String {
    native_settings().map(|setting| setting.key).collect::<Vec<_>>().join(", ")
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
