//! `ListGroups`: lists all groups. Only the coordinator returns a non-empty list.

use api::KafkaGroup;
use wire::error_code::ErrorCode;

use crate::call::Call;
use crate::error;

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

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let groups = match call.api.list_kafka_groups(&call.context) {
        Ok(groups) => groups,
        // Clients query every broker and merge the responses.
        Err(error) if error.code == ErrorCode::NotCoordinator => Vec::new(),
        Err(error) => {
            return Response { error_code: error::of_coordinators(&error), ..Default::default() };
        }
    };
    let is_wanted = |filter: &[String], what: &str| {
        filter.is_empty() || filter.iter().any(|wanted| wanted.eq_ignore_ascii_case(what))
    };
    let wanted = groups.into_iter().filter(|group| {
        is_wanted(&request.states_filter, group.state) && is_wanted(&request.types_filter, kind(group))
    });
    let listed = wanted.map(|group| ListedGroup {
        group_state: group.state.to_owned(),
        group_type: kind(&group).to_owned(),
        protocol_type: group.protocol_type,
        group_id: group.id.0,
    });
    Response { groups: listed.collect(), ..Default::default() }
}

fn kind(group: &KafkaGroup) -> &'static str {
    if group.is_assigned { "consumer" } else { "classic" }
}
