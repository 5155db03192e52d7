//! Reads and writes the topic settings that are stored in labels. No other module knows how these labels are named.
//!
//! Every released broker can store labels, so these settings need no feature level, and mirrors and backups copy
//! them. A label has the setting's name in Kafka and a value in Kafka's notation. Users can also write the labels
//! directly, so a stored value may be invalid.

use std::collections::{BTreeMap, BTreeSet};

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::config::parse_setting;
use super::setting_table::{
    LONG_MAX, MAX_COMPACTION_LAG_MS, REMOTE_STORAGE_ENABLE, SettingEffect, SettingStorage, TOPIC_SETTINGS,
    TopicSettingDefinition, find_setting, override_value,
};
use super::setting_type::{NO_LIMIT, SettingType};

const LABEL_PREFIX: &str = "kafka/";
/// The stored value of a [`SettingType::Limit`] that sets no limit.
const UNLIMITED: u64 = i64::MAX.unsigned_abs();

fn label_settings() -> impl Iterator<Item = &'static TopicSettingDefinition> {
    TOPIC_SETTINGS.iter().filter(|setting| setting.storage != SettingStorage::Override)
}

/// Returns the setting with exactly this name in Kafka, unless it is always stored as an override.
pub fn find_by_kafka_name(name: &str) -> Option<&'static TopicSettingDefinition> {
    label_settings().find(|setting| setting.kafka_name == name)
}

/// Like [`find_by_kafka_name`], but ignores case and accepts underscores or hyphens instead of dots.
pub fn find_by_any_name(name: &str) -> Option<&'static TopicSettingDefinition> {
    find_by_kafka_name(&name.trim().to_ascii_lowercase().replace(['_', '-'], "."))
}

/// Returns the setting that a label stores. Such a label is exempt from the label limit.
pub fn find_by_label(label: &str) -> Option<&'static TopicSettingDefinition> {
    find_by_kafka_name(kafka_name(label)?)
}

/// True if the label stores a setting of tiered storage.
pub fn is_tiering_label(label: &str) -> bool {
    find_by_label(label).is_some_and(TopicSettingDefinition::is_tiering)
}

/// Returns the name of the Kafka config that a label stores, even if the table has no such setting.
pub fn kafka_name(label: &str) -> Option<&str> {
    label.strip_prefix(LABEL_PREFIX)
}

/// Returns the label for a Kafka config, or `None` if its value is discarded.
pub fn label_key(name: &str) -> Option<String> {
    let is_stored =
        find_by_kafka_name(name).is_none_or(|setting| setting.storage != SettingStorage::Discarded);
    is_stored.then(|| format!("{LABEL_PREFIX}{name}"))
}

/// Returns the value that the labels have for a Kafka config, without validating it.
pub fn stored_value<'a>(labels: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    labels.iter().find(|(label, _)| kafka_name(label) == Some(name)).map(|(_, value)| value.trim())
}

/// Returns the canonical value that the labels have for a native setting. Returns `None` if the value is invalid, or
/// if it is a [`SettingType::Limit`] that sets no limit.
pub fn label_value(labels: &BTreeMap<String, String>, key: &str) -> Option<String> {
    let setting = find_setting(key)?;
    let text = stored_value(labels, setting.kafka_name)?;
    match setting.value_type {
        SettingType::Limit(_) => text
            .parse::<u64>()
            .ok()
            .filter(|limit| (1..UNLIMITED).contains(limit))
            .map(|limit| limit.to_string()),
        value_type => value_type.canonical_value(text),
    }
}

/// Returns the compaction deadline of a topic with these labels, if it has one.
pub fn max_compaction_lag_ms(labels: &BTreeMap<String, String>) -> Option<u64> {
    label_value(labels, MAX_COMPACTION_LAG_MS)?.parse().ok()
}

/// Returns the value that Kafka's config APIs report, or `None` if that is the topic's native value or the default.
pub fn reported_kafka_value(
    labels: &BTreeMap<String, String>,
    setting: &TopicSettingDefinition,
) -> Option<String> {
    if matches!(setting.storage, SettingStorage::Override | SettingStorage::OverrideOrLabel) {
        return None;
    }
    let unlimited = matches!(setting.value_type, SettingType::Limit(_)).then_some(LONG_MAX);
    stored_value(labels, setting.kafka_name).or(unlimited).map(str::to_ascii_lowercase)
}

/// Adds the values that `labels` store to the description of a topic's native settings.
///
/// The tiering settings of a topic that is not tiered remain in `labels`, and are not added to `overridden`. Released
/// clients depend on both: their backups keep only these labels, and when a resource file enables tiering, they remove
/// the labels without setting the values again that were already listed as overridden.
pub fn add_to_description(
    config: &mut BTreeMap<String, String>,
    overridden: &mut Vec<String>,
    labels: &mut BTreeMap<String, String>,
) {
    let is_tiered = config.get(REMOTE_STORAGE_ENABLE).is_some_and(|value| value == "true");
    for setting in
        label_settings().filter(|setting| setting.is_native && setting.storage == SettingStorage::Label)
    {
        let Some(value) = label_value(labels, setting.key) else { continue };
        config.insert(setting.key.to_owned(), value);
        if is_tiered || setting.effect != SettingEffect::WhileTiered {
            overridden.push(setting.key.to_owned());
        }
    }
    overridden.sort();
    labels.retain(|label, _| !(is_tiered && is_tiering_label(label)));
}

/// Turns the resets in an update into removals of the `current` labels. Call it before [`move_to_labels`].
pub fn move_resets_to_labels(
    set: &BTreeMap<String, String>,
    reset: &mut Vec<String>,
    labels: &mut BTreeMap<String, Option<String>>,
    current: &BTreeMap<String, String>,
) {
    // The old value may be stored in the other place, so a new value first resets both.
    for setting in label_settings().filter(|setting| setting.storage == SettingStorage::OverrideOrLabel) {
        if set.keys().filter_map(|name| find_by_any_name(name)).any(|found| found.key == setting.key) {
            reset.push(setting.key.to_owned());
        }
    }
    reset.retain(|name| {
        let Some(setting) = find_by_any_name(name) else { return true };
        if let Some(label) = label_key(setting.kafka_name).filter(|label| current.contains_key(label)) {
            // A new value in the same request wins, as with other settings.
            labels.entry(label).or_insert(None);
        }
        setting.storage == SettingStorage::OverrideOrLabel
    });
}

/// Removes the values that are not stored as overrides from `settings`, and passes each label with its value to
/// `store`. Returns the removed settings.
///
/// # Errors
/// `InvalidConfig`, with the valid values as its hint.
pub fn move_to_labels(
    settings: &mut BTreeMap<String, String>,
    mut store: impl FnMut(String, String),
) -> Result<Vec<&'static TopicSettingDefinition>, ApiError> {
    let mut moved = Vec::new();
    for (name, value) in std::mem::take(settings) {
        match find_by_any_name(&name) {
            Some(setting) if !is_override(setting, &value)? => {
                let value = to_kafka_notation(setting, value)?;
                validate_setting(setting.kafka_name, &value)?;
                if let Some(label) = label_key(setting.kafka_name) {
                    store(label, value);
                }
                moved.push(setting);
            }
            _ => _ = settings.insert(name, value),
        }
    }
    Ok(moved)
}

fn is_override(setting: &TopicSettingDefinition, value: &str) -> Result<bool, ApiError> {
    Ok(setting.storage == SettingStorage::OverrideOrLabel && parse_native(setting, value)? != setting.default)
}

fn parse_native(setting: &TopicSettingDefinition, value: &str) -> Result<String, ApiError> {
    let mut parsed = BTreeSet::new();
    parse_setting(setting.key, value)?.add_override(&mut parsed);
    Ok(override_value(&parsed, setting.key).unwrap_or_default().to_owned())
}

fn to_kafka_notation(setting: &TopicSettingDefinition, value: String) -> Result<String, ApiError> {
    let is_valid = |text: &str| label_type(setting).canonical_value(text).is_some();
    Ok(match setting.value_type {
        SettingType::Limit(_) => {
            parse_native(setting, &value)?.parse().unwrap_or(UNLIMITED).min(UNLIMITED).to_string()
        }
        _ if is_valid(&value) => value,
        _ if setting.is_native => parse_native(setting, &value)?.replace(NO_LIMIT, "-1"),
        // The CLI sends Kafka's -1 as "none".
        _ if value == NO_LIMIT && is_valid("-1") => "-1".to_owned(),
        _ => value,
    })
}

/// The values that a setting's label can have.
fn label_type(setting: &TopicSettingDefinition) -> SettingType {
    match (setting.storage, setting.value_type) {
        (SettingStorage::OverrideOrLabel, _) => SettingType::False("a label cannot enable this setting"),
        (_, SettingType::Limit(_)) => SettingType::Long(1),
        (_, SettingType::LocalLimit(_)) => SettingType::Long(-2),
        (_, value_type) => value_type,
    }
}

/// Validates the value for the label of a Kafka config. Ignores names that [`find_by_kafka_name`] does not know.
///
/// # Errors
/// `InvalidConfig`, with the valid values as its hint.
pub fn validate_setting(name: &str, value: &str) -> Result<(), ApiError> {
    match find_by_kafka_name(name).map(label_type) {
        Some(value_type) if value_type.canonical_value(value).is_none() => {
            let message = format!("invalid value {value:?} for {name}");
            Err(ApiError::new(ErrorCode::InvalidConfig, message).hint(value_type.expected()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
