//! `ListGroups`: lists all groups. Only the coordinator returns a non-empty list.

use api::KafkaGroupListing;
use wire::error_code::ErrorCode;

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
    let groups = match call.api.groups.list_kafka_groups(&call.context) {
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
        filter.is_empty() || filter.iter().any(|expected| expected.eq_ignore_ascii_case(value))
    };
    let matching = groups.into_iter().filter(|group| {
        matches_filter(&request.states_filter, group.state)
            && matches_filter(&request.types_filter, group_type_name(group))
    });
    let listed = matching.map(|group| ListedGroup {
        group_state: group.state.to_owned(),
        group_type: group_type_name(&group).to_owned(),
        protocol_type: group.protocol_type,
        group_id: group.id.0,
    });
    Response { groups: listed.collect(), ..Default::default() }
}

fn group_type_name(group: &KafkaGroupListing) -> &'static str {
    if group.uses_consumer_protocol { "consumer" } else { "classic" }
}
