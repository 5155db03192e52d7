//! `LeaveGroup`: removes members from a classic group, at their own request or an administrator's.

use api::{LeaveClassicRequest, LeavingMember};

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        group_id: String = ..;
        member_id: String = ..=2;
        members: Vec<MemberIdentity> = 3..;
    }

    struct MemberIdentity {
        member_id: String = 3..;
        group_instance_id: Option<String> = 3..;
        reason: Option<String> = 5..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        error_code: i16 = ..;
        members: Vec<MemberResponse> = 3..;
    }

    struct MemberResponse {
        member_id: String = 3..;
        group_instance_id: Option<String> = 3..;
        error_code: i16 = 3..;
    }
}

/// First version in which one request can remove several members.
const BATCH_MIN_VERSION: i16 = 3;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let identities = if call.version >= BATCH_MIN_VERSION {
        request.members
    } else {
        vec![MemberIdentity { member_id: request.member_id, ..Default::default() }]
    };
    let leaving = |member: &MemberIdentity| LeavingMember {
        id: member.member_id.clone(),
        instance: member.group_instance_id.clone(),
    };
    let members = identities.iter().map(leaving).collect();
    let leave = LeaveClassicRequest { group: request.group_id, members };
    let error_response =
        |error| Response { error_code: error_code_mapping::group_error_code(&error), ..Default::default() };
    let results = call.api.groups.leave_classic(&call.context, leave).await.map_err(error_response)?;
    let mut members = identities.into_iter().zip(&results).map(|(member, result)| MemberResponse {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: error_code_mapping::group_result_code(result),
    });
    if call.version >= BATCH_MIN_VERSION {
        return Ok(Response { members: members.collect(), ..Default::default() });
    }
    Ok(Response { error_code: members.next().map_or(0, |member| member.error_code), ..Default::default() })
}
