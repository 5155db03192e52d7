//! `LeaveGroup`: removes members from a classic group, at their own request or an administrator's.

use api::{LeaveClassicRequest, LeavingMember};

use crate::call::Call;
use crate::error;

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
const SEVERAL: i16 = 3;

pub(super) async fn handle(call: Call, request: Request) -> Result<Response, Response> {
    let named = if call.version >= SEVERAL {
        request.members
    } else {
        vec![MemberIdentity { member_id: request.member_id, ..Default::default() }]
    };
    let leaving = |member: &MemberIdentity| LeavingMember {
        id: member.member_id.clone(),
        instance: member.group_instance_id.clone(),
    };
    let members = named.iter().map(leaving).collect();
    let leave = LeaveClassicRequest { group: request.group_id, members };
    let refused = |error| Response { error_code: error::of_groups(&error), ..Default::default() };
    let left = call.api.leave_classic(&call.context, leave).await.map_err(refused)?;
    let mut members = named.into_iter().zip(&left).map(|(member, result)| MemberResponse {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: error::of_result(result),
    });
    if call.version >= SEVERAL {
        return Ok(Response { members: members.collect(), ..Default::default() });
    }
    Ok(Response { error_code: members.next().map_or(0, |member| member.error_code), ..Default::default() })
}
