//! `SyncGroup`: the group leader submits the assignments, and each member receives its own.

use api::{ClassicMemberIdentity, SyncClassicRequest};
use bytes::Bytes;
use wire::error_code::ErrorCode;

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        group_id: String = ..;
        generation_id: i32 = ..;
        member_id: String = ..;
        group_instance_id: Option<String> = 3..;
        protocol_type: Option<String> = 5..;
        protocol_name: Option<String> = 5..;
        assignments: Vec<SyncGroupRequestAssignment> = ..;
    }

    struct SyncGroupRequestAssignment {
        member_id: String = ..;
        assignment: Bytes = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        error_code: i16 = ..;
        protocol_type: Option<String> = 5..;
        protocol_name: Option<String> = 5..;
        assignment: Bytes = ..;
    }
}

/// First version in which the member must name the protocol that it joined with.
const PROTOCOL_REQUIRED_MIN_VERSION: i16 = 5;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    if call.version >= PROTOCOL_REQUIRED_MIN_VERSION
        && (request.protocol_type.is_none() || request.protocol_name.is_none())
    {
        return Response { error_code: ErrorCode::OtherGroupProtocol.kafka_number(), ..Default::default() };
    }
    let assignments =
        request.assignments.into_iter().map(|entry| (entry.member_id, entry.assignment.to_vec()));
    let sync = SyncClassicRequest {
        group: request.group_id,
        member: ClassicMemberIdentity {
            id: request.member_id,
            instance: request.group_instance_id,
            generation: request.generation_id,
        },
        protocol_type: request.protocol_type,
        protocol: request.protocol_name,
        assignments: assignments.collect(),
    };
    match call.api.groups.sync_classic(&call.context, sync).await {
        Ok(synced) => Response {
            protocol_type: Some(synced.protocol_type),
            protocol_name: Some(synced.protocol),
            assignment: Bytes::from(synced.assignment),
            ..Default::default()
        },
        Err(error) => {
            Response { error_code: error_code_mapping::group_error_code(&error), ..Default::default() }
        }
    }
}
