//! `JoinGroup`: joins a classic group. The group leader also receives the member list.

use api::{JoinClassicReply, JoinClassicRequest, JoinResultMember, SupportedProtocol};
use bytes::Bytes;

use crate::error_code_mapping::{self, MEMBER_ID_REQUIRED};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        group_id: String = ..;
        session_timeout_ms: i32 = ..;
        rebalance_timeout_ms: i32 = 1.. => -1;
        member_id: String = ..;
        group_instance_id: Option<String> = 5..;
        protocol_type: String = ..;
        protocols: Vec<JoinGroupRequestProtocol> = ..;
        reason: Option<String> = 8..;
    }

    struct JoinGroupRequestProtocol {
        name: String = ..;
        metadata: Bytes = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 2..;
        error_code: i16 = ..;
        generation_id: i32 = .. => -1;
        protocol_type: Option<String> = 7..;
        protocol_name: Option<String> = ..;
        leader: String = ..;
        skip_assignment: bool = 9..;
        member_id: String = ..;
        members: Vec<JoinGroupResponseMember> = ..;
    }

    struct JoinGroupResponseMember {
        member_id: String = ..;
        group_instance_id: Option<String> = 5..;
        metadata: Bytes = ..;
    }
}

/// First version that supports `MEMBER_ID_REQUIRED`, which assigns a member id before the client joins
/// (KIP-394).
const MEMBER_ID_REQUIRED_MIN_VERSION: i16 = 4;
/// First version in which the group leader can be instructed to skip the assignment (KIP-814).
const SKIP_ASSIGNMENT_MIN_VERSION: i16 = 9;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let member_id = request.member_id.clone();
    let protocol = |offered: JoinGroupRequestProtocol| SupportedProtocol {
        name: offered.name,
        metadata: offered.metadata.to_vec(),
    };
    let join = JoinClassicRequest {
        group: request.group_id,
        member: request.member_id,
        instance: request.group_instance_id,
        requires_member_id: call.version >= MEMBER_ID_REQUIRED_MIN_VERSION,
        supports_skip_assignment: call.version >= SKIP_ASSIGNMENT_MIN_VERSION,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: request.protocols.into_iter().map(protocol).collect(),
    };
    let error_response = |error_code, member_id| Response {
        error_code,
        member_id,
        protocol_name: Some(String::new()),
        ..Default::default()
    };
    let reply = call.api.groups.join_classic(&call.context, join).await;
    let id_format = call.api.groups.classic_member_id_format();
    let joined = match reply {
        Ok(JoinClassicReply::Joined(joined)) => joined,
        Ok(JoinClassicReply::IdRequired(id)) => {
            return error_response(MEMBER_ID_REQUIRED, id_format.format(&call.context.client_id, id));
        }
        Err(error) => return error_response(error_code_mapping::group_error_code(&error), member_id),
    };
    let format_id =
        |id| joined.id_prefixes.get(&id).map(|prefix| id_format.format(prefix, id)).unwrap_or_default();
    let member = |member: JoinResultMember| JoinGroupResponseMember {
        member_id: format_id(member.id),
        group_instance_id: member.instance,
        metadata: Bytes::from(member.metadata),
    };
    Response {
        generation_id: joined.generation,
        protocol_type: Some(joined.protocol_type),
        protocol_name: Some(joined.protocol),
        leader: format_id(joined.leader),
        skip_assignment: joined.skip_assignment,
        member_id: format_id(joined.member),
        members: joined.members.into_iter().map(member).collect(),
        ..Default::default()
    }
}
