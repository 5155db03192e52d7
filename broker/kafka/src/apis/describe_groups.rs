//! `DescribeGroups`: describes classic protocol groups and their members.

use api::{ClassicGroup, ClassicMember, ClassicPhase, KafkaGroupDescription};
use bytes::Bytes;
use wire::error_code::ErrorCode;

use crate::authorized_operations;
use crate::error_code_mapping::{self, GROUP_ID_NOT_FOUND};
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};

messages! {
    struct Request {
        groups: Vec<String> = ..;
        include_authorized_operations: bool = 3..;
    }

    struct Response {
        throttle_time_ms: i32 = 1..;
        groups: Vec<DescribedGroup> = ..;
    }

    struct DescribedGroup {
        error_code: i16 = ..;
        error_message: Option<String> = 6..;
        group_id: String = ..;
        group_state: String = ..;
        protocol_type: String = ..;
        protocol_data: String = ..;
        members: Vec<DescribedGroupMember> = ..;
        authorized_operations: i32 = 3.. => -2_147_483_648;
    }

    struct DescribedGroupMember {
        member_id: String = ..;
        group_instance_id: Option<String> = 4..;
        client_id: String = ..;
        client_host: String = ..;
        member_metadata: Bytes = ..;
        member_assignment: Bytes = ..;
    }
}

/// First version that reports an unknown group as `GROUP_ID_NOT_FOUND`. Earlier versions report it with the
/// state `Dead`.
const NOT_FOUND_MIN_VERSION: i16 = 6;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let groups = deduplicate(request.groups).into_iter().map(|group| describe(&call, group));
    let mut groups: Vec<DescribedGroup> = run_concurrently(groups).await;
    for group in groups.iter_mut().filter(|group| group.error_code == error_code_mapping::NONE) {
        group.authorized_operations =
            authorized_operations::for_group(&call, request.include_authorized_operations, &group.group_id);
    }
    Response { groups, ..Default::default() }
}

async fn describe(call: &KafkaRequestContext, group_id: String) -> DescribedGroup {
    let description = call.api.groups.describe_kafka_group(&call.context, group_id.clone()).await;
    let KafkaGroupDescription { phase, group, .. } = match description {
        Ok(description) => description,
        Err(error) => {
            let is_unknown = matches!(error.code, ErrorCode::UnknownGroup | ErrorCode::OtherGroupProtocol);
            let error_code = match is_unknown {
                true if call.version >= NOT_FOUND_MIN_VERSION => GROUP_ID_NOT_FOUND,
                true => error_code_mapping::NONE,
                false => error_code_mapping::group_error_code(&error),
            };
            let group_state = if is_unknown { "Dead".to_owned() } else { String::new() };
            let error_message =
                error_code_mapping::client_message(&error).filter(|_| error_code != error_code_mapping::NONE);
            return DescribedGroup { error_code, error_message, group_id, group_state, ..Default::default() };
        }
    };
    // The selected protocol and the members' metadata and assignments are valid only when the group is
    // stable.
    let is_stable = phase == ClassicPhase::Stable;
    let id_format = call.api.groups.classic_member_id_format();
    let members = group.members.iter().map(|(id, member)| {
        describe_member(id_format.format(member.id_prefix(), *id), member, is_stable.then_some(&group))
    });
    DescribedGroup {
        group_state: phase.name().to_owned(),
        members: members.collect(),
        protocol_data: if is_stable { group.protocol.clone() } else { String::new() },
        protocol_type: group.protocol_type,
        group_id,
        ..Default::default()
    }
}

fn describe_member(
    member_id: String,
    member: &ClassicMember,
    stable_group: Option<&ClassicGroup>,
) -> DescribedGroupMember {
    let metadata = stable_group.map(|group| member.metadata(&group.protocol)).unwrap_or_default();
    let assignment = stable_group.map(|_| member.assignment.as_slice()).unwrap_or_default();
    DescribedGroupMember {
        member_id,
        group_instance_id: member.instance.clone(),
        client_id: member.client_id.clone(),
        client_host: format!("/{}", member.host),
        member_metadata: Bytes::copy_from_slice(metadata),
        member_assignment: Bytes::copy_from_slice(assignment),
    }
}
