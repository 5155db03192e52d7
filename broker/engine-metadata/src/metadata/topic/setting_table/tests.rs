//! Checks the table against the stored format, and generates the lists of settings that are outside the broker.

use std::path::Path;

use super::*;
use crate::metadata::feature_level;
use crate::metadata::topic::config::{REPLICATION_FACTOR_MAX, TopicConfig, canonical_key, parse_setting};

/// A key, a value, the replicated bytes, and whether the topic's overridden settings also store the value.
const GOLDEN: [(&str, &str, &[u8], bool); 21] = [
    ("retention_ms", "90", b"\x00\x01\x5a", false),
    ("retention_bytes", "none", b"\x01\x00", false),
    ("segment_bytes", "65536", b"\x02\xfc\x00\x00\x01\x00", false),
    ("max_batch_bytes", "1024", b"\x03\xfb\x00\x04", false),
    ("min_insync_replicas", "1", b"\x04\x01", false),
    ("description", " A=b", b"\x05\x04 A=b", false),
    ("restoring", "true", b"\x06", false),
    ("timestamp_type", "append", b"\x07\x01", false),
    ("cleanup_policy", "compact", b"\x08\x0ecleanup_policy\x07compact", true),
    ("min_cleanable_dirty_ratio", "0.10", b"\x08\x19min_cleanable_dirty_ratio\x040.10", true),
    ("delete_retention_ms", "5", b"\x08\x13delete_retention_ms\x015", true),
    ("min_compaction_lag_ms", "0", b"\x08\x15min_compaction_lag_ms\x010", true),
    ("max_compaction_lag_ms", "7", b"\x08\x15max_compaction_lag_ms\x017", true),
    ("key_index", "false", b"\x08\x09key_index\x05false", true),
    ("key_schema_validation", "id", b"\x09\x00\x01", true),
    ("value_schema_validation", "full", b"\x09\x01\x02", true),
    ("auto_partitions_max", "8", b"\x0a\x13auto_partitions_max\x08", true),
    ("auto_partitions_bytes_per_second", "9", b"\x0a\x20auto_partitions_bytes_per_second\x09", true),
    ("auto_partitions_window_ms", "5000", b"\x0a\x19auto_partitions_window_ms\xfb\x88\x13", true),
    ("key_subject_name_strategy", "record", b"\x0b\x00\x01", true),
    ("value_subject_name_strategy", "topic_record", b"\x0b\x01\x02", true),
];

#[test]
fn stored_form_is_stable() {
    for (key, value, bytes, stores_value) in GOLDEN {
        let encoded = raft_store::envelope_codec::encode(0, 1, &parse_setting(key, value).unwrap()).unwrap();
        assert_eq!(&encoded[12..], bytes, "{key}: the payload follows a header of 12 bytes");
        let (config, overridden) = TopicConfig::default().with_overrides([(key, value)]).unwrap();
        let entry = if stores_value { format!("{key}={value}") } else { key.to_owned() };
        assert_eq!(overridden, BTreeSet::from([entry]));
        assert!(key == "restoring" || config.all_entries(&overridden)[key] == value, "{key}");
    }
    let unstored =
        [(TIMESTAMP_TYPE, "create"), (KEY_SCHEMA_VALIDATION, "none"), (KEY_SUBJECT_NAME_STRATEGY, "topic")];
    assert!(TopicConfig::default().with_overrides(unstored).unwrap().1.is_empty());
}

#[test]
fn names_are_unique_and_defaults_are_canonical() {
    let config = TopicConfig::default();
    for &TopicSettingDefinition { key, kafka_name, aliases, default, value_type, .. } in native_settings() {
        for name in [key, kafka_name].iter().chain(aliases).filter(|name| !name.is_empty()) {
            assert_eq!(canonical_key(name), Ok(key));
        }
        assert_eq!(value_type.canonical_value(default).as_deref(), Some(default), "{key}");
        assert_eq!(config.all_entries(&BTreeSet::new())[key], default);
        assert_eq!(config.get(key), Some(parse_setting(key, default).unwrap()));
    }
    assert_eq!(config.all_entries(&BTreeSet::new()).len(), native_settings().count());
    assert!(canonical_key("").is_err());
}

#[test]
fn maximums_match_the_limits_of_the_broker() {
    for (key, max) in [
        (MAX_BATCH_BYTES, u32::try_from(wire::limits::BATCH_BYTES_MAX).unwrap()),
        (MIN_INSYNC_REPLICAS, REPLICATION_FACTOR_MAX),
        (AUTO_PARTITIONS_MAX, wire::limits::PARTITIONS_MAX),
    ] {
        assert_eq!(
            [max, max + 1].map(|n| parse_setting(key, &n.to_string()).is_ok()),
            [true, false],
            "{key}"
        );
    }
}

#[test]
fn settings_require_the_level_of_their_feature() {
    for &TopicSettingDefinition { key, level, .. } in native_settings() {
        let is_correct = match key {
            KEY_INDEX => level == feature_level::KEY_INDEX,
            REMOTE_STORAGE_ENABLE => level == feature_level::TIERED_STORAGE,
            _ if !GOLDEN.iter().any(|row| row.0 == key) => (13..=feature_level::NEWEST).contains(&level),
            _ if key.ends_with("schema_validation") => level == feature_level::SCHEMAS,
            _ if key.ends_with("name_strategy") => level == feature_level::SUBJECT_NAME_STRATEGIES,
            _ if key.starts_with("auto_partitions") => level == feature_level::AUTO_PARTITIONS,
            _ => level == 0,
        };
        assert!(is_correct, "{key} has level {level}");
    }
}

/// Checks that the lines after `header`, up to `end` or the end of the file, are the rows of all native settings.
fn check_generated(file: &str, header: &str, end: &str, row: fn(&TopicSettingDefinition) -> String) {
    check_rows(file, header, end, native_settings().map(row));
}

fn check_rows(file: &str, header: &str, end: &str, rows: impl Iterator<Item = String>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(header).unwrap();
    let after = rest.find(end).map_or("\n", |index| &rest[index..]);
    let rows = rows.collect::<Vec<_>>().join("\n");
    let expected = format!("{before}{header}{rows}{after}");
    if std::env::var_os("ALTAIR_BLESS").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(text == expected, "{file} is stale: run this test with ALTAIR_BLESS=1");
    }
}

/// The console's name for the format of a setting's values.
fn format_name(setting: &TopicSettingDefinition) -> &'static str {
    match setting.value_type {
        Range(Millis, ..) | AtLeast(Millis, _) | Limit(Millis) | LocalLimit(Millis) => "duration",
        Range(Bytes, ..) | AtLeast(Bytes, _) | Limit(Bytes) | LocalLimit(Bytes) => "size",
        _ => "text",
    }
}

fn manual_row(setting: &TopicSettingDefinition) -> String {
    let TopicSettingDefinition { key, kafka_name, description, link, .. } = *setting;
    let units: &[(u64, &str)] = match format_name(setting) {
        "duration" => &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")],
        "size" => &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
        _ => &[],
    };
    let number: u64 = setting.default.parse().unwrap_or_default();
    let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
    let default =
        unit.map_or_else(|| setting.default.to_owned(), |(size, name)| format!("{}{name}", number / size));
    let code = |text: &str| if text.is_empty() { String::new() } else { format!("`{text}`") };
    let link = if link.is_empty() { String::new() } else { format!(" See the [details]({link}).") };
    let values = setting.value_type.expected();
    format!("| `{key}` | {} | {values} | {description}{link} | {} |", code(&default), code(kafka_name))
}

fn console_row(setting: &TopicSettingDefinition) -> String {
    let hint = format!("{} Enter {}.", setting.description.replace('`', ""), setting.value_type.expected());
    format!("  [{:?}, {:?}, {:?}, {hint:?}],", setting.key, setting.label, format_name(setting))
}

#[test]
fn generated_lists_are_current() {
    check_generated("docs/topics.md", "| name in Kafka |\n|---|---|---|---|---|\n", "\n\n", manual_row);
    check_generated("broker/http/assets/topic-setting-table.js", "= [\n", "\n];", console_row);
    check_generated("cli/src/topic_setting_keys.txt", "", "\n\n", |setting| setting.key.to_owned());
    let names = TOPIC_SETTINGS.iter().map(|setting| {
        let mut names = vec![setting.key, setting.kafka_name];
        names.extend(setting.aliases);
        names.retain(|name| !name.is_empty());
        names.dedup();
        names.join(" ")
    });
    check_rows("cli/resources/src/file/topic_setting_names.txt", "", "\n\n", names);
}
