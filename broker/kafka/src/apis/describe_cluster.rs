//! `DescribeCluster`: returns the cluster id, the controller and the brokers.

use api::BrokerState;

use crate::advertised_brokers::{BrokerEndpoint, broker_endpoints, controller_id, encode_cluster_id};
use crate::authorized_operations;
use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        include_cluster_authorized_operations: bool = ..;
        endpoint_type: i8 = 1.. => 1;
        include_fenced_brokers: bool = 2..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        endpoint_type: i8 = 1.. => 1;
        cluster_id: String = ..;
        controller_id: i32 = .. => -1;
        brokers: Vec<Broker> = ..;
        cluster_authorized_operations: i32 = .. => -2_147_483_648;
    }

    struct Broker {
        broker_id: i32 = ..;
        host: String = ..;
        port: i32 = ..;
        rack: Option<String> = ..;
        is_fenced: bool = 2..;
    }
}

/// The endpoint type for brokers. The other type is for KRaft controllers, which Altair does not have.
const ENDPOINT_TYPE_BROKER: i8 = 1;
const ENDPOINT_TYPE_CONTROLLER: i8 = 2;
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let error_response = |error_code, error_message| Response {
        error_code,
        error_message,
        endpoint_type: request.endpoint_type,
        ..Default::default()
    };
    if request.endpoint_type == ENDPOINT_TYPE_CONTROLLER {
        let message = "controller endpoints are not supported: connect with bootstrap.servers";
        return Err(error_response(MISMATCHED_ENDPOINT_TYPE, Some(message.to_owned())));
    }
    if request.endpoint_type != ENDPOINT_TYPE_BROKER {
        let message = format!("unknown endpoint type {}", request.endpoint_type);
        return Err(error_response(UNSUPPORTED_ENDPOINT_TYPE, Some(message)));
    }
    let cluster = call.api.records.broker_metadata(&call.context);
    let cluster = cluster.map_err(|error| {
        error_response(error_code_mapping::kafka_code(&error), error_code_mapping::client_message(&error))
    })?;
    let listener = call.session.listener;
    let brokers = cluster.brokers.iter().filter_map(|broker| {
        let BrokerEndpoint { node_id, host, port, rack } = BrokerEndpoint::from_broker(broker, listener)?;
        let is_fenced = broker.state == BrokerState::Fenced;
        Some(Broker { broker_id: node_id, host, port, rack, is_fenced })
    });
    Ok(Response {
        cluster_id: encode_cluster_id(cluster.cluster_id),
        cluster_authorized_operations: authorized_operations::for_cluster(
            &call,
            request.include_cluster_authorized_operations,
        ),
        controller_id: controller_id(&cluster, &broker_endpoints(&cluster, listener)),
        brokers: brokers.filter(|broker| request.include_fenced_brokers || !broker.is_fenced).collect(),
        ..Default::default()
    })
}
