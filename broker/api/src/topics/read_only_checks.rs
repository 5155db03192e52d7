//! Rejects changes to topics that mirroring has made read-only. Appends are rejected by the partition itself.

use engine::metadata::command::ChangeTopic;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::TopicRole;
use engine::metadata::state::topics::compute_topic_change;
use engine::metadata::topic::config::TopicSetting;
use engine::metadata::topic::label_settings::is_tiering_label;
use engine::metadata::topic::tiering::is_tiering_setting;
use wire::api_error::ApiError;

/// Fails unless clients may write to the topic.
pub(crate) fn reject_if_read_only(image: &MetadataImage, topic: &Topic) -> Result<(), ApiError> {
    Ok(image.mirrors.role(topic.id).check_writable(&topic.name)?)
}

/// Fails if an update adds partitions to a read-only topic, or changes what a copy takes from its source: all
/// settings and labels except `min_insync_replicas` and those of tiered storage.
pub(crate) fn check_update_allowed(
    image: &MetadataImage,
    topic: &Topic,
    change: &ChangeTopic,
    partitions: u32,
) -> Result<(), ApiError> {
    if partitions > crate::count(topic.partitions.len()) {
        reject_if_read_only(image, topic)?;
    }
    if image.mirrors.role(topic.id) != TopicRole::Copy {
        return Ok(());
    }
    let mut copied = change.clone();
    for settings in [&mut copied.set, &mut copied.reset] {
        settings.retain(|setting| !matches!(setting, TopicSetting::MinInsyncReplicas(_)));
        settings.retain(|setting| !is_tiering_setting(setting.key()));
    }
    if topic.is_tiered() || change.set.iter().any(|setting| is_tiering_setting(setting.key())) {
        copied.attributes.labels.retain(|label, _| !is_tiering_label(label));
    }
    // Kafka's AlterConfigs restates every setting, so only actual changes count.
    let (config, overridden, attributes) = compute_topic_change(topic, &copied)?;
    if config == topic.config
        && overridden == topic.overridden
        && attributes.labels == topic.attributes.labels
    {
        return Ok(());
    }
    reject_if_read_only(image, topic)
}
