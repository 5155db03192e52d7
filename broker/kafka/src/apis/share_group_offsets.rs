//! `DescribeShareGroupOffsets`, `AlterShareGroupOffsets` and `DeleteShareGroupOffsets`. The start offset of a
//! share group is its queue's ack floor, and the lag is the queue's backlog.

use std::collections::{BTreeMap, BTreeSet};

use api::QueuePartitionStatus;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::Offset;

use crate::error_code_mapping::{code_and_message, share_group_error};
use crate::offset_topics::topic_id;
use crate::request_context::{
    KafkaRequestContext, deduplicate, run_concurrently, to_topic_partition, unique_partitions,
};
use crate::shared_structs::{PartitionResult, TopicWithPartitions};

messages! {
    struct DescribeShareOffsetsRequest {
        groups: Vec<RequestedGroup> = ..;
    }

    struct RequestedGroup {
        group_id: String = ..;
        topics: Option<Vec<TopicWithPartitions<i32>>> = ..;
    }

    struct DescribeShareOffsetsResponse {
        throttle_time_ms: i32 = ..;
        groups: Vec<DescribedGroup> = ..;
    }

    struct DescribedGroup {
        group_id: String = ..;
        topics: Vec<TopicResults<DescribedPartition>> = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }

    struct TopicResults<P> {
        topic_name: String = ..;
        topic_id: Uuid = ..;
        partitions: Vec<P> = ..;
    }

    struct DescribedPartition {
        partition_index: i32 = ..;
        start_offset: i64 = .. => -1;
        leader_epoch: i32 = .. => -1;
        lag: i64 = 1.. => -1;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }

    struct AlterShareOffsetsRequest {
        group_id: String = ..;
        topics: Vec<TopicWithPartitions<PartitionOffset>> = ..;
    }

    struct PartitionOffset {
        partition_index: i32 = ..;
        start_offset: i64 = ..;
    }

    struct DeleteShareOffsetsRequest {
        group_id: String = ..;
        topics: Vec<DeleteShareOffsetsTopic> = ..;
    }

    struct DeleteShareOffsetsTopic {
        topic_name: String = ..;
    }

    struct DeleteShareOffsetsResult {
        topic_name: String = ..;
        topic_id: Uuid = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }

    struct ChangeShareOffsetsResponse<T> {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        responses: Vec<T> = ..;
    }
}

pub(super) async fn handle_describe(
    call: KafkaRequestContext,
    mut request: DescribeShareOffsetsRequest,
) -> DescribeShareOffsetsResponse {
    let mut seen = BTreeSet::new();
    request.groups.retain(|group| seen.insert(group.group_id.clone()));
    let groups =
        request.groups.into_iter().map(async |RequestedGroup { group_id, topics }| {
            match describe(&call, &group_id, topics).await {
                Ok(topics) => DescribedGroup { group_id, topics, ..Default::default() },
                Err(error) => {
                    let (error_code, error_message) = share_group_error(&error);
                    DescribedGroup { group_id, topics: Vec::new(), error_code, error_message }
                }
            }
        });
    DescribeShareOffsetsResponse { groups: run_concurrently(groups).await, ..Default::default() }
}

/// Describes the requested partitions, or all that the group reads and the caller may describe.
async fn describe(
    call: &KafkaRequestContext,
    group: &str,
    requested: Option<Vec<TopicWithPartitions<i32>>>,
) -> Result<Vec<TopicResults<DescribedPartition>>, ApiError> {
    let partitions = match call.api.queues.describe_queue(&call.context, group.to_owned()).await {
        // As in Kafka, a group that does not exist or has another type has no offsets.
        Err(error) if matches!(error.code, ErrorCode::UnknownGroup | ErrorCode::GroupModeDiffers) => {
            Vec::new()
        }
        described => described?.partitions,
    };
    let mut statuses: BTreeMap<String, BTreeMap<i32, Result<QueuePartitionStatus, ApiError>>> =
        BTreeMap::new();
    for entry in partitions {
        statuses.entry(entry.topic).or_default().insert(entry.partition.0.cast_signed(), entry.result);
    }
    let lists_all = requested.is_none();
    let all = || {
        statuses.iter().map(|(topic, known)| (topic.clone(), known.keys().copied().collect())).collect_map()
    };
    let mut topics = Vec::new();
    for (topic_name, indexes) in requested.map_or_else(all, unique_partitions) {
        let id = topic_id(call, &topic_name);
        let denial = id.as_ref().err().filter(|error| error.code != ErrorCode::UnknownTopic);
        if lists_all && denial.is_some() {
            continue;
        }
        let describe_partition = |partition_index: i32| {
            let known = statuses.get(&topic_name).and_then(|known| known.get(&partition_index));
            let result = denial.cloned().map_or_else(|| known.cloned().transpose(), Err);
            let (error_code, error_message) = code_and_message(&result);
            let status = result.ok().flatten().filter(|status| status.is_initialized);
            let (start_offset, lag) =
                status.map_or((-1, -1), |status| (status.floor.cast_signed(), status.backlog.cast_signed()));
            DescribedPartition {
                partition_index,
                start_offset,
                lag,
                error_code,
                error_message,
                ..Default::default()
            }
        };
        let partitions = indexes.into_iter().map(describe_partition).collect();
        topics.push(TopicResults { topic_id: id.unwrap_or_default(), topic_name, partitions });
    }
    Ok(topics)
}

pub(super) async fn handle_alter(
    call: KafkaRequestContext,
    request: AlterShareOffsetsRequest,
) -> ChangeShareOffsetsResponse<TopicResults<PartitionResult>> {
    let mut offsets = BTreeMap::new();
    for topic in request.topics {
        for PartitionOffset { partition_index, start_offset } in topic.partitions {
            let Ok(offset) = u64::try_from(start_offset) else {
                return failed(&ApiError::new(
                    ErrorCode::InvalidRequest,
                    "a start offset must not be negative",
                ));
            };
            offsets.insert((topic.name.clone(), partition_index), Offset(offset));
        }
    }
    let targets =
        offsets.iter().map(|((topic, index), offset)| (to_topic_partition(topic, *index), *offset)).collect();
    let results =
        match call.api.queues.alter_share_group_offsets(&call.context, request.group_id, targets).await {
            Ok(results) => results,
            Err(error) => return failed(&error),
        };
    let mut topics: BTreeMap<String, Vec<PartitionResult>> = BTreeMap::new();
    for ((topic, partition_index), result) in offsets.into_keys().zip(results) {
        let (error_code, error_message) = code_and_message(&result);
        topics.entry(topic).or_default().push(PartitionResult { partition_index, error_code, error_message });
    }
    let responses = topics.into_iter().map(|(topic_name, partitions)| TopicResults {
        topic_id: topic_id(&call, &topic_name).unwrap_or_default(),
        topic_name,
        partitions,
    });
    ChangeShareOffsetsResponse { responses: responses.collect(), ..Default::default() }
}

pub(super) async fn handle_delete(
    call: KafkaRequestContext,
    request: DeleteShareOffsetsRequest,
) -> ChangeShareOffsetsResponse<DeleteShareOffsetsResult> {
    let topics: Vec<String> = deduplicate(request.topics.into_iter().map(|topic| topic.topic_name).collect());
    let results = match call
        .api
        .queues
        .delete_share_group_offsets(&call.context, request.group_id, topics.clone())
        .await
    {
        Ok(results) => results,
        Err(error) => return failed(&error),
    };
    let responses = topics.into_iter().zip(results).map(|(topic_name, result)| {
        let (error_code, error_message) = code_and_message(&result);
        DeleteShareOffsetsResult {
            topic_id: result.and_then(|()| topic_id(&call, &topic_name)).unwrap_or_default(),
            topic_name,
            error_code,
            error_message,
        }
    });
    ChangeShareOffsetsResponse { responses: responses.collect(), ..Default::default() }
}

fn failed<T>(error: &ApiError) -> ChangeShareOffsetsResponse<T> {
    let (error_code, error_message) = share_group_error(error);
    ChangeShareOffsetsResponse { error_code, error_message, ..Default::default() }
}
