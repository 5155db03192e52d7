//! A topic's settings for tiered storage.
//!
//! Only the override `remote_storage_enable=true` makes a topic tiered. Kafka accepts the other settings on any topic,
//! so they are stored in labels, which every feature level supports, and take effect while the topic is tiered.

use super::attributes::TopicAttributes;
use super::config::TopicConfig;
use super::label_settings::label_value;
use super::setting_table::{
    LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_LOG_COPY_DISABLE, TopicSettingDefinition, find_setting,
};
use super::setting_type::SAME_AS_TOTAL;

/// The parsed tiering settings of a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TieringPolicy {
    /// Whether the topic is tiered. If not, only `epoch` is set.
    pub enabled: bool,
    /// See [`REMOTE_LOG_COPY_DISABLE`].
    pub copy_disabled: bool,
    /// The effective [`LOCAL_RETENTION_MS`]. `None` means no limit.
    pub local_retention_ms: Option<u64>,
    /// The effective [`LOCAL_RETENTION_BYTES`]. `None` means no limit.
    pub local_retention_bytes: Option<u64>,
    /// How often tiering was switched on or off. 0 means that the topic has never had remote segments. Any other
    /// even number records a user's decision to delete them (I11).
    pub epoch: u32,
}

impl TieringPolicy {
    pub(crate) fn new(config: &TopicConfig, attributes: &TopicAttributes) -> Self {
        let (epoch, labels) = (attributes.tiering_epoch, &attributes.labels);
        if !attributes.is_tiered() {
            return Self { epoch, ..Self::default() };
        }
        let limit = |key: &str, total: Option<u64>| match label_value(labels, key).as_deref() {
            None | Some(SAME_AS_TOTAL) => total,
            Some(value) => value.parse().ok(),
        };
        Self {
            enabled: true,
            copy_disabled: label_value(labels, REMOTE_LOG_COPY_DISABLE).as_deref() == Some("true"),
            local_retention_ms: limit(LOCAL_RETENTION_MS, config.retention_ms),
            local_retention_bytes: limit(LOCAL_RETENTION_BYTES, config.retention_bytes),
            epoch,
        }
    }

    /// Returns true if leaders upload closed segments.
    pub fn uploads(&self) -> bool {
        self.enabled && !self.copy_disabled
    }
}

/// True if `key` is the canonical name of a setting of tiered storage.
pub fn is_tiering_setting(key: &str) -> bool {
    find_setting(key).is_some_and(TopicSettingDefinition::is_tiering)
}
