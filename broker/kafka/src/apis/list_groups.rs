//! `ListGroups`: lists all groups. Only the coordinator returns a non-empty list.

use api::KafkaGroupListing;
use engine::partition::run_blocking_in_place;
use wire::error_code::ErrorCode;

use super::share_group_describe::group_state;
use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        states_filter: Vec<String> = 4..;
        types_filter: Vec<String> = 5..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        error_code: i16 = ..;
        groups: Vec<ListedGroup> = ..;
    }

    struct ListedGroup {
        group_id: String = ..;
        protocol_type: String = ..;
        group_state: String = 4..;
        group_type: String = 5..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let groups = match run_blocking_in_place(|| call.api.groups.list_kafka_groups(&call.context)) {
        Ok(groups) => groups,
        // Clients query every broker and merge the responses.
        Err(error) if error.code == ErrorCode::NotCoordinator => Vec::new(),
        Err(error) => {
            return Response {
                error_code: error_code_mapping::coordinator_error_code(&error),
                ..Default::default()
            };
        }
    };
    let matches_filter = |filter: &[String], value: &str| {
        filter.is_empty() || filter.iter().any(|expected| expected.trim().eq_ignore_ascii_case(value))
    };
    let consumer_groups = groups.into_iter().map(|group| ListedGroup {
        group_state: group.state.to_owned(),
        group_type: group_type_name(&group).to_owned(),
        protocol_type: group.protocol_type,
        group_id: group.id.0,
    });
    let share_groups = call.api.queues.list_share_groups(&call.context).unwrap_or_default();
    let share_groups = share_groups.into_iter().map(|(id, is_empty)| ListedGroup {
        group_id: id.0,
        protocol_type: "share".to_owned(),
        group_state: group_state(is_empty).to_owned(),
        group_type: "share".to_owned(),
    });
    let matching = consumer_groups.chain(share_groups).filter(|group| {
        matches_filter(&request.states_filter, &group.group_state)
            && matches_filter(&request.types_filter, &group.group_type)
    });
    Response { groups: matching.collect(), ..Default::default() }
}

fn group_type_name(group: &KafkaGroupListing) -> &'static str {
    if group.uses_consumer_protocol { "consumer" } else { "classic" }
}
