//! Checks of the topic setting values whose validity depends on the client's protocol or on the feature level.

use std::collections::BTreeMap;

use engine::metadata::feature_level::WIDER_TOPIC_SETTINGS;
use engine::metadata::image::MetadataImage;
use engine::metadata::state::topics::check_config;
use engine::metadata::topic::config::{TopicConfig, TopicSettingParseError, parse_setting};
use engine::metadata::topic::setting_table::find_setting;
use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::topics::TopicLayer;

impl TopicLayer {
    /// Fails if the caller may not set one of these values, or if some broker does not support it.
    pub(super) async fn check_setting_values(
        &self,
        settings: &BTreeMap<String, String>,
        accepts_kafka_values: bool,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        for (name, value) in settings {
            let (setting, value) = (parse_setting(name, value)?, value.trim());
            let Some(definition) = find_setting(setting.key()) else { continue };
            let key = definition.key;
            if setting.is_kafka_only_value() && !accepts_kafka_values {
                let expected = definition.value_type.expected();
                let error = TopicSettingParseError::BadValue { key, value: value.to_owned(), expected };
                let hint =
                    format!("{}; if you do mean {value}, also set allow_kafka_values=true", error.hint());
                return Err(ApiError::from(error).hint(hint));
            }
            if setting.needs_wider_settings() {
                let message =
                    format!("{key}={value} is not available until the cluster upgrade is finalized");
                self.access.require_feature_level(WIDER_TOPIC_SETTINGS, &message, deadline).await?;
            }
        }
        Ok(())
    }
}

/// Removes the entry `allow_kafka_values=true`, which is an option of the request instead of a setting.
pub(super) fn take_kafka_values_option(settings: &mut BTreeMap<String, String>) -> bool {
    settings.remove("allow_kafka_values").is_some_and(|value| value == "true")
}

/// Rejects a `min_insync_replicas` above the replication factor, unless Kafka's rules apply.
pub(super) fn check_min_insync(
    image: &MetadataImage,
    config: &TopicConfig,
    factor: u32,
    accepts_kafka_values: bool,
) -> Result<(), ApiError> {
    if accepts_kafka_values && image.feature_level >= WIDER_TOPIC_SETTINGS {
        return Ok(());
    }
    Ok(check_config(config, factor)?)
}
