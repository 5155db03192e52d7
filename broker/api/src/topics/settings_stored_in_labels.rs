//! Converts between topic settings and the labels that store some of them (see [`kafka_only_settings`]), so that every protocol accepts the same settings.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::command::ChangeTopic;
use engine::metadata::image::Topic;
use engine::metadata::state::topics::compute_topic_change;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::config::kafka_only_settings;
use engine::metadata::topic::config::kafka_only_settings::{
    MAX_COMPACTION_LAG, TIERING_ENABLED, UNLIMITED_LAG_MS,
};
use engine::metadata::topic::config::parse_setting;
use engine::metadata::topic::setting_table::{
    COMPACTION_LAG_MS, MAX_COMPACTION_LAG_MS, REMOTE_LOG_COPY_DISABLE, REMOTE_LOG_DELETE_ON_DISABLE,
    REMOTE_STORAGE_ENABLE, override_value,
};
use engine::metadata::topic::tiering::{self, TIERING_SETTINGS};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::describe::TopicDescription;

/// Moves settings of a new topic into its labels. Returns warnings.
pub(super) fn convert_create(
    config: &mut BTreeMap<String, String>,
    labels: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, ApiError> {
    extract_label_settings(config, false, |label, value| _ = labels.insert(label, value))
}

/// Turns changes of settings into changes of labels. Returns warnings.
pub(super) fn convert_update(
    set: &mut BTreeMap<String, String>,
    reset: &mut Vec<String>,
    labels: &mut BTreeMap<String, Option<String>>,
    topic: &Topic,
) -> Result<Vec<String>, ApiError> {
    // `true` is stored as an override and `false` in a label, so a new value first resets both.
    if set.keys().any(|key| kafka_only_settings::canonical_name(key) == Some(TIERING_ENABLED)) {
        reset.push(REMOTE_STORAGE_ENABLE.to_owned());
    }
    reset.retain(|key| {
        let Some(name) = kafka_only_settings::canonical_name(key) else { return true };
        if let Some(label) =
            kafka_only_settings::label_key(name).filter(|label| topic.attributes.labels.contains_key(label))
        {
            // A new value in the same request wins, as with other settings.
            labels.entry(label).or_insert(None);
        }
        name == TIERING_ENABLED
    });
    extract_label_settings(set, topic.is_tiered(), |label, value| _ = labels.insert(label, Some(value)))
}

/// Removes the settings that are stored in labels from `settings`, and passes each label with its value to `store`.
fn extract_label_settings(
    settings: &mut BTreeMap<String, String>,
    is_tiered: bool,
    mut store: impl FnMut(String, String),
) -> Result<Vec<String>, ApiError> {
    let (mut warnings, mut tiering_warnings) = (Vec::new(), Vec::new());
    for (key, value) in std::mem::take(settings) {
        let Some(name) = kafka_only_settings::canonical_name(&key) else {
            settings.insert(key, value);
            continue;
        };
        if name == TIERING_ENABLED && canonical_value(name, &value)? == "true" {
            settings.insert(key, value);
            continue;
        }
        let value = if name == MAX_COMPACTION_LAG {
            parse_max_lag_ms(&value)?.to_string()
        } else if name == TIERING_ENABLED {
            value
        } else if tiering::find_by_kafka_name(name).is_some() {
            tiering_warnings.push(format!("{name} has no effect until {REMOTE_STORAGE_ENABLE} is true"));
            match kafka_only_settings::validate_setting(name, &value) {
                Ok(()) => value,
                Err(_) => canonical_value(name, &value)?.replace("none", "-1"),
            }
        } else {
            if !kafka_only_settings::has_effect(name) {
                warnings.push(format!("{name} is accepted for compatibility with Kafka and has no effect"));
            }
            // The CLI sends Kafka's -1 as "none".
            if value == "none" && kafka_only_settings::validate_setting(name, "-1").is_ok() {
                "-1".to_owned()
            } else {
                value
            }
        };
        kafka_only_settings::validate_setting(name, &value)?;
        if let Some(label) = kafka_only_settings::label_key(name) {
            store(label, value);
        }
    }
    if !is_tiered
        && !settings.keys().any(|key| kafka_only_settings::canonical_name(key) == Some(TIERING_ENABLED))
    {
        warnings.append(&mut tiering_warnings);
    }
    Ok(warnings)
}

/// Warns about the settings that remain from switching tiered storage off, for a topic that is being tiered.
pub(super) fn tiering_warnings(topic: &Topic) -> impl Iterator<Item = String> {
    let effects = [
        (REMOTE_LOG_DELETE_ON_DISABLE, "disabling tiered storage will delete the remote records"),
        (REMOTE_LOG_COPY_DISABLE, "no segments are uploaded"),
    ];
    effects
        .into_iter()
        .filter(|(key, _)| tiering::label_value(&topic.attributes.labels, key).as_deref() == Some("true"))
        .map(|(key, effect)| format!("{key} is true, so {effect}; set it to false unless you intend that"))
}

fn canonical_value(name: &str, text: &str) -> Result<String, ApiError> {
    let (setting, mut parsed) = (parse_setting(name, text)?, BTreeSet::new());
    setting.add_override(&mut parsed);
    Ok(override_value(&parsed, setting.key()).unwrap_or_default().to_owned())
}

fn parse_max_lag_ms(text: &str) -> Result<u64, ApiError> {
    Ok(canonical_value(MAX_COMPACTION_LAG_MS, text)?
        .parse()
        .unwrap_or(UNLIMITED_LAG_MS)
        .min(UNLIMITED_LAG_MS))
}

/// Rejects a minimum compaction lag above the maximum: the deadline could never be met.
pub(super) fn check_compaction_lags(
    overridden: &BTreeSet<String>,
    labels: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let min_ms = CleanupPolicy::from_overrides(overridden).compaction_lag_ms;
    let Some(max_ms) = kafka_only_settings::max_compaction_lag_ms(labels).filter(|max_ms| min_ms > *max_ms)
    else {
        return Ok(());
    };
    let message = format!("{COMPACTION_LAG_MS} ({min_ms}) is above {MAX_COMPACTION_LAG_MS} ({max_ms})");
    Err(ApiError::new(ErrorCode::InvalidConfig, message).hint("lower the minimum, or raise the maximum"))
}

/// Like [`check_compaction_lags`], for an update. Older brokers accepted inconsistent lags, so a topic that
/// has them can still be changed in other ways, and restored from a backup.
pub(super) fn check_changed_compaction_lags(topic: &Topic, change: &ChangeTopic) -> Result<(), ApiError> {
    let (_, overridden, attributes) = compute_topic_change(topic, change)?;
    let is_unchanged = CleanupPolicy::from_overrides(&overridden).compaction_lag_ms
        == topic.cleanup_policy().compaction_lag_ms
        && kafka_only_settings::max_compaction_lag_ms(&attributes.labels)
            == kafka_only_settings::max_compaction_lag_ms(&topic.attributes.labels);
    if is_unchanged || topic.is_restoring() {
        Ok(())
    } else {
        check_compaction_lags(&overridden, &attributes.labels)
    }
}

impl TopicDescription {
    /// Adds the maximum compaction lag from the labels to the settings. In a tiered topic, also turns the labels for
    /// tiered storage into settings.
    pub(super) fn with_label_settings(mut self) -> Self {
        if let Some(lag_ms) = kafka_only_settings::max_compaction_lag_ms(&self.labels) {
            self.config.insert(MAX_COMPACTION_LAG_MS.to_owned(), lag_ms.to_string());
            self.overridden.push(MAX_COMPACTION_LAG_MS.to_owned());
            self.overridden.sort();
        }
        if self.config.get(REMOTE_STORAGE_ENABLE).is_some_and(|value| value == "true") {
            for key in TIERING_SETTINGS.into_iter().filter(|key| *key != REMOTE_STORAGE_ENABLE) {
                if let Some(value) = tiering::label_value(&self.labels, key) {
                    self.config.insert(key.to_owned(), value);
                    self.overridden.push(key.to_owned());
                }
            }
            self.overridden.sort();
            self.labels.retain(|label, _| !tiering::is_tiering_label(label));
        }
        self
    }
}
