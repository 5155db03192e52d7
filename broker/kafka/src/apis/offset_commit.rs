//! `OffsetCommit`: commits the offsets of a consumer group.

use std::collections::BTreeMap;

use api::{ClassicMemberIdentity, KafkaCommitRequest, PartitionCommit};
use engine::group::NO_OFFSET;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use crate::error_code_mapping::{self, UNKNOWN_TOPIC_OR_PARTITION};
use crate::request_context::KafkaRequestContext;
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        group_id: String = ..;
        generation_id_or_member_epoch: i32 = .. => -1;
        member_id: String = ..;
        group_instance_id: Option<String> = 7..;
        retention_time_ms: i64 = ..=4 => -1;
        topics: Vec<TopicWithPartitions<OffsetCommitRequestPartition>> = ..;
    }

    struct OffsetCommitRequestPartition {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 6.. => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        topics: Vec<TopicWithPartitions<PartitionErrorCode>> = ..;
    }

    struct PartitionErrorCode {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let offsets = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().filter_map(|partition| to_partition_commit(&topic.name, partition))
    });
    let (generation, id) = (request.generation_id_or_member_epoch, request.member_id);
    let is_member = generation >= 0 || !id.is_empty() || request.group_instance_id.is_some();
    let member = ClassicMemberIdentity { id, instance: request.group_instance_id, generation };
    let commit = KafkaCommitRequest {
        group: request.group_id,
        identity: is_member.then_some(member),
        offsets: offsets.collect(),
    };
    let committed = call.api.groups.commit_kafka_offsets(&call.context, commit).await;
    let mut rejected = BTreeMap::new();
    let group_error = committed.as_ref().err().map(error_code_mapping::commit_error_code);
    for failure in committed.unwrap_or_default() {
        // A partition-level denial concerns the topic, not the group.
        let is_denied = failure.error.code == ErrorCode::Denied;
        let code = if is_denied {
            error_code_mapping::kafka_code(&failure.error)
        } else {
            error_code_mapping::commit_error_code(&failure.error)
        };
        rejected.insert((failure.topic_partition.topic, failure.topic_partition.partition.0), code);
    }
    let partition_result = |topic: &str, partition_index: i32| {
        let error_code = match (group_error, u32::try_from(partition_index)) {
            (Some(error), _) => error,
            (None, Ok(index)) => rejected.get(&(topic.to_owned(), index)).copied().unwrap_or(0),
            (None, Err(_)) => UNKNOWN_TOPIC_OR_PARTITION,
        };
        PartitionErrorCode { partition_index, error_code }
    };
    let topics = request.topics.into_iter().map(|TopicWithPartitions { name, partitions }| {
        let partitions =
            partitions.iter().map(|partition| partition_result(&name, partition.partition_index));
        TopicWithPartitions { partitions: partitions.collect(), name }
    });
    Response { topics: topics.collect(), ..Default::default() }
}

/// Converts one partition's commit. Returns `None` if the partition index is negative.
pub(super) fn to_partition_commit(
    topic: &str,
    partition: &OffsetCommitRequestPartition,
) -> Option<PartitionCommit> {
    let index = PartitionIndex(u32::try_from(partition.partition_index).ok()?);
    Some(PartitionCommit {
        topic_partition: TopicPartition { topic: topic.to_owned(), partition: index },
        offset: u64::try_from(partition.committed_offset).map_or(NO_OFFSET, Offset),
        leader_epoch: u32::try_from(partition.committed_leader_epoch).ok().map(LeaderEpoch),
        metadata: partition.committed_metadata.clone().unwrap_or_default(),
    })
}
