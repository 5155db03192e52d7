//! `ListOffsets`: looks up the earliest offset, the latest offset, or the offset for a timestamp.

use api::{Isolation, ListOffsetsRequest, OffsetQuery, OffsetSpec};
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, TopicPartition};

use crate::error_code_mapping::{self, INVALID_REQUEST};
use crate::request_context::{KafkaRequestContext, duration_from_ms, map_partitions, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        replica_id: i32 = ..;
        isolation_level: i8 = 2..;
        topics: Vec<TopicWithPartitions<ListOffsetsRequestPartition>> = ..;
        timeout_ms: i32 = 10..;
    }

    struct ListOffsetsRequestPartition {
        partition_index: i32 = ..;
        current_leader_epoch: i32 = 4.. => -1;
        timestamp: i64 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 2..;
        topics: Vec<TopicWithPartitions<PartitionResponse>> = ..;
    }

    struct PartitionResponse {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        timestamp: i64 = .. => -1;
        offset: i64 = .. => -1;
        leader_epoch: i32 = 4.. => -1;
    }
}

/// Sentinel values of the `timestamp` field.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on local disk. There is no tiered storage, so this equals `EARLIEST`.
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in tiered storage, which never exists.
const LATEST_TIERED: i64 = -5;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let isolation = if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stable };
    let handle_partition = |topic, partition| list_partition_offset(&call, topic, partition, isolation);
    let topics = map_partitions(request.topics, handle_partition).await;
    Response { topics, ..Default::default() }
}

async fn list_partition_offset(
    call: &KafkaRequestContext,
    topic: String,
    partition: ListOffsetsRequestPartition,
    isolation: Isolation,
) -> PartitionResponse {
    let ListOffsetsRequestPartition { partition_index, timestamp, .. } = partition;
    let mut response = PartitionResponse { partition_index, ..Default::default() };
    let topic_partition = to_topic_partition(topic, partition_index);
    let (latest, at_time) = match isolation {
        Isolation::Uncommitted => (OffsetSpec::End, OffsetSpec::UncommittedTimestamp(timestamp)),
        Isolation::Committed | Isolation::Stable => (OffsetSpec::Latest, OffsetSpec::Timestamp(timestamp)),
    };
    let found = match timestamp {
        LATEST => find_offset(call, topic_partition, latest).await,
        EARLIEST | EARLIEST_LOCAL => find_offset(call, topic_partition, OffsetSpec::Earliest).await,
        MAX_TIMESTAMP => find_max_timestamp(call, topic_partition, isolation).await,
        LATEST_TIERED => Ok(None),
        time if time >= 0 => find_offset(call, topic_partition, at_time).await,
        _ => return PartitionResponse { error_code: INVALID_REQUEST, ..response },
    };
    match found {
        Ok(Some(OffsetAndTimestamp { offset, timestamp_ms, epoch })) => {
            response.offset = i64::try_from(offset.0).unwrap_or(i64::MAX);
            response.timestamp = timestamp_ms.unwrap_or(-1);
            response.leader_epoch = epoch.map_or(-1, |epoch| i32::try_from(epoch.0).unwrap_or(i32::MAX));
        }
        Ok(None) => {}
        Err(error) => response.error_code = error_code_mapping::fetch_error_code(&error),
    }
    response
}

struct OffsetAndTimestamp {
    offset: Offset,
    timestamp_ms: Option<i64>,
    epoch: Option<LeaderEpoch>,
}

async fn find_offset(
    call: &KafkaRequestContext,
    topic_partition: TopicPartition,
    spec: OffsetSpec,
) -> Result<Option<OffsetAndTimestamp>, ApiError> {
    let query = OffsetQuery { topic: topic_partition.topic, partition: topic_partition.partition, spec };
    let request = ListOffsetsRequest { queries: vec![query], linearizable: true };
    let Some(item) = call.api.records.list_offsets(&call.context, request).await?.pop() else {
        return Ok(None);
    };
    let found = item.result?;
    // If no record is at or after the timestamp, the result has an offset but no timestamp. Kafka reports
    // that as not found.
    let no_match = matches!(spec, OffsetSpec::Timestamp(_) | OffsetSpec::UncommittedTimestamp(_))
        && found.timestamp_ms.is_none();
    Ok((!no_match).then_some(OffsetAndTimestamp {
        offset: found.offset,
        timestamp_ms: found.timestamp_ms,
        epoch: Some(found.leader_epoch),
    }))
}

async fn find_max_timestamp(
    call: &KafkaRequestContext,
    topic_partition: TopicPartition,
    isolation: Isolation,
) -> Result<Option<OffsetAndTimestamp>, ApiError> {
    let found = call.api.records.newest_record(&call.context, topic_partition, isolation).await?;
    Ok(found.map(|(offset, timestamp_ms)| OffsetAndTimestamp {
        offset,
        timestamp_ms: Some(timestamp_ms),
        epoch: None,
    }))
}
