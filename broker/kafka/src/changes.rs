//! Translates Kafka topic config changes into changes of native settings and of configs that are only [stored
//! in labels](kafka).

use std::collections::BTreeMap;

use api::TopicDescription;
use engine::metadata::topic_config::kafka::{self, LABEL};
use wire::api_error::ApiError;

use crate::configs::translated;

/// The timestamp type config and its default value. The native setting does not count as overridden when it
/// has the default value, so an explicit default is also stored in a label.
const USUAL: (&str, &str) = ("message.timestamp.type", "CreateTime");

/// A set of changes to a topic's configuration.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Native settings to set.
    pub(crate) set: BTreeMap<String, String>,
    /// Native settings to reset to their defaults.
    pub(crate) reset: Vec<String>,
    /// Labels that store configs without a native setting. `None` removes the label.
    pub(crate) labels: BTreeMap<String, Option<String>>,
}

impl Changes {
    /// Builds the changes from the config entries of a request.
    ///
    /// # Errors
    /// Same as [`translate_config`].
    pub(crate) fn of<'a>(
        given: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Self, ApiError> {
        let mut changes = Self::default();
        given.into_iter().try_for_each(|(name, value)| changes.add(name, value))?;
        Ok(changes)
    }

    /// Adds one config entry. A value of `None` resets the config to its default.
    ///
    /// # Errors
    /// Same as [`translate_config`].
    pub(crate) fn add(&mut self, name: &str, value: Option<&str>) -> Result<(), ApiError> {
        let kept = match translated(name, value)? {
            None => value,
            Some((key, own)) => {
                match own {
                    Some(own) => _ = self.set.insert(key, own),
                    None => self.reset.push(key),
                }
                if name != USUAL.0 {
                    return Ok(());
                }
                value.filter(|value| *value == USUAL.1)
            }
        };
        if let Some(label) = kafka::label(name) {
            self.labels.insert(label, kept.map(str::to_owned));
        }
        Ok(())
    }

    /// Removes every config stored in the topic's labels that these changes do not mention.
    pub(crate) fn forget_others(&mut self, topic: &TopicDescription) {
        for (name, _) in kafka::all(&topic.labels) {
            self.labels.entry(format!("{LABEL}{name}")).or_insert(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configs::{OF_TOPIC, shown};

    #[test]
    fn what_has_an_effect_is_set_and_all_else_is_kept_to_be_shown() {
        let given = [
            ("retention.ms", Some("-1")),
            ("max.message.bytes", Some("2000000")),
            ("message.timestamp.type", Some("CreateTime")),
            ("cleanup.policy", Some("delete")),
            ("compression.type", Some("lz4")),
            ("segment.ms", Some("20000")),
            ("leader.replication.throttled.replicas", Some("0:1")),
        ];
        let mut changes = Changes::of(given).unwrap();
        let set = [
            ("retention_ms", "none"),
            ("max_batch_bytes", "2000000"),
            ("timestamp_type", "CreateTime"),
            ("cleanup_policy", "delete"),
        ];
        assert_eq!(changes.set, set.map(|(key, value)| (key.to_owned(), value.to_owned())).into());

        let labels = changes.labels.clone().into_iter().filter_map(|(label, value)| Some((label, value?)));
        let topic = TopicDescription { labels: labels.collect(), ..Default::default() };
        let own: Vec<_> =
            shown(&topic).into_iter().filter(|config| config.config_source == OF_TOPIC).collect();
        let own: BTreeMap<&str, &str> =
            own.iter().filter_map(|config| Some((config.name.as_str(), config.value.as_deref()?))).collect();
        let told = [("compression.type", "lz4"), ("segment.ms", "20000")];
        assert!(told.iter().all(|(name, value)| own.get(name) == Some(value)), "{own:?}");
        assert!(own.len() == 3 && own.contains_key("message.timestamp.type"), "{own:?}");

        changes = Changes::of([("segment.ms", Some("1"))]).unwrap();
        changes.forget_others(&topic);
        assert_eq!(changes.labels.values().flatten().count(), 1);
        assert_eq!(changes.labels.len(), topic.labels.len());
        let forgotten = Changes::of([("segment.ms", None)]).unwrap();
        assert_eq!(forgotten.labels, [("kafka/segment.ms".to_owned(), None)].into());
    }
}
