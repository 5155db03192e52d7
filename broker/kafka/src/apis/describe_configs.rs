//! `DescribeConfigs`: returns topic and broker configs with the source of each value.

use std::collections::BTreeSet;

use api::{KnownSetting, TopicDescription};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use crate::call::Call;
use crate::configs::{Config, DEFAULT, Kind, OF_BROKER, config, shown};
use crate::{error, of_brokers};

messages! {
    struct Request {
        resources: Vec<Resource> = ..;
        include_synonyms: bool = ..;
        include_documentation: bool = 3..;
    }

    struct Resource {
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
        configs: Vec<Config> = ..;
    }
}

pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let mut results = Vec::with_capacity(request.resources.len());
    let mut seen = BTreeSet::new();
    for resource in request.resources {
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            continue;
        }
        let Resource { resource_type, resource_name, configuration_keys: wanted } = resource;
        let found = match resource_type {
            TOPIC => of_topic(&call, &resource_name),
            BROKER => of_broker(&call, &resource_name).await,
            other => Err(no_settings(other)),
        };
        let (error_code, error_message) =
            if resource_type == BROKER { error::of_administration(&found) } else { error::of_change(&found) };
        let mut configs = found.unwrap_or_default();
        // An empty list selects all settings, like a null one.
        let wanted = wanted.unwrap_or_default();
        configs.retain(|config| wanted.is_empty() || wanted.contains(&config.name));
        for config in &mut configs {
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
pub(super) fn no_settings(kind: i8) -> ApiError {
    let message = format!("configs are not supported for resource type {kind}");
    ApiError::new(ErrorCode::InvalidRequest, message).hint("use TOPIC (2) or BROKER (4)")
}

fn of_topic(call: &Call, name: &str) -> Result<Vec<Config>, ApiError> {
    let named = call.api.describe_topics(&call.context, &[name.to_owned()])?.pop();
    let topic = named.map_or_else(|| Ok(TopicDescription::default()), |named| named.result)?;
    Ok(shown(&topic))
}

/// Returns a broker's settings under their native names. The settings that Kafka tools expect are also listed
/// under their Kafka names.
async fn of_broker(call: &Call, name: &str) -> Result<Vec<Config>, ApiError> {
    let unknown = || ApiError::new(ErrorCode::UnknownBroker, format!("broker {name:?} does not exist"));
    if name.is_empty() {
        // An empty name requests the cluster-wide dynamic defaults, and there are none.
        return Ok(Vec::new());
    }
    let broker = BrokerId(name.parse().map_err(|_| unknown())?);
    let settings = call.api.describe_broker_settings(&call.context, broker).await?;
    let source = |setting: &KnownSetting| if setting.origin == "default" { DEFAULT } else { OF_BROKER };
    let theirs = of_brokers::named(&settings).into_iter().map(|(name, kind, found)| {
        let about = format!("value of the broker setting {}", found.key);
        config((name, kind), found.value.clone(), (source(&found), true), &about)
    });
    let own = settings.iter().map(|setting| {
        let about = format!("set by {}", setting.origin);
        config((&setting.key, Kind::String), setting.value.clone(), (source(setting), true), &about)
    });
    Ok(own.chain(theirs).collect())
}
