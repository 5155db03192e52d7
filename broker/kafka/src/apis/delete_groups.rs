//! `DeleteGroups`: deletes empty consumer groups and share groups, and their committed offsets.

use api::{DeleteGroupRequest, DeleteQueueRequest};

use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};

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
        error_message: Option<String> = 3..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let delete = async |group_id: String| {
        let (queues, name) = (&call.api.queues, group_id.clone());
        let deleted = if queues.is_share_group(&name) {
            queues
                .delete_queue(&call.context, DeleteQueueRequest { name, dry_run: false, if_unused: true })
                .await
        } else {
            call.api
                .groups
                .delete_group(&call.context, DeleteGroupRequest { group: name, dry_run: false })
                .await
        };
        let error_message = deleted.as_ref().err().and_then(error_code_mapping::client_message);
        GroupResult { group_id, error_code: error_code_mapping::group_result_code(&deleted), error_message }
    };
    let results = run_concurrently(deduplicate(request.groups_names).into_iter().map(delete)).await;
    Response { results, ..Default::default() }
}
