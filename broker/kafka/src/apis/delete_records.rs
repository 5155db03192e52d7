//! `DeleteRecords`: deletes the records before a given offset.

use wire::ids::Offset;

use super::fetch::NEGATIVE_OFFSET;
use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, duration_from_ms, map_partitions, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        topics: Vec<TopicWithPartitions<DeleteRecordsPartition>> = ..;
        timeout_ms: i32 = ..;
    }

    struct DeleteRecordsPartition {
        partition_index: i32 = ..;
        offset: i64 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<TopicWithPartitions<PartitionResult>> = ..;
    }

    struct PartitionResult {
        partition_index: i32 = ..;
        low_watermark: i64 = ..;
        error_code: i16 = ..;
    }
}

/// Sentinel offset that deletes all records up to the high watermark.
const HIGH_WATERMARK: i64 = -1;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let topics =
        map_partitions(request.topics, |topic, partition| delete_from_partition(&call, topic, partition))
            .await;
    Response { topics, ..Default::default() }
}

async fn delete_from_partition(
    call: &KafkaRequestContext,
    topic: String,
    partition: DeleteRecordsPartition,
) -> PartitionResult {
    let DeleteRecordsPartition { partition_index, offset } = partition;
    let result = |low_watermark, error_code| PartitionResult { partition_index, low_watermark, error_code };
    let before = (offset != HIGH_WATERMARK).then(|| u64::try_from(offset).map_or(NEGATIVE_OFFSET, Offset));
    match call
        .api
        .records
        .delete_records(&call.context, to_topic_partition(topic, partition_index), before)
        .await
    {
        Ok(log_start) => result(i64::try_from(log_start.0).unwrap_or(i64::MAX), error_code_mapping::NONE),
        Err(error) => result(-1, error_code_mapping::produce_error_code(&error)),
    }
}
