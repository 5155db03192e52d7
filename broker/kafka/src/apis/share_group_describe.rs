//! `ShareGroupDescribe`: describes the members of share groups.

use api::{AssignedTopic, ShareGroupMember};

use crate::error_code_mapping;
use crate::group_description::{
    Assignment, DescribedGroup, GroupDescribeRequest, GroupDescribeResponse, TopicPartitions,
};
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};
use crate::topic_id_mapping;

messages! {
    struct Member {
        member_id: String = ..;
        rack_id: Option<String> = ..;
        member_epoch: i32 = ..;
        client_id: String = ..;
        client_host: String = ..;
        subscribed_topic_names: Vec<String> = ..;
        assignment: Assignment = ..;
    }
}

pub(super) async fn handle(
    call: KafkaRequestContext,
    request: GroupDescribeRequest,
) -> GroupDescribeResponse<Member> {
    let groups = deduplicate(request.group_ids).into_iter().map(async |group_id: String| {
        match call.api.queues.list_queue_members(&call.context, group_id.clone()).await {
            Ok((epoch, members)) => DescribedGroup {
                group_id,
                group_state: group_state(members.is_empty()).to_owned(),
                group_epoch: epoch,
                assignment_epoch: epoch,
                assignor_name: "simple".to_owned(),
                members: members.into_iter().map(|member| describe_member(&call, member)).collect(),
                ..Default::default()
            },
            Err(error) => {
                let (error_code, error_message) = error_code_mapping::share_group_error(&error);
                DescribedGroup { group_id, error_code, error_message, ..Default::default() }
            }
        }
    });
    let groups = run_concurrently(groups).await;
    GroupDescribeResponse::new(&call, groups, request.include_authorized_operations)
}

/// The state of a share group. Share groups never rebalance.
pub(super) fn group_state(is_empty: bool) -> &'static str {
    if is_empty { "Empty" } else { "Stable" }
}

fn describe_member(
    call: &KafkaRequestContext,
    ShareGroupMember { member, assignment, .. }: ShareGroupMember,
) -> Member {
    let to_partitions = |topic: AssignedTopic| TopicPartitions {
        topic_id: topic_id_mapping::to_client(&call.api, topic.id),
        topic_name: topic.name,
        partitions: (0..).take(topic.partitions).collect(),
    };
    Member {
        member_id: member.id,
        rack_id: Some(member.rack).filter(|rack| !rack.is_empty()),
        member_epoch: member.epoch,
        client_id: member.client_id,
        client_host: format!("/{}", member.host),
        subscribed_topic_names: member.topics,
        assignment: Assignment { topic_partitions: assignment.into_iter().map(to_partitions).collect() },
    }
}
