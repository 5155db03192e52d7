//! `DescribeConfigs`: returns topic, broker and group configs with the source of each value.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::BrokerDescription;
use engine::metadata::state::topics::validate_topic_name;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::admin_batch::describe_topic;
use crate::request_context::KafkaRequestContext;
use crate::topic_configs::{ConfigEntry, SOURCE_DEFAULT, describe_topic_configs};
use crate::{broker_configs, error_code_mapping, group_configs};

messages! {
    struct Request {
        resources: Vec<DescribeConfigsResource> = ..;
        include_synonyms: bool = 1..;
        include_documentation: bool = 3..;
    }

    struct DescribeConfigsResource {
        resource_type: i8 = ..;
        resource_name: String = ..;
        configuration_keys: Option<Vec<String>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<ResourceResult> = ..;
    }

    struct ResourceResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        resource_type: i8 = ..;
        resource_name: String = ..;
        configs: Vec<ConfigEntry> = ..;
    }
}

pub const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const GROUP: i8 = 32;
/// Limits the size of the response, because even a group that does not exist has configs.
const MAX_GROUPS: usize = 20_000;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let mut results = Vec::with_capacity(request.resources.len());
    let groups = request.resources.iter().filter(|resource| resource.resource_type == GROUP).count();
    let (mut seen, is_refreshed) = (BTreeSet::new(), Arc::default());
    for resource in request.resources {
        // Most resources need no waiting, so a large request would starve other tasks.
        tokio::task::coop::consume_budget().await;
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            continue;
        }
        let DescribeConfigsResource { resource_type, resource_name, configuration_keys: requested_keys } =
            resource;
        let result = match resource_type {
            TOPIC => check_topic_name(&resource_name)
                .and_then(|()| describe_topic(&call, &resource_name))
                .map(|topic| describe_topic_configs(&topic)),
            BROKER => describe_broker(&call, &resource_name).await,
            GROUP if groups > MAX_GROUPS => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("a request can describe at most {MAX_GROUPS} groups"),
            )),
            GROUP => {
                group_configs::describe_group_configs(&call, &resource_name, Arc::clone(&is_refreshed)).await
            }
            other => Err(unsupported_resource_error(other)),
        };
        let (error_code, error_message) = match resource_type {
            BROKER => error_code_mapping::admin_code_and_message(&result),
            GROUP => error_code_mapping::group_config_code_and_message(&result),
            _ => error_code_mapping::code_and_message(&result),
        };
        let mut configs = result.unwrap_or_default();
        // An empty list selects all settings, like a null one.
        let requested_keys = requested_keys.unwrap_or_default();
        configs.retain(|config| requested_keys.is_empty() || requested_keys.contains(&config.name));
        for config in &mut configs {
            config.is_default = config.config_source == SOURCE_DEFAULT;
            if !request.include_synonyms {
                config.synonyms.clear();
            }
            if !request.include_documentation {
                config.documentation = None;
            }
        }
        results.push(ResourceResult { error_code, error_message, resource_type, resource_name, configs });
    }
    Response { results, ..Default::default() }
}

/// Returns the error for a resource type that has no configs.
pub(super) fn unsupported_resource_error(resource_type: i8) -> ApiError {
    let message = format!("configs are not supported for resource type {resource_type}");
    ApiError::new(ErrorCode::InvalidRequest, message).hint("use TOPIC (2), BROKER (4) or GROUP (32)")
}

/// Rejects a name that no topic can have.
pub(super) fn check_topic_name(name: &str) -> Result<(), ApiError> {
    Ok(validate_topic_name(name)?)
}

/// Returns the broker that a resource name identifies, or `None` for the empty name, which stands for all brokers.
pub(super) fn find_broker(
    call: &KafkaRequestContext,
    name: &str,
) -> Result<Option<BrokerDescription>, ApiError> {
    if name.is_empty() {
        return Ok(None);
    }
    let cluster = call.api.records.broker_metadata(&call.context)?;
    let found = cluster.brokers.into_iter().find(|broker| name.parse::<u32>() == Ok(broker.id.0));
    found
        .map(Some)
        .ok_or_else(|| ApiError::new(ErrorCode::InvalidRequest, format!("broker {name:?} does not exist")))
}

/// Returns a broker's settings under their native names. The settings that Kafka tools expect are also listed
/// under their Kafka names.
async fn describe_broker(call: &KafkaRequestContext, name: &str) -> Result<Vec<ConfigEntry>, ApiError> {
    // There are no cluster-wide dynamic defaults.
    let Some(broker) = find_broker(call, name)? else { return Ok(Vec::new()) };
    let settings = call.api.describe_broker_settings(&call.context, broker.id).await?;
    Ok(broker_configs::describe_broker_configs(&settings, broker.listeners.address(call.session.listener)))
}
