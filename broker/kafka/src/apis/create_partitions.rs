//! `CreatePartitions`: increases the partition count of topics.

use api::UpdateTopicRequest;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::admin_batch::{describe_topic, reject_repeated, to_kafka_error};
use crate::error_code_mapping::CodeAndMessage;
use crate::replica_assignment::{check_replicas, invalid_assignment, to_placement_error};
use crate::request_context::{KafkaRequestContext, duration_from_ms, run_concurrently};

messages! {
    struct Request {
        topics: Vec<CreatePartitionsTopic> = ..;
        timeout_ms: i32 = ..;
        validate_only: bool = ..;
    }

    struct CreatePartitionsTopic {
        name: String = ..;
        count: i32 = ..;
        assignments: Option<Vec<NewPartitionReplicas>> = ..;
    }

    struct NewPartitionReplicas {
        broker_ids: Vec<i32> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<TopicResult> = ..;
    }

    struct TopicResult {
        name: String = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }
}

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let (call, dry_run) = (&call, request.validate_only);
    let requested = reject_repeated(request.topics, |topic| topic.name.clone());
    let changes = requested.into_iter().map(|(topic, unique)| async move {
        let result = if unique.is_ok() { add_partitions(call, &topic, dry_run).await } else { unique };
        let (error_code, error_message) = result.err().unwrap_or_default();
        TopicResult { name: topic.name, error_code, error_message }
    });
    let results = run_concurrently(changes).await;
    Response { results, ..Default::default() }
}

async fn add_partitions(
    call: &KafkaRequestContext,
    topic: &CreatePartitionsTopic,
    dry_run: bool,
) -> Result<(), CodeAndMessage> {
    let described = describe_topic(call, &topic.name).map_err(to_kafka_error)?;
    let current = described.partitions.len();
    let requested = u32::try_from(topic.count).unwrap_or_default();
    if usize::try_from(requested).unwrap_or_default() <= current {
        let message = format!(
            "topic {:?} already has {current} partitions; the new count {} must be greater",
            topic.name, topic.count
        );
        return Err(to_kafka_error(ApiError::new(ErrorCode::InvalidPartitionCount, message)));
    }
    // Some clients send an empty list instead of null.
    if let Some(assignments) = topic.assignments.as_ref().filter(|assignments| !assignments.is_empty()) {
        let added = requested as usize - current;
        if assignments.len() != added {
            return Err(invalid_assignment(format!(
                "{added} partitions are added, but {} are assigned",
                assignments.len()
            )));
        }
        for assignment in assignments {
            check_replicas(&assignment.broker_ids, described.replication_factor as usize)?;
        }
    }
    let assignment = topic.assignments.iter().flatten().map(|assigned| assigned.broker_ids.clone()).collect();
    let update = UpdateTopicRequest {
        name: topic.name.clone(),
        partitions: requested,
        assignment,
        dry_run,
        ..Default::default()
    };
    call.api.topics.update_topic(&call.context, update).await.map(drop).map_err(to_placement_error)
}
