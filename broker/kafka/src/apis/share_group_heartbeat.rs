//! `ShareGroupHeartbeat`: joins, heartbeats in or leaves a share group (KIP-932).

use api::{AssignedTopic, Operation, ShareGroupMember, ShareHeartbeatRequest};

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;
use crate::share_acknowledgements::TopicIdWithPartitions;
use crate::topic_id_mapping;

messages! {
    struct Request {
        group_id: String = ..;
        member_id: String = ..;
        member_epoch: i32 = ..;
        rack_id: Option<String> = ..;
        subscribed_topic_names: Option<Vec<String>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        member_id: Option<String> = ..;
        member_epoch: i32 = ..;
        heartbeat_interval_ms: i32 = ..;
        assignment: Option<Assignment> = ..;
    }

    struct Assignment {
        topic_partitions: Vec<TopicIdWithPartitions<i32>> = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let Request {
        group_id: group,
        member_id: member,
        member_epoch: epoch,
        rack_id: rack,
        subscribed_topic_names: topics,
    } = request;
    let lists_topics = topics.is_some();
    let is_group_allowed = call.api.access.is_allowed(&call.context, Operation::HeartbeatShareGroup, &group);
    let heartbeat = ShareHeartbeatRequest { group, member, epoch, rack, topics };
    match call.api.queues.share_group_heartbeat(&call.context, heartbeat).await {
        Ok(ShareGroupMember { member, assignment, heartbeat_interval }) => {
            let to_partitions = |topic: AssignedTopic| TopicIdWithPartitions {
                topic_id: topic_id_mapping::to_client(&call.api, topic.id),
                partitions: (0..).take(topic.partitions).collect(),
            };
            let sends_assignment = member.epoch > 0 && (member.epoch != epoch || lists_topics);
            Response {
                member_id: Some(member.id),
                member_epoch: member.epoch,
                heartbeat_interval_ms: i32::try_from(heartbeat_interval.as_millis()).unwrap_or(i32::MAX),
                assignment: sends_assignment.then(|| Assignment {
                    topic_partitions: assignment.into_iter().map(to_partitions).collect(),
                }),
                ..Default::default()
            }
        }
        Err(error) => {
            let (error_code, error_message) = error_code_mapping::share_group_error(&error);
            let error_code = error_code_mapping::attribute_denial(error_code, is_group_allowed);
            Response { error_code, error_message, ..Default::default() }
        }
    }
}
