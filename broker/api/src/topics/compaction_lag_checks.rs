//! Checks that a topic's minimum compaction lag does not exceed its maximum.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::command::ChangeTopic;
use engine::metadata::image::Topic;
use engine::metadata::state::topics::compute_topic_change;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::label_settings::max_compaction_lag_ms;
use engine::metadata::topic::setting_table::{COMPACTION_LAG_MS, MAX_COMPACTION_LAG_MS};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Rejects a minimum compaction lag above the maximum: the deadline could never be met.
pub(super) fn check_compaction_lags(
    overridden: &BTreeSet<String>,
    labels: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let min_ms = CleanupPolicy::from_overrides(overridden).compaction_lag_ms;
    let Some(max_ms) = max_compaction_lag_ms(labels).filter(|max_ms| min_ms > *max_ms) else {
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
        && max_compaction_lag_ms(&attributes.labels) == max_compaction_lag_ms(&topic.attributes.labels);
    if is_unchanged || topic.is_restoring() {
        Ok(())
    } else {
        check_compaction_lags(&overridden, &attributes.labels)
    }
}
