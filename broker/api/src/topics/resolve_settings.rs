//! Converts declared topic settings to the form in which topics are described.

use engine::metadata::topic::config::RESTORING;
use wire::api_error::ApiError;
use wire::topic_name;

use super::{CreateTopicRequest, TopicDescription, TopicLayer, attributes, settings_stored_in_labels};
use crate::invalid;

impl TopicLayer {
    /// Describes the settings and labels that the topic would have, whether or not it exists.
    pub(crate) fn resolve_settings(&self, request: CreateTopicRequest) -> Result<TopicDescription, ApiError> {
        let CreateTopicRequest { name, mut config, mut labels, protected, .. } = request;
        topic_name::validate(&name)?;
        settings_stored_in_labels::convert_create(&mut config, &mut labels)?;
        let settings = config.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let (config, overridden) = self.topic_defaults().with_overrides(settings)?;
        if overridden.contains(RESTORING) {
            return Err(invalid("only a restore can set restoring", "remove the setting"));
        }
        let labels = attributes::for_new_topic(&name, labels, protected)?.labels;
        Ok(TopicDescription { name, ..TopicDescription::from_settings(&config, &overridden, labels) })
    }
}
