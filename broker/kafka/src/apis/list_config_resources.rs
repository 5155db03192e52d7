//! `ListConfigResources`: lists the topics, brokers and groups that have configs.

use super::describe_configs::{BROKER, GROUP, TOPIC};
use crate::advertised_brokers::broker_endpoints;
use crate::error_code_mapping::{self, UNSUPPORTED_VERSION};
use crate::request_context::{KafkaRequestContext, deduplicate};

messages! {
    struct Request {
        resource_types: Vec<i8> = 1..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        config_resources: Vec<ConfigResource> = ..;
    }

    struct ConfigResource {
        resource_name: String = ..;
        resource_type: i8 = 1..;
    }
}

const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let error_response = |error_code| Response { error_code, ..Default::default() };
    let to_response = |error| error_response(error_code_mapping::cluster_error_code(&error));
    // This call authorizes the whole request.
    let groups = call.api.queues.list_configured_groups(&call.context).map_err(to_response)?;
    let types = match call.version {
        0 => vec![CLIENT_METRICS],
        _ if request.resource_types.is_empty() => vec![TOPIC, BROKER, GROUP],
        _ => deduplicate(request.resource_types),
    };
    let cluster = match types.contains(&TOPIC) {
        true => call.api.records.metadata(&call.context, &[]),
        false => call.api.records.broker_metadata(&call.context),
    };
    let cluster = cluster.map_err(to_response)?;
    let mut config_resources = Vec::new();
    for resource_type in types {
        let names: Vec<String> = match resource_type {
            TOPIC => cluster.topics.iter().map(|topic| topic.name.clone()).collect(),
            BROKER => broker_endpoints(&cluster, call.session.listener)
                .iter()
                .map(|broker| broker.node_id.to_string())
                .collect(),
            GROUP => groups.clone(),
            BROKER_LOGGER | CLIENT_METRICS => Vec::new(),
            _ => return Err(error_response(UNSUPPORTED_VERSION)),
        };
        config_resources
            .extend(names.into_iter().map(|resource_name| ConfigResource { resource_name, resource_type }));
    }
    Ok(Response { config_resources, ..Default::default() })
}
