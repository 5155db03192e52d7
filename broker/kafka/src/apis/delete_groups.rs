//! `DeleteGroups`: deletes empty groups and their committed offsets.

use api::DeleteGroupRequest;

use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, run_concurrently};

messages! {
    struct Request {
        groups_names: Vec<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<GroupResult> = ..;
    }

    struct GroupResult {
        group_id: String = ..;
        error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let delete = async |group_id: String| {
        let request = DeleteGroupRequest { group: group_id.clone(), dry_run: false };
        let deleted = call.api.groups.delete_group(&call.context, request).await;
        GroupResult { group_id, error_code: error_code_mapping::group_result_code(&deleted) }
    };
    let results = run_concurrently(request.groups_names.into_iter().map(delete)).await;
    Response { results, ..Default::default() }
}
