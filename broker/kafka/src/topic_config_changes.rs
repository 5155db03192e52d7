//! Translates Kafka topic config changes into changes of native settings and of configs that are only [stored
//! in labels](label_settings).

use std::collections::BTreeMap;

use api::TopicDescription;
use engine::metadata::topic::label_settings;
use engine::metadata::topic::setting_table::{REMOTE_STORAGE_ENABLE, TIERING_ENABLED, find_setting};
use wire::api_error::ApiError;
use wire::limits::BATCH_BYTES_MAX;

use crate::topic_configs::{MAX_MESSAGE_BYTES, exceeds_batch_limit, kafka_value, translate_config};

/// The timestamp type config and its default value. The native setting does not count as overridden when it
/// has the default value, so an explicit default is also stored in a label.
const DEFAULT_TIMESTAMP_CONFIG: (&str, &str) = ("message.timestamp.type", "CreateTime");

/// A set of changes to a topic's configuration.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicConfigChanges {
    /// Native settings to set.
    pub(crate) set: BTreeMap<String, String>,
    /// Native settings to reset to their defaults.
    pub(crate) reset: Vec<String>,
    /// Labels that store configs without a native setting. `None` removes the label.
    pub(crate) labels: BTreeMap<String, Option<String>>,
}

impl TopicConfigChanges {
    /// Builds the changes from the config entries of a request.
    ///
    /// # Errors
    /// Same as [`translate_config`].
    pub(crate) fn from_entries<'a>(
        entries: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Self, ApiError> {
        let mut changes = Self::default();
        entries.into_iter().try_for_each(|(name, value)| changes.add(name, value))?;
        Ok(changes)
    }

    /// Adds one config entry. A value of `None` resets the config to its default.
    ///
    /// # Errors
    /// Same as [`translate_config`].
    pub(crate) fn add(&mut self, name: &str, value: Option<&str>) -> Result<(), ApiError> {
        // Mirrors also use `translate_config`, and must neither copy tiering nor accept a limit that they cannot meet.
        let translated = match name {
            TIERING_ENABLED => Some((REMOTE_STORAGE_ENABLE.to_owned(), value.map(str::to_owned))),
            _ if value.is_some_and(|value| exceeds_batch_limit(name, value)) => {
                translate_config(name, Some(&BATCH_BYTES_MAX.to_string()))?
            }
            _ => translate_config(name, value)?,
        };
        let label_value = match translated {
            None => value,
            Some((key, native_value)) => {
                match native_value {
                    Some(native_value) => _ = self.set.insert(key, native_value),
                    None => self.reset.push(key),
                }
                if ![DEFAULT_TIMESTAMP_CONFIG.0, MAX_MESSAGE_BYTES].contains(&name) {
                    return Ok(());
                }
                value.filter(|value| *value == DEFAULT_TIMESTAMP_CONFIG.1 || exceeds_batch_limit(name, value))
            }
        };
        if let Some(label) = label_settings::label_key(name) {
            self.labels.insert(label, label_value.map(str::to_owned));
        }
        Ok(())
    }

    /// Keeps the native values that a client only restates. Kafka's notation cannot distinguish all of them: both modes
    /// of schema validation are `true`.
    pub(crate) fn keep_equivalent_values(&mut self, topic: &TopicDescription) {
        for (key, value) in &mut self.set {
            if let (Some(setting), Some(current)) = (find_setting(key), topic.config.get(key))
                && kafka_value(setting.value_type, current) == value.as_str()
            {
                value.clone_from(current);
            }
        }
    }

    /// Removes every config stored in the topic's labels that these changes do not mention.
    pub(crate) fn remove_unlisted_labels(&mut self, topic: &TopicDescription) {
        for label in topic.labels.keys().filter(|label| label_settings::kafka_name(label).is_some()) {
            self.labels.entry(label.clone()).or_insert(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic_configs::{SOURCE_TOPIC, describe_topic_configs};

    #[test]
    fn restating_the_described_configs_keeps_full_schema_validation() {
        let config = [("value_schema_validation".to_owned(), "full".to_owned())].into();
        let topic = TopicDescription { config, ..Default::default() };
        let described = describe_topic_configs(&topic);
        let entries = described.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
        let mut changes = TopicConfigChanges::from_entries(entries).unwrap();
        changes.keep_equivalent_values(&topic);
        assert_eq!(changes.set["value_schema_validation"], "full");
    }

    #[test]
    fn native_settings_are_set_and_other_configs_are_stored_in_labels() {
        let entries = [
            ("retention.ms", Some("-1")),
            ("max.message.bytes", Some("2000000")),
            ("message.timestamp.type", Some("CreateTime")),
            ("cleanup.policy", Some("delete")),
            ("compression.type", Some("lz4")),
            ("segment.ms", Some("20000")),
            ("leader.replication.throttled.replicas", Some("0:1")),
        ];
        let mut changes = TopicConfigChanges::from_entries(entries).unwrap();
        let set = [
            ("retention_ms", "none"),
            ("max_batch_bytes", "2000000"),
            ("timestamp_type", "CreateTime"),
            ("cleanup_policy", "delete"),
        ];
        assert_eq!(changes.set, set.map(|(key, value)| (key.to_owned(), value.to_owned())).into());

        let labels = changes.labels.clone().into_iter().filter_map(|(label, value)| Some((label, value?)));
        let topic = TopicDescription { labels: labels.collect(), ..Default::default() };
        let overrides: Vec<_> = describe_topic_configs(&topic)
            .into_iter()
            .filter(|config| config.config_source == SOURCE_TOPIC)
            .collect();
        let overrides: BTreeMap<&str, &str> = overrides
            .iter()
            .filter_map(|config| Some((config.name.as_str(), config.value.as_deref()?)))
            .collect();
        let expected = [("compression.type", "lz4"), ("segment.ms", "20000")];
        assert!(expected.iter().all(|(name, value)| overrides.get(name) == Some(value)), "{overrides:?}");
        assert!(overrides.len() == 3 && overrides.contains_key("message.timestamp.type"), "{overrides:?}");

        changes = TopicConfigChanges::from_entries([("segment.ms", Some("1"))]).unwrap();
        changes.remove_unlisted_labels(&topic);
        assert_eq!(changes.labels.values().flatten().count(), 1);
        assert_eq!(changes.labels.len(), topic.labels.len());
        let removal = TopicConfigChanges::from_entries([("segment.ms", None)]).unwrap();
        assert_eq!(removal.labels, [("kafka/segment.ms".to_owned(), None)].into());
    }
}
