//! `Heartbeat`: keeps a classic group member's session alive.

use api::ClassicMemberIdentity;

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        group_id: String = ..;
        generation_id: i32 = ..;
        member_id: String = ..;
        group_instance_id: Option<String> = 3..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let member = ClassicMemberIdentity {
        id: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id,
    };
    let result = call.api.groups.heartbeat_classic(&call.context, request.group_id, member).await;
    Response { error_code: error_code_mapping::group_result_code(&result), ..Default::default() }
}
