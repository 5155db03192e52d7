//! Checks that the cluster's feature level supports a topic's name, settings and attributes.

use std::collections::BTreeSet;

use engine::metadata::feature_level;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::config::TopicSetting;
use engine::metadata::topic::schema_validation::{SchemaValidation, SubjectNameStrategy};
use engine::metadata::topic::setting_table::find_setting;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::topic_name;

use super::{TopicLayer, attributes};

/// The error message if the feature level does not support broker-assigned timestamps.
pub(super) const APPEND_TIME_UNSUPPORTED: &str =
    "log append time is not available until the cluster upgrade is finalized";
/// The error message if the feature level does not support compaction.
pub(crate) const COMPACTION_UNSUPPORTED: &str =
    "topic compaction is not available until the cluster upgrade is finalized";
/// The warning if settings that only affect compaction were ignored.
pub(super) const COMPACTION_IGNORED_WARNING: &str = "compaction is not available until the cluster upgrade is \
    finalized, so the compaction settings were ignored; apply the settings again after you finalize the \
    upgrade";

impl TopicLayer {
    /// Checks that the cluster supports the cleanup settings. If it does not, fails for a compacted topic and
    /// otherwise returns false, because the settings then have no effect and can be dropped.
    pub(super) async fn supports_cleanup_settings(
        &self,
        settings: &BTreeSet<String>,
        is_compacted: bool,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        if !settings.iter().any(|entry| entry.contains('=')) {
            return Ok(true);
        }
        match self
            .access
            .require_feature_level(feature_level::COMPACTION, COMPACTION_UNSUPPORTED, deadline)
            .await
        {
            Err(_) if !is_compacted => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Drops the settings that only affect compaction if the cluster does not support it. Returns true if it
    /// dropped them.
    pub(super) async fn drop_unsupported_settings(
        &self,
        set: &mut Vec<TopicSetting>,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        let mut overridden = BTreeSet::new();
        set.iter().for_each(|setting| setting.add_override(&mut overridden));
        let should_drop = !self
            .supports_cleanup_settings(
                &overridden,
                CleanupPolicy::from_overrides(&overridden).compacts,
                deadline,
            )
            .await?;
        set.retain(|setting| !should_drop || !matches!(setting, TopicSetting::KeyValue(..)));
        Ok(should_drop)
    }

    /// Fails if some broker does not support labels and protection.
    pub(super) async fn require_attributes(&self, deadline: Instant) -> Result<(), ApiError> {
        self.access
            .require_feature_level(feature_level::REPLICA_MOVES, attributes::UNSUPPORTED_MESSAGE, deadline)
            .await
    }

    /// Fails if some broker does not know the setting `key`.
    pub(super) async fn require_topic_setting(&self, key: &str, deadline: Instant) -> Result<(), ApiError> {
        let level = find_setting(key).map_or(0, |setting| setting.level);
        let message = format!("the {key} setting is not available until the cluster upgrade is finalized");
        self.access.require_feature_level(level, &message, deadline).await
    }

    /// Fails if the cluster does not support a changed setting. Changes that disable schema validation are dropped
    /// instead, because older brokers cannot decode them.
    pub(super) async fn check_settings_supported(
        &self,
        changes: [&mut Vec<TopicSetting>; 2],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        for settings in changes {
            for setting in std::mem::take(settings) {
                let is_default = matches!(
                    setting,
                    TopicSetting::SchemaValidation(_, SchemaValidation::None)
                        | TopicSetting::SubjectNameStrategy(_, SubjectNameStrategy::Topic)
                );
                let supported = self.require_topic_setting(setting.key(), deadline).await;
                match supported {
                    Ok(()) => settings.push(setting),
                    Err(_) if is_default => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Rejects names that older brokers would mistake for internal topics, until the feature level allows
    /// them.
    pub(super) async fn check_topic_name_supported(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if !name.starts_with(topic_name::INTERNAL_PREFIX) {
            return Ok(());
        }
        let message =
            "topic names that begin with \"__\" are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::UNDERSCORE_TOPICS, message, deadline).await
    }
}
