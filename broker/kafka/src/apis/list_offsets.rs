//! `ListOffsets`: looks up the earliest offset, the latest offset, or the offset for a timestamp.

use api::{FoundOffset, Isolation, ListOffsetsRequest, OffsetQuery, OffsetSpec, RemoteOffsetSpec};
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use crate::error_code_mapping::{self, UNSUPPORTED_VERSION};
use crate::leader_epoch_mapping;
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
        max_num_offsets: i32 = ..=0 => 1;
    }

    struct Response {
        throttle_time_ms: i32 = 2..;
        topics: Vec<TopicWithPartitions<PartitionResponse>> = ..;
    }

    struct PartitionResponse {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        old_style_offsets: Vec<i64> = ..=0;
        timestamp: i64 = 1.. => -1;
        offset: i64 = 1.. => -1;
        leader_epoch: i32 = 4.. => -1;
    }
}

/// Sentinel values of the `timestamp` field.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on local disk.
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in remote storage.
const LATEST_TIERED: i64 = -5;
/// The first offset of a tiered topic that has not been uploaded yet.
const EARLIEST_PENDING_UPLOAD: i64 = -6;
const UNKNOWN_LEADER_EPOCH: i16 = 75;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let isolation = if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stable };
    let topics = if call.version == 0 {
        map_partitions(request.topics, |topic, partition| list_v0_offsets(&call, topic, partition)).await
    } else {
        let handle_partition = |topic, partition| list_partition_offset(&call, topic, partition, isolation);
        map_partitions(request.topics, handle_partition).await
    };
    Response { topics, ..Default::default() }
}

/// Version 0 returns offsets in descending order. Kafka lists its segment boundaries; this lists the requested
/// offset and the start of the log.
async fn list_v0_offsets(
    call: &KafkaRequestContext,
    topic: String,
    partition: ListOffsetsRequestPartition,
) -> PartitionResponse {
    let ListOffsetsRequestPartition { partition_index, timestamp, max_num_offsets, .. } = partition;
    let topic_partition = to_topic_partition(topic, partition_index);
    let failed = |error_code| PartitionResponse { partition_index, error_code, ..Default::default() };
    let max_offsets = usize::try_from(max_num_offsets).unwrap_or_default();
    let (requested, max_offsets) = match timestamp {
        LATEST => (OffsetSpec::End, max_offsets),
        EARLIEST => (OffsetSpec::Earliest, max_offsets.min(1)),
        0.. => (OffsetSpec::UncommittedTimestamp(timestamp), max_offsets),
        _ => return failed(UNSUPPORTED_VERSION),
    };
    let mut offsets: Vec<i64> = Vec::new();
    // Even an empty result needs one lookup, which checks the partition and the caller's permission.
    for spec in [requested, OffsetSpec::Earliest].into_iter().take(max_offsets.max(1)) {
        match find_offset(call, topic_partition.clone(), spec).await {
            Ok(found) => offsets.extend(found.map(|found| i64::try_from(found.offset.0).unwrap_or(i64::MAX))),
            Err(error) => return failed(error_code_mapping::fetch_error_code(&error)),
        }
    }
    offsets.dedup_by(|next, previous| *next >= *previous);
    offsets.truncate(max_offsets);
    PartitionResponse { partition_index, old_style_offsets: offsets, ..Default::default() }
}

async fn list_partition_offset(
    call: &KafkaRequestContext,
    topic: String,
    partition: ListOffsetsRequestPartition,
    isolation: Isolation,
) -> PartitionResponse {
    let ListOffsetsRequestPartition { partition_index, timestamp, current_leader_epoch, .. } = partition;
    let known_epoch = leader_epoch_mapping::from_client(&call.api, &topic, current_leader_epoch);
    let response = PartitionResponse { partition_index, ..Default::default() };
    let topic_partition = to_topic_partition(topic, partition_index);
    let (latest, at_time) = match isolation {
        Isolation::Uncommitted => (OffsetSpec::End, OffsetSpec::UncommittedTimestamp(timestamp)),
        Isolation::Committed | Isolation::Stable => (OffsetSpec::Latest, OffsetSpec::Timestamp(timestamp)),
    };
    let spec = match timestamp {
        LATEST => latest,
        // For `MAX_TIMESTAMP`, this lookup only checks the partition and returns its leader epoch.
        EARLIEST | MAX_TIMESTAMP => OffsetSpec::Earliest,
        EARLIEST_LOCAL => OffsetSpec::LocalStart,
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => OffsetSpec::RemoteEnd,
        0.. => at_time,
        _ => return PartitionResponse { error_code: UNSUPPORTED_VERSION, ..response },
    };
    let failed = |error_code| PartitionResponse { partition_index, error_code, ..Default::default() };
    let found = match find_offset(call, topic_partition.clone(), spec).await {
        Ok(Some(found)) => found,
        Ok(None) => return response,
        Err(error) => return failed(error_code_mapping::fetch_error_code(&error)),
    };
    // An older epoch is accepted, because a quorum has confirmed that the result is current.
    if known_epoch.is_some_and(|known| known > found.leader_epoch) {
        return failed(UNKNOWN_LEADER_EPOCH);
    }
    let leader_epoch =
        leader_epoch_mapping::to_record_epoch(&call.api, &topic_partition.topic, found.leader_epoch);
    let record = match timestamp {
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            let spec = match timestamp {
                LATEST_TIERED => RemoteOffsetSpec::LastUploaded,
                _ => RemoteOffsetSpec::FirstPendingUpload,
            };
            match call
                .api
                .records
                .resolve_remote_offset(&call.context, topic_partition, spec, found.offset)
                .await
            {
                Ok(offset) => offset.map(|offset| (offset, -1, leader_epoch)),
                Err(error) => return failed(error_code_mapping::fetch_error_code(&error)),
            }
        }
        MAX_TIMESTAMP => {
            match call.api.records.newest_record(&call.context, topic_partition, isolation).await {
                Ok(newest) => newest.map(|(offset, timestamp_ms)| (offset, timestamp_ms, -1)),
                Err(error) => return failed(error_code_mapping::fetch_error_code(&error)),
            }
        }
        // If no record is at or after the timestamp, the result has an offset but no timestamp. Kafka reports
        // that as not found.
        0.. => found.timestamp_ms.map(|timestamp_ms| (found.offset, timestamp_ms, leader_epoch)),
        _ => Some((found.offset, -1, leader_epoch)),
    };
    let Some((offset, timestamp, leader_epoch)) = record else { return response };
    PartitionResponse {
        offset: i64::try_from(offset.0).unwrap_or(i64::MAX),
        timestamp,
        leader_epoch,
        ..response
    }
}

async fn find_offset(
    call: &KafkaRequestContext,
    topic_partition: TopicPartition,
    spec: OffsetSpec,
) -> Result<Option<FoundOffset>, ApiError> {
    let query = OffsetQuery { topic: topic_partition.topic, partition: topic_partition.partition, spec };
    let request = ListOffsetsRequest { queries: vec![query], linearizable: true };
    call.api.records.list_offsets(&call.context, request).await?.pop().map(|item| item.result).transpose()
}
