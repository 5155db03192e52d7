//! `AlterConfigs`, which replaces all configs of a topic or group, and `IncrementalAlterConfigs`, which changes
//! individual configs.

use std::collections::BTreeMap;

use api::{Operation, UpdateTopicRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::describe_configs::{
    BROKER, GROUP, TOPIC, check_topic_name, find_broker, unsupported_resource_error,
};
use crate::admin_batch::{describe_topic, invalid_request, repeated_keys};
use crate::error_code_mapping;
use crate::group_configs::{GroupConfigChanges, alter_group_configs};
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};
use crate::topic_config_changes::TopicConfigChanges;
use crate::topic_configs::{
    describe_topic_configs, has_kafka_equivalent, is_list_config, translate_config_error,
};

messages! {
    struct Request<C> {
        resources: Vec<AlterConfigsResource<C>> = ..;
        validate_only: bool = ..;
    }

    struct AlterConfigsResource<C> {
        resource_type: i8 = ..;
        resource_name: String = ..;
        configs: Vec<C> = ..;
    }

    struct AlterableConfig {
        name: String = ..;
        value: Option<String> = ..;
    }

    struct IncrementalConfigEntry {
        name: String = ..;
        config_operation: i8 = ..;
        value: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        responses: Vec<ResourceResponse> = ..;
    }

    struct ResourceResponse {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        resource_type: i8 = ..;
        resource_name: String = ..;
    }
}

/// The `config_operation` codes of `IncrementalAlterConfigs`.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Broker settings that reassignment tools set for a move. They have no effect: the disk scheduler paces copying.
const THROTTLE_RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Handles `AlterConfigs`. Every setting that has a Kafka equivalent and is not in the request is reset to
/// its default.
pub(super) async fn handle_replace(call: KafkaRequestContext, request: Request<AlterableConfig>) -> Response {
    alter(call, request, |config| config.name.as_str(), replacement_changes, replacement_group_configs).await
}

pub(super) async fn handle_incremental(
    call: KafkaRequestContext,
    request: Request<IncrementalConfigEntry>,
) -> Response {
    alter(call, request, |config| config.name.as_str(), incremental_changes, incremental_group_configs).await
}

/// Applies the changes that `compute_changes` returns for each resource. `None` means that there is nothing
/// to change.
async fn alter<C: Send + Sync>(
    call: KafkaRequestContext,
    request: Request<C>,
    config_name: fn(&C) -> &str,
    compute_changes: fn(
        &KafkaRequestContext,
        &AlterConfigsResource<C>,
    ) -> Result<Option<TopicConfigChanges>, ApiError>,
    group_configs: fn(&[C]) -> Result<GroupConfigChanges<'_>, ApiError>,
) -> Response {
    let (call, dry_run) = (&call, request.validate_only);
    let repeated = &repeated_keys(
        request.resources.iter().map(|resource| (resource.resource_type, resource.resource_name.clone())),
    );
    let changes = request.resources.into_iter().map(|resource| async move {
        let has_repeated_config = !repeated_keys(resource.configs.iter().map(config_name)).is_empty();
        let (error_code, error_message) =
            if repeated.contains(&(resource.resource_type, resource.resource_name.clone())) {
                invalid_request("the request lists the resource more than once")
            } else if has_repeated_config {
                invalid_request("the request lists a config of the resource more than once")
            } else if resource.resource_type == GROUP {
                let result = match group_configs(&resource.configs) {
                    Ok(configs) => alter_group_configs(call, &resource.resource_name, configs, dry_run).await,
                    Err(error) => Err(error),
                };
                let is_group_allowed = call.api.access.is_allowed(
                    &call.context,
                    Operation::AlterShareGroupConfig,
                    &resource.resource_name,
                );
                let (code, message) = error_code_mapping::group_config_code_and_message(&result);
                (error_code_mapping::attribute_denial(code, is_group_allowed), message)
            } else {
                // The changes to a topic are computed from its current configs.
                let refreshed = match resource.resource_type {
                    BROKER => Ok(()),
                    _ => call.api.access.require_current_metadata(call.context.deadline).await,
                };
                let result = match refreshed.and_then(|()| compute_changes(call, &resource)) {
                    Ok(Some(changes)) => {
                        update_topic(call, resource.resource_name.clone(), changes, dry_run).await
                    }
                    other => other.map(drop),
                };
                error_code_mapping::code_and_message(&result)
            };
        let AlterConfigsResource { resource_type, resource_name, .. } = resource;
        ResourceResponse { error_code, error_message, resource_type, resource_name }
    });
    let responses = run_concurrently(changes).await;
    Response { responses, ..Default::default() }
}

fn replacement_group_configs(configs: &[AlterableConfig]) -> Result<GroupConfigChanges<'_>, ApiError> {
    let listed = configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    Ok(GroupConfigChanges { configs: listed.collect(), resets_omitted: true })
}

fn incremental_group_configs(configs: &[IncrementalConfigEntry]) -> Result<GroupConfigChanges<'_>, ApiError> {
    let changes = configs.iter().map(|config| match config.config_operation {
        SET => Ok((config.name.as_str(), config.value.as_deref())),
        DELETE => Ok((config.name.as_str(), None)),
        _ => Err(ApiError::new(ErrorCode::InvalidConfig, "a group config can only be set or deleted")),
    });
    Ok(GroupConfigChanges { configs: changes.collect::<Result<_, _>>()?, resets_omitted: false })
}

/// Rejects every resource type other than a topic.
fn require_topic(resource_type: i8) -> Result<(), ApiError> {
    match resource_type {
        TOPIC => Ok(()),
        BROKER => {
            let message = "broker settings can only be changed in the broker's configuration file";
            Err(ApiError::new(ErrorCode::InvalidConfig, message).hint("edit the file and restart the broker"))
        }
        other => Err(unsupported_resource_error(other)),
    }
}

fn replacement_changes(
    call: &KafkaRequestContext,
    resource: &AlterConfigsResource<AlterableConfig>,
) -> Result<Option<TopicConfigChanges>, ApiError> {
    require_topic(resource.resource_type)?;
    check_topic_name(&resource.resource_name)?;
    let entries = resource.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let mut changes = TopicConfigChanges::from_entries(entries)?;
    let current = describe_topic(call, &resource.resource_name)?;
    changes.remove_unlisted_labels(&current);
    let is_omitted = |key: &String| !changes.set.contains_key(key) && has_kafka_equivalent(key);
    changes.reset = current.overridden.into_iter().filter(is_omitted).collect();
    Ok(Some(changes))
}

fn incremental_changes(
    call: &KafkaRequestContext,
    resource: &AlterConfigsResource<IncrementalConfigEntry>,
) -> Result<Option<TopicConfigChanges>, ApiError> {
    if resource.resource_type == BROKER {
        find_broker(call, &resource.resource_name)?;
        return resource.configs.iter().try_for_each(check_broker_change).map(|()| None);
    }
    require_topic(resource.resource_type)?;
    check_topic_name(&resource.resource_name)?;
    let mut changes = TopicConfigChanges::default();
    for IncrementalConfigEntry { name, config_operation, value } in &resource.configs {
        let value = value.as_deref();
        match *config_operation {
            SET => changes.add(name, value)?,
            // This fails only for an unknown config, whose deletion Kafka accepts.
            DELETE => _ = changes.add(name, None),
            APPEND | SUBTRACT if !is_list_config(name) => {
                let message = format!("cannot append to or subtract from {name}: it is not a list");
                return Err(ApiError::new(ErrorCode::InvalidConfig, message));
            }
            APPEND if value.is_none_or(|elements| elements.trim().is_empty()) => {
                return Err(ApiError::new(
                    ErrorCode::InvalidConfig,
                    format!("cannot append an empty value to {name}"),
                ));
            }
            operation @ (APPEND | SUBTRACT) => {
                let list = edit_list(
                    &current_list_value(call, resource, name)?,
                    value.unwrap_or_default(),
                    operation == APPEND,
                );
                changes.add(name, Some(&list))?;
            }
            other => {
                let message = format!("unknown config operation {other}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
        }
    }
    Ok(Some(changes))
}

/// Accepts the broker config changes that need no action: setting a throttle rate, and any deletion, because
/// tools also delete configs that they never set.
fn check_broker_change(change: &IncrementalConfigEntry) -> Result<(), ApiError> {
    let IncrementalConfigEntry { name, config_operation, value } = change;
    match *config_operation {
        DELETE => Ok(()),
        SET if THROTTLE_RATES.contains(&name.as_str()) => {
            let rate = value.as_deref().unwrap_or_default().trim().parse::<u64>();
            rate.map(drop).map_err(|_| {
                ApiError::new(
                    ErrorCode::InvalidConfig,
                    format!("{name} must be a number of bytes per second"),
                )
            })
        }
        _ => require_topic(BROKER),
    }
}

/// Returns the current value of a topic's list config.
fn current_list_value(
    call: &KafkaRequestContext,
    resource: &AlterConfigsResource<IncrementalConfigEntry>,
    name: &str,
) -> Result<String, ApiError> {
    let topic = describe_topic(call, &resource.resource_name)?;
    let current = describe_topic_configs(&topic).into_iter().find(|config| config.name == name);
    Ok(current.and_then(|config| config.value).unwrap_or_default())
}

/// Appends `elements` to a comma-separated list if `add` is true, and removes them otherwise.
fn edit_list(list: &str, elements: &str, add: bool) -> String {
    let split = |text: &str| text.split(',').map(|element| element.trim().to_owned()).collect::<Vec<_>>();
    let (mut list, elements) = (split(list), split(elements));
    if add {
        list.extend(elements);
    } else {
        list.retain(|element| !elements.contains(element));
    }
    list.retain(|element| !element.is_empty());
    deduplicate(list).join(",")
}

/// Applies config changes to a topic.
async fn update_topic(
    call: &KafkaRequestContext,
    name: String,
    mut changes: TopicConfigChanges,
    dry_run: bool,
) -> Result<(), ApiError> {
    if let Ok(topic) = describe_topic(call, &name) {
        changes.keep_equivalent_values(&topic);
    }
    let TopicConfigChanges { set, reset, labels } = changes;
    let update = UpdateTopicRequest {
        name,
        set,
        reset,
        labels,
        dry_run,
        accepts_kafka_values: true,
        ..Default::default()
    };
    let updated = match call.api.topics.update_topic(&call.context, update.clone()).await {
        // Topic labels may be unsupported until a rolling upgrade is finalized, so retry without them.
        Err(error) if error.code == ErrorCode::NotSupported && !update.labels.is_empty() => {
            let update = UpdateTopicRequest { labels: BTreeMap::new(), ..update };
            call.api.topics.update_topic(&call.context, update).await
        }
        updated => updated,
    };
    updated.map(drop).map_err(translate_config_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_list_appends_without_duplicates_and_subtracts() {
        assert_eq!(edit_list("delete", "compact", true), "delete,compact");
        assert_eq!(edit_list("compact,delete", " delete", true), "compact,delete");
        assert_eq!(edit_list("compact,delete", "delete", false), "compact");
        assert_eq!(edit_list("delete", "delete", false), "");
    }
}
