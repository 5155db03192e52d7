//! `OffsetDelete`: deletes a group's committed offsets for partitions that it is not consuming.

use api::DeleteOffsetsRequest;
use wire::error_code::ErrorCode;

use super::offset_commit::PartitionErrorCode;
use crate::error_code_mapping::{self, GROUP_SUBSCRIBED_TO_TOPIC, NONE, UNKNOWN_TOPIC_OR_PARTITION};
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
    let mut response = Response::default();
    for TopicWithPartitions { name, partitions: requested } in request.topics {
        let mut partitions = Vec::with_capacity(requested.len());
        for partition_index in requested {
            let partition = to_topic_partition(&name, partition_index);
            let delete =
                DeleteOffsetsRequest { group: request.group_id.clone(), partitions: vec![partition] };
            let error_code = match call.api.groups.delete_offsets(&call.context, delete).await {
                Ok(()) => NONE,
                Err(error) => match error.code {
                    ErrorCode::GroupNotEmpty => GROUP_SUBSCRIBED_TO_TOPIC,
                    ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION,
                    // Any other error applies to the whole group.
                    _ => {
                        return Err(Response {
                            error_code: error_code_mapping::group_error_code(&error),
                            ..Default::default()
                        });
                    }
                },
            };
            partitions.push(PartitionErrorCode { partition_index, error_code });
        }
        response.topics.push(TopicWithPartitions { name, partitions });
    }
    Ok(response)
}
