//! `ListPartitionReassignments`: lists the partition reassignments in progress.

use std::collections::BTreeMap;

use api::JobState;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::advertised_brokers::node_id;
use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, duration_from_ms};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        timeout_ms: i32 = .. => 60_000;
        topics: Option<Vec<TopicWithPartitions<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        topics: Vec<TopicWithPartitions<OngoingPartitionReassignment>> = ..;
    }

    struct OngoingPartitionReassignment {
        partition_index: i32 = ..;
        replicas: Vec<i32> = ..;
        adding_replicas: Vec<i32> = ..;
        removing_replicas: Vec<i32> = ..;
    }
}

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    match list_reassignments(&call, request.topics.as_deref()).await {
        Ok(topics) => Response { topics, ..Default::default() },
        Err(error) => Response {
            error_code: error_code_mapping::cluster_error_code(&error),
            error_message: error_code_mapping::client_message(&error),
            ..Default::default()
        },
    }
}

async fn list_reassignments(
    call: &KafkaRequestContext,
    requested: Option<&[TopicWithPartitions<i32>]>,
) -> Result<Vec<TopicWithPartitions<OngoingPartitionReassignment>>, ApiError> {
    let jobs = call.api.list_jobs(&call.context).await?;
    let mut topics: BTreeMap<String, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for (moved, target) in
        jobs.into_iter().filter(|job| job.state == JobState::Running).filter_map(|job| job.partition_move)
    {
        let partition_index = i32::try_from(moved.partition.0).unwrap_or(i32::MAX);
        let is_requested = |topic: &TopicWithPartitions<i32>| {
            topic.name == moved.topic && topic.partitions.contains(&partition_index)
        };
        if requested.is_some_and(|requested| !requested.iter().any(is_requested)) {
            continue;
        }
        let described =
            call.api.topics.describe_topics(&call.context, std::slice::from_ref(&moved.topic))?.pop();
        let partitions = described.and_then(|entry| entry.result.ok()).map(|topic| topic.partitions);
        let current = partitions.into_iter().flatten().find(|partition| partition.index == moved.partition);
        let current = current.map(|partition| partition.replicas).unwrap_or_default();
        let difference = |brokers: &[BrokerId], excluded: &[BrokerId]| {
            let remaining = brokers.iter().filter(|broker| !excluded.contains(broker));
            remaining.copied().map(node_id).collect::<Vec<i32>>()
        };
        let (adding_replicas, removing_replicas) =
            (difference(&target, &current), difference(&current, &target));
        let replicas = current.into_iter().map(node_id).chain(adding_replicas.iter().copied()).collect();
        let partition =
            OngoingPartitionReassignment { partition_index, replicas, adding_replicas, removing_replicas };
        topics.entry(moved.topic).or_default().push(partition);
    }
    Ok(topics.into_iter().map(|(name, partitions)| TopicWithPartitions { name, partitions }).collect())
}
