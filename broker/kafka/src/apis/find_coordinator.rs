//! `FindCoordinator`: returns the coordinator of a group or transaction. One broker coordinates all of them.

use wire::error_code::ErrorCode;

use crate::advertised_brokers::BrokerEndpoint;
use crate::error_code_mapping::{self, COORDINATOR_NOT_AVAILABLE, INVALID_REQUEST, NONE};
use crate::request_context::KafkaRequestContext;
use crate::transaction_conversions::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;

messages! {
    struct Request {
        key: String = ..=3;
        key_type: i8 = 1..;
        coordinator_keys: Vec<String> = 4..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        error_code: i16 = ..=3;
        error_message: Option<String> = 1..=3;
        node_id: i32 = ..=3;
        host: String = ..=3;
        port: i32 = ..=3;
        coordinators: Vec<Coordinator> = 4..;
    }

    struct Coordinator {
        key: String = ..;
        node_id: i32 = ..;
        host: String = ..;
        port: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }
}

/// The key is a group id.
const KEY_TYPE_GROUP: i8 = 0;
/// The key is a transactional id.
const KEY_TYPE_TRANSACTION: i8 = 1;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let find = |key: String| find_coordinator(&call, request.key_type, key);
    if call.version >= 4 {
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        return Response { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(request.key);
    Response { error_code, error_message, node_id, host, port, ..Default::default() }
}

fn find_coordinator(call: &KafkaRequestContext, key_type: i8, key: String) -> Coordinator {
    let coordinator = match key_type {
        KEY_TYPE_GROUP => call.api.groups.find_coordinator(&call.context, &key),
        KEY_TYPE_TRANSACTION => call.api.groups.find_transaction_coordinator(&call.context, &key),
        _ => {
            let error_message = Some("unsupported key type: must be group (0) or transaction (1)".to_owned());
            return Coordinator {
                key,
                node_id: -1,
                port: -1,
                error_code: INVALID_REQUEST,
                error_message,
                ..Default::default()
            };
        }
    };
    let (error_code, message) = match coordinator {
        Ok(broker) => match BrokerEndpoint::from_broker(&broker, call.session.listener) {
            Some(BrokerEndpoint { node_id, host, port, .. }) => {
                return Coordinator { key, node_id, host, port, error_code: NONE, error_message: None };
            }
            None => {
                let message = "the coordinator has no Kafka listener with the same name as this one";
                (COORDINATOR_NOT_AVAILABLE, message.to_owned())
            }
        },
        Err(error)
            if key_type == KEY_TYPE_TRANSACTION
                && matches!(error.code, ErrorCode::Denied | ErrorCode::LoginRequired) =>
        {
            (TRANSACTIONAL_ID_AUTHORIZATION_FAILED, format!("{error:#}"))
        }
        Err(error) => (error_code_mapping::coordinator_error_code(&error), format!("{error:#}")),
    };
    let error_message = Some(message);
    Coordinator { key, node_id: -1, port: -1, error_code, error_message, ..Default::default() }
}
