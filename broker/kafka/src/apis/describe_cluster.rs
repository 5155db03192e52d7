//! `DescribeCluster`: returns the cluster id, the controller and the brokers.

use api::BrokerState;

use crate::brokers::{Node, cluster_id, controller, nodes};
use crate::call::Call;
use crate::error;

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
const BROKERS: i8 = 1;
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;

pub(super) async fn handle(call: Call, request: Request) -> Result<Response, Response> {
    let refused = |error_code, error_message| Response {
        error_code,
        error_message,
        endpoint_type: request.endpoint_type,
        ..Default::default()
    };
    if request.endpoint_type != BROKERS {
        let why = "controller endpoints are not supported: connect with bootstrap.servers";
        return Err(refused(MISMATCHED_ENDPOINT_TYPE, Some(why.to_owned())));
    }
    let map = call.api.metadata(&call.context, &[]);
    let map = map.map_err(|error| refused(error::number(&error), error::text(&error)))?;
    let listener = call.session.listener;
    let brokers = map.brokers.iter().filter_map(|broker| {
        let Node { node_id, host, port, rack } = Node::of(broker, listener)?;
        let is_fenced = broker.state == BrokerState::Fenced;
        Some(Broker { broker_id: node_id, host, port, rack, is_fenced })
    });
    Ok(Response {
        cluster_id: cluster_id(&map),
        controller_id: controller(&map, &nodes(&map, listener)),
        brokers: brokers.filter(|broker| request.include_fenced_brokers || !broker.is_fenced).collect(),
        ..Default::default()
    })
}
