//! Translation between Kafka's share group configs and queue settings.

use std::time::Duration;

use api::{PutQueueRequest, QueueSettings, QueueSettingsUpdate, QueueStartPosition};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::request_context::KafkaRequestContext;
use crate::topic_configs::{ConfigEntry, ConfigType, SOURCE_DEFAULT, config_entry};

const AUTO_OFFSET_RESET: &str = "share.auto.offset.reset";
const LOCK_DURATION: &str = "share.record.lock.duration.ms";
const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// The configs that map to a queue setting.
pub(crate) const GROUP_CONFIGS: [&str; 4] =
    [AUTO_OFFSET_RESET, LOCK_DURATION, DELIVERY_LIMIT, DEAD_LETTER_TOPIC];
/// Other configs with these prefixes are accepted and have no effect.
const IGNORED_PREFIXES: [&str; 2] = ["share.", "errors.deadletterqueue."];
/// The `config_source` of a config that is set on the group.
const SOURCE_GROUP: i8 = 8;

/// The type, value and documentation of each of the [`GROUP_CONFIGS`].
fn config_values(settings: &QueueSettings) -> [(ConfigType, String, &'static str); 4] {
    let start = match settings.start {
        QueueStartPosition::Earliest => "earliest",
        QueueStartPosition::Latest => "latest",
    };
    [
        (ConfigType::String, start.to_owned(), "where the group starts in a topic that it has not read yet"),
        (ConfigType::Int, settings.lease_ms.to_string(), "the lease duration of the queue"),
        (
            ConfigType::Int,
            settings.max_attempts.to_string(),
            "the maximum attempts of the queue; 0 means unlimited",
        ),
        (
            ConfigType::String,
            settings.dead_letters.clone().unwrap_or_default(),
            "the dead-letter topic of the queue",
        ),
    ]
}

pub(crate) async fn describe_group_configs(
    call: &KafkaRequestContext,
    group: &str,
) -> Result<Vec<ConfigEntry>, ApiError> {
    let settings = call.api.queues.describe_share_group_config(&call.context, group.to_owned()).await?;
    let values =
        config_values(&settings).into_iter().zip(config_values(&QueueSettings::share_group_defaults()));
    let entries = GROUP_CONFIGS.into_iter().zip(values).map(
        |(name, ((config_type, value, documentation), default))| {
            let source = if value == default.1 { SOURCE_DEFAULT } else { SOURCE_GROUP };
            config_entry(name, config_type, value, source, false, documentation)
        },
    );
    Ok(entries.collect())
}

/// Sets configs of a share group, in order. A config without a value is reset to its default.
pub(crate) async fn alter_group_configs(
    call: &KafkaRequestContext,
    group: &str,
    configs: Vec<(&str, Option<&str>)>,
    dry_run: bool,
) -> Result<(), ApiError> {
    let defaults = QueueSettings::share_group_defaults();
    let mut update = QueueSettingsUpdate::default();
    let has_effect = configs.iter().any(|(name, _)| GROUP_CONFIGS.contains(name));
    for (name, value) in configs {
        let value = value.map(str::trim);
        let invalid = |rule: &str| {
            let name: String = name.chars().take(100).collect();
            ApiError::new(ErrorCode::InvalidConfig, format!("invalid group config {name:?}: {rule}"))
        };
        let number =
            |default: u32| value.map_or(Ok(default), str::parse).map_err(|_| invalid("must be a number"));
        match name {
            AUTO_OFFSET_RESET => update.start = Some(value.unwrap_or("latest").to_ascii_lowercase()),
            LOCK_DURATION => update.lease = Some(Duration::from_millis(number(defaults.lease_ms)?.into())),
            DELIVERY_LIMIT => update.max_attempts = Some(number(defaults.max_attempts)?),
            DEAD_LETTER_TOPIC => {
                let topic = value.unwrap_or_default();
                (update.dead_letters, update.discard) = (Some(topic.to_owned()), Some(topic.is_empty()));
            }
            _ if IGNORED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {}
            _ => return Err(invalid("only share group configs are supported")),
        }
    }
    // A request without effect must not create the group, but it is still authorized.
    let request = PutQueueRequest { name: group.to_owned(), update, dry_run: dry_run || !has_effect };
    call.api.queues.alter_share_group_config(&call.context, request).await
}
