//! `ConsumerGroupHeartbeat`: joins, heartbeats in or leaves a group that uses broker-side assignment
//! (KIP-848).

use api::{ConsumerHeartbeatRequest, Operation, TopicPartitions as Partitions};
use uuid::Uuid;
use wire::ids::PartitionIndex;

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;
use crate::topic_id_mapping;

messages! {
    struct Request {
        group_id: String = ..;
        member_id: String = ..;
        member_epoch: i32 = ..;
        instance_id: Option<String> = ..;
        rack_id: Option<String> = ..;
        rebalance_timeout_ms: i32 = .. => -1;
        subscribed_topic_names: Option<Vec<String>> = ..;
        subscribed_topic_regex: Option<String> = 1..;
        server_assignor: Option<String> = ..;
        topic_partitions: Option<Vec<TopicPartitions>> = ..;
    }

    struct TopicPartitions {
        topic_id: Uuid = ..;
        partitions: Vec<i32> = ..;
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
        topic_partitions: Vec<TopicPartitions> = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let is_group_allowed =
        call.api.access.is_allowed(&call.context, Operation::HeartbeatAssigned, &request.group_id);
    if let Some(problem) = find_invalid_field(&request, call.version).filter(|_| is_group_allowed) {
        let error_message = Some(problem.to_owned());
        return Response {
            error_code: error_code_mapping::INVALID_REQUEST,
            error_message,
            ..Default::default()
        };
    }
    let heartbeat = ConsumerHeartbeatRequest {
        group: request.group_id,
        member: request.member_id,
        epoch: request.member_epoch,
        instance: request.instance_id,
        topics: request.subscribed_topic_names,
        regex: request.subscribed_topic_regex,
        assignor: request.server_assignor,
        owned: request
            .topic_partitions
            .map(|topics| topics.into_iter().map(|topic| from_kafka_partitions(&call, topic)).collect()),
    };
    match call.api.groups.consumer_group_heartbeat(&call.context, heartbeat).await {
        Ok(member) => Response {
            member_id: Some(member.member),
            member_epoch: member.epoch,
            heartbeat_interval_ms: i32::try_from(member.heartbeat_interval_ms).unwrap_or(i32::MAX),
            assignment: member.assignment.map(|topics| Assignment {
                topic_partitions: topics
                    .into_iter()
                    .map(|topic| to_kafka_partitions(&call, &topic))
                    .collect(),
            }),
            ..Default::default()
        },
        Err(error) => Response {
            error_code: error_code_mapping::attribute_denial(
                error_code_mapping::group_error_code(&error),
                is_group_allowed,
            ),
            error_message: error_code_mapping::client_message(&error),
            ..Default::default()
        },
    }
}

/// Describes the first field that the protocol does not allow with the request's version and member epoch.
fn find_invalid_field(request: &Request, version: i16) -> Option<&'static str> {
    let (epoch, is_blank) = (request.member_epoch, |text: &str| text.trim().is_empty());
    let has_subscription =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    let checks = [
        (is_blank(&request.group_id), "the group ID is empty"),
        (is_blank(&request.member_id) && (version > 0 || epoch > 0 || epoch == -1), "the member ID is empty"),
        (request.instance_id.as_deref().is_some_and(is_blank), "the instance ID is empty"),
        (request.rack_id.as_deref().is_some_and(is_blank), "the rack ID is empty"),
        (epoch < -2, "the member epoch is below -2"),
        (epoch == -2 && request.instance_id.is_none(), "only a static member can leave temporarily"),
        (
            epoch == 0 && request.rebalance_timeout_ms == -1,
            "a joining member must send its rebalance timeout",
        ),
        (epoch == 0 && !has_subscription, "a joining member must send its subscription"),
        (epoch == 0 && !owns_nothing, "a joining member must send an empty list of owned partitions"),
    ];
    checks.into_iter().find_map(|(is_invalid, problem)| is_invalid.then_some(problem))
}

fn from_kafka_partitions(call: &KafkaRequestContext, topic: TopicPartitions) -> Partitions {
    let valid = topic.partitions.into_iter().filter_map(|index| u32::try_from(index).ok());
    Partitions {
        topic: topic_id_mapping::from_client(&call.api, topic.topic_id),
        partitions: valid.map(PartitionIndex).collect(),
    }
}

fn to_kafka_partitions(call: &KafkaRequestContext, topic: &Partitions) -> TopicPartitions {
    let partitions = topic.partitions.iter().map(|partition| partition.0.cast_signed()).collect();
    TopicPartitions { topic_id: topic_id_mapping::to_client(&call.api, topic.topic), partitions }
}
