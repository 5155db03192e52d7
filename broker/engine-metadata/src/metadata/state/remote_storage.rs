//! Applies the commands for remote storage, and enforces Kafka's rules for the settings of tiered topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::MetadataState;
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::remote_storage::RemoteStorageCommand;
use crate::metadata::topic::attributes::TopicAttributes;
use crate::metadata::topic::cleanup_policy::CleanupPolicy;
use crate::metadata::topic::config::TopicConfig;
use crate::metadata::topic::label_settings::{find_by_label, label_value};
use crate::metadata::topic::setting_table::{
    LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_LOG_DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE,
    RETENTION_BYTES, RETENTION_MS, override_value,
};
use crate::metadata::topic::setting_type::NO_LIMIT;
use crate::metadata::topic::tiering::TieringPolicy;

impl MetadataState {
    pub(super) fn apply_remote_storage_command(
        &mut self,
        command: &RemoteStorageCommand,
    ) -> Result<CommandReply, MetadataCommandError> {
        let in_use = self.image.remote_location_in_use().cloned();
        let state = Arc::make_mut(&mut self.image.remote_storage);
        match command {
            RemoteStorageCommand::SetLocation(new) => match in_use {
                // A concurrent request has registered the same store.
                Some(current) if current.url == new.url => {}
                Some(current) if current.marker != new.marker => {
                    let rule = format!("the cluster has tiered topics in {}", current.url);
                    return Err(invalid_setting("remote_storage.url", &new.url, &rule));
                }
                _ => state.location = Some(new.clone()),
            },
            RemoteStorageCommand::AddKey { key, known_keys } => {
                if state.keys.len() as u64 == *known_keys {
                    state.keys.insert(0, key.clone());
                }
            }
            RemoteStorageCommand::CompletePurge(topics) => {
                topics.iter().for_each(|topic| _ = state.purged_topics.remove(topic));
            }
        }
        Ok(CommandReply::Done)
    }

    /// Rejects a tiered topic in a cluster that has no remote storage.
    pub(super) fn check_remote_location(
        &self,
        attributes: &TopicAttributes,
    ) -> Result<(), MetadataCommandError> {
        if attributes.is_tiered() && self.image.remote_storage.location.is_none() {
            return Err(invalid_setting(REMOTE_STORAGE_ENABLE, "true", "the cluster has no remote storage"));
        }
        Ok(())
    }
}

/// Validates a topic's new settings, and advances its tiering epoch if they switch tiering on or off.
///
/// # Errors
/// [`MetadataCommandError::InvalidConfig`].
pub fn apply_tiering_settings(
    config: &TopicConfig,
    overridden: &BTreeSet<String>,
    mut attributes: TopicAttributes,
) -> Result<TopicAttributes, MetadataCommandError> {
    let was_tiered = attributes.is_tiered();
    let is_tiered = override_value(overridden, REMOTE_STORAGE_ENABLE) == Some("true");
    attributes.tiering_epoch += u32::from(is_tiered != was_tiered);
    if is_tiered {
        check_tiered_topic(config, overridden, &attributes)?;
    } else if was_tiered
        && label_value(&attributes.labels, REMOTE_LOG_DELETE_ON_DISABLE).as_deref() != Some("true")
    {
        let rule = "this deletes the records that are only in remote storage; confirm it with \
                    remote_log_delete_on_disable=true, or only stop the uploads with remote_log_copy_disable=true";
        return Err(invalid_setting(REMOTE_STORAGE_ENABLE, "false", rule));
    }
    Ok(attributes)
}

fn check_tiered_topic(
    config: &TopicConfig,
    overridden: &BTreeSet<String>,
    attributes: &TopicAttributes,
) -> Result<(), MetadataCommandError> {
    if CleanupPolicy::from_overrides(overridden).compacts {
        return Err(invalid_setting(
            REMOTE_STORAGE_ENABLE,
            "true",
            "a topic cannot be both tiered and compacted",
        ));
    }
    // Users can also write the labels directly.
    for (label, value) in &attributes.labels {
        if let Some(setting) = find_by_label(label)
            && setting.is_tiering()
            && setting.value_type.canonical_value(value).is_none()
        {
            return Err(invalid_setting(
                setting.key,
                value,
                &format!("expected {}", setting.value_type.expected()),
            ));
        }
    }
    let policy = TieringPolicy::new(config, attributes);
    let show = |limit: Option<u64>| limit.map_or_else(|| NO_LIMIT.to_owned(), |limit| limit.to_string());
    for (key, local, total_key, total) in [
        (LOCAL_RETENTION_MS, policy.local_retention_ms, RETENTION_MS, config.retention_ms),
        (LOCAL_RETENTION_BYTES, policy.local_retention_bytes, RETENTION_BYTES, config.retention_bytes),
    ] {
        let rule = if local.unwrap_or(u64::MAX) > total.unwrap_or(u64::MAX) {
            "it cannot exceed"
        } else if policy.copy_disabled && local != total {
            "while remote_log_copy_disable is true, it must be -2 or equal to"
        } else {
            continue;
        };
        return Err(invalid_setting(key, &show(local), &format!("{rule} {total_key} ({})", show(total))));
    }
    Ok(())
}

fn invalid_setting(key: &str, value: &str, rule: &str) -> MetadataCommandError {
    MetadataCommandError::InvalidConfig {
        key: key.to_owned(),
        value: value.to_owned(),
        rule: rule.to_owned(),
    }
}
