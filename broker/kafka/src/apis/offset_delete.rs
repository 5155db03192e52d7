//! `OffsetDelete`: deletes a group's committed offsets for partitions that it is not consuming.

use api::DeleteOffsetsRequest;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::offset_commit::PartitionErrorCode;
use crate::error_code_mapping::{
    self, GROUP_ID_NOT_FOUND, GROUP_SUBSCRIBED_TO_TOPIC, NONE, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::request_context::{KafkaRequestContext, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        group_id: String = ..;
        topics: Vec<TopicWithPartitions<i32>> = ..;
    }

    struct Response {
        error_code: i16 = ..;
        throttle_time_ms: i32 = ..;
        topics: Vec<TopicWithPartitions<PartitionErrorCode>> = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let mut partitions = Vec::new();
    for topic in &request.topics {
        partitions.extend(topic.partitions.iter().map(|index| to_topic_partition(&topic.name, *index)));
    }
    let delete = DeleteOffsetsRequest { group: request.group_id, partitions, allow_partial: true };
    let deleted = call.api.groups.delete_offsets(&call.context, delete).await;
    let mut results = deleted.map_err(|error| group_failure(&error))?.into_iter();
    let mut partition_result = |partition_index| {
        let error_code = match results.next() {
            Some(Ok(())) => NONE,
            Some(Err(error)) if error.code == ErrorCode::GroupNotEmpty => GROUP_SUBSCRIBED_TO_TOPIC,
            _ => UNKNOWN_TOPIC_OR_PARTITION,
        };
        PartitionErrorCode { partition_index, error_code }
    };
    let topics = request.topics.into_iter().map(|topic| topic.map(&mut partition_result)).collect();
    Ok(Response { topics, ..Default::default() })
}

fn group_failure(error: &ApiError) -> Response {
    let is_queue = error.code == ErrorCode::GroupModeDiffers;
    let error_code = if is_queue { GROUP_ID_NOT_FOUND } else { error_code_mapping::group_error_code(error) };
    Response { error_code, ..Default::default() }
}
