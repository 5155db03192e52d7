//! Describes and alters group configs, which [`engine::metadata::group_config`] defines.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use engine::metadata::group_config::{GROUP_SETTINGS, GroupSettingType};
use wire::api_error::ApiError;

use crate::request_context::KafkaRequestContext;
use crate::topic_configs::{ConfigEntry, ConfigType, SOURCE_DEFAULT, config_entry};

/// The `config_source` of a config that is set on the group.
const SOURCE_GROUP: i8 = 8;

pub(crate) async fn describe_group_configs(
    call: &KafkaRequestContext,
    group: &str,
    is_refreshed: Arc<AtomicBool>,
) -> Result<Vec<ConfigEntry>, ApiError> {
    let config = call.api.queues.describe_group_config(&call.context, group.to_owned(), is_refreshed).await?;
    let effective = config.with_broker_defaults(&call.api.queues.group_defaults(group));
    let entries = GROUP_SETTINGS.iter().map(|setting| {
        let config_type = match setting.value_type {
            GroupSettingType::Boolean | GroupSettingType::Choice(["true"]) => ConfigType::Boolean,
            GroupSettingType::Integer(..) => ConfigType::Int,
            GroupSettingType::Choice(_) | GroupSettingType::TopicName => ConfigType::String,
        };
        let source = if config.is_set(setting) { SOURCE_GROUP } else { SOURCE_DEFAULT };
        let value = effective.value(setting).to_owned();
        config_entry(setting.name, config_type, value, source, false, setting.documentation)
    });
    Ok(entries.collect())
}

/// The changes that one request makes to a group.
pub(crate) struct GroupConfigChanges<'a> {
    /// Names and new values. `None` resets a config to its default.
    pub(crate) configs: Vec<(&'a str, Option<&'a str>)>,
    /// Whether all other configs are reset.
    pub(crate) resets_omitted: bool,
}

/// Sets configs of a group, in order.
pub(crate) async fn alter_group_configs(
    call: &KafkaRequestContext,
    group: &str,
    GroupConfigChanges { configs, resets_omitted }: GroupConfigChanges<'_>,
    dry_run: bool,
) -> Result<(), ApiError> {
    let changes =
        configs.into_iter().map(|(name, value)| (name.to_owned(), value.map(str::to_owned))).collect();
    call.api
        .queues
        .alter_group_config(&call.context, group.to_owned(), changes, resets_omitted, dry_run)
        .await
}
