//! `CreatePartitions`: increases the partition count of topics.

use api::UpdateTopicRequest;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, duration_from_ms};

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
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let (error_code, error_message) =
            error_code_mapping::code_and_message(&add_partitions(&call, &topic, request.validate_only).await);
        results.push(TopicResult { name: topic.name, error_code, error_message });
    }
    Response { results, ..Default::default() }
}

async fn add_partitions(
    call: &KafkaRequestContext,
    topic: &CreatePartitionsTopic,
    dry_run: bool,
) -> Result<(), ApiError> {
    let described = call.api.topics.describe_topics(&call.context, std::slice::from_ref(&topic.name))?.pop();
    let current =
        described.map(|described| described.result).transpose()?.map_or(0, |topic| topic.partitions.len());
    let requested = u32::try_from(topic.count).unwrap_or_default();
    if usize::try_from(requested).unwrap_or_default() <= current {
        let message = format!(
            "topic {:?} already has {current} partitions; the new count {} must be greater",
            topic.name, topic.count
        );
        return Err(ApiError::new(ErrorCode::InvalidPartitionCount, message));
    }
    let update =
        UpdateTopicRequest { name: topic.name.clone(), partitions: requested, dry_run, ..Default::default() };
    call.api.topics.update_topic(&call.context, update).await.map(drop)
}
