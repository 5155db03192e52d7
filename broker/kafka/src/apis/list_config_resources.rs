//! `ListConfigResources`: lists the topics, brokers and groups that have configs.

use api::Operation;
use engine::security::CLUSTER_RESOURCE;

use super::describe_configs::{BROKER, GROUP, TOPIC};
use crate::advertised_brokers::broker_endpoints;
use crate::error_code_mapping::{self, CLUSTER_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION};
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
    if !call.api.access.is_allowed(&call.context, Operation::DescribeBrokerSettings, CLUSTER_RESOURCE) {
        return Err(error_response(CLUSTER_AUTHORIZATION_FAILED));
    }
    let types = match call.version {
        0 => vec![CLIENT_METRICS],
        _ if request.resource_types.is_empty() => vec![TOPIC, BROKER, GROUP],
        _ => deduplicate(request.resource_types),
    };
    let cluster = call.api.records.metadata(&call.context, &[]);
    let cluster = cluster.map_err(|error| error_response(error_code_mapping::cluster_error_code(&error)))?;
    let mut config_resources = Vec::new();
    for resource_type in types {
        let names: Vec<String> = match resource_type {
            TOPIC => cluster.topics.iter().map(|topic| topic.name.clone()).collect(),
            BROKER => broker_endpoints(&cluster, call.session.listener)
                .iter()
                .map(|broker| broker.node_id.to_string())
                .collect(),
            GROUP => call.api.queues.list_configured_groups(&call.context),
            BROKER_LOGGER | CLIENT_METRICS => Vec::new(),
            _ => return Err(error_response(UNSUPPORTED_VERSION)),
        };
        config_resources
            .extend(names.into_iter().map(|resource_name| ConfigResource { resource_name, resource_type }));
    }
    Ok(Response { config_resources, ..Default::default() })
}
