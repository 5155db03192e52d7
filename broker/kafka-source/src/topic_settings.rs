//! Translates the configs of a Kafka topic to the settings of its copy.

use engine::metadata::topic::config::parse_setting;
use engine::metadata::topic::label_settings::{find_by_kafka_name, label_key};
use engine::metadata::topic::setting_table::SettingEffect;
use mirror::SourceTopicSettings;
use wire::limits::BATCH_BYTES_MAX;

use kafka_server::topic_configs::{ConfigEntry, SOURCE_DEFAULT, SOURCE_TOPIC, translate_config};

const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// The configs that decide which records a topic accepts and keeps. They are copied even if they have Kafka's
/// default value, because the target's default may differ.
const ALWAYS_COPIED: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    MAX_MESSAGE_BYTES,
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// Maximum number of unsupported configs that are reported for a topic.
const UNSUPPORTED_MAX: usize = 50;

/// Converts the effective configs of a topic, including those that it inherits from the broker.
pub(super) fn convert_configs(configs: &[ConfigEntry]) -> SourceTopicSettings {
    let mut converted = SourceTopicSettings::default();
    for ConfigEntry { name, value, config_source, .. } in configs {
        let is_always_copied = ALWAYS_COPIED.contains(&name.as_str());
        let Some(value) = value.as_deref().filter(|_| *config_source != SOURCE_DEFAULT || is_always_copied)
        else {
            continue;
        };
        if name == MAX_MESSAGE_BYTES && value.parse().is_ok_and(|bytes: usize| bytes > BATCH_BYTES_MAX) {
            // The config is still reported as unsupported, but the largest limit is closer than the default.
            converted.settings.insert("max_batch_bytes".to_owned(), BATCH_BYTES_MAX.to_string());
        }
        match translate_config(name, Some(value)) {
            Ok(Some((key, Some(value)))) if parse_setting(&key, &value).is_ok() => {
                converted.settings.insert(key, value);
            }
            // These configs are stored in labels. Inherited values matter only if they have an effect.
            Ok(None) if *config_source == SOURCE_TOPIC || has_effect(name) => {
                converted.labels.extend(label_key(name).map(|key| (key, value.to_owned())));
            }
            _ if (*config_source == SOURCE_TOPIC || is_always_copied)
                && converted.unsupported.len() < UNSUPPORTED_MAX =>
            {
                converted.unsupported.push(name.chars().filter(char::is_ascii_graphic).take(100).collect());
            }
            _ => {}
        }
    }
    converted.unsupported.sort();
    converted
}

fn has_effect(name: &str) -> bool {
    find_by_kafka_name(name).is_some_and(|setting| setting.effect == SettingEffect::Always)
}
