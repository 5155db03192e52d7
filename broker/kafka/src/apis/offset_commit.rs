//! `OffsetCommit`: commits the offsets of a consumer group.

use std::collections::BTreeMap;

use api::{ClassicMemberIdentity, KafkaCommitRequest, PartitionCommit};
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use crate::call::Call;
use crate::error::{self, UNKNOWN_TOPIC_OR_PARTITION};
use crate::messages::Topic;

messages! {
    struct Request {
        group_id: String = ..;
        generation_id_or_member_epoch: i32 = .. => -1;
        member_id: String = ..;
        group_instance_id: Option<String> = 7..;
        retention_time_ms: i64 = ..=4 => -1;
        topics: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 6.. => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        topics: Vec<Topic<PartitionCode>> = ..;
    }

    struct PartitionCode {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let offsets = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().filter_map(|partition| commit(&topic.name, partition)));
    let (generation, id) = (request.generation_id_or_member_epoch, request.member_id);
    let is_member = generation >= 0 || !id.is_empty() || request.group_instance_id.is_some();
    let by = ClassicMemberIdentity { id, instance: request.group_instance_id, generation };
    let commit = KafkaCommitRequest {
        group: request.group_id,
        by: is_member.then_some(by),
        offsets: offsets.collect(),
    };
    let committed = call.api.commit_as_kafka(&call.context, commit).await;
    let mut refused = BTreeMap::new();
    let all = committed.as_ref().err().map(error::of_commits);
    for one in committed.unwrap_or_default() {
        // A partition-level denial concerns the topic, not the group.
        let is_denied = one.error.code == ErrorCode::Denied;
        let number = if is_denied { error::number(&one.error) } else { error::of_commits(&one.error) };
        refused.insert((one.of.topic, one.of.partition.0), number);
    }
    let answer = |topic: &str, partition_index: i32| {
        let error_code = match (all, u32::try_from(partition_index)) {
            (Some(error), _) => error,
            (None, Ok(index)) => refused.get(&(topic.to_owned(), index)).copied().unwrap_or(0),
            (None, Err(_)) => UNKNOWN_TOPIC_OR_PARTITION,
        };
        PartitionCode { partition_index, error_code }
    };
    let topics = request.topics.into_iter().map(|Topic { name, partitions }| {
        let partitions = partitions.iter().map(|partition| answer(&name, partition.partition_index));
        Topic { partitions: partitions.collect(), name }
    });
    Response { topics: topics.collect(), ..Default::default() }
}

/// Converts one partition's commit. Returns `None` if the partition index is negative.
pub(super) fn commit(topic: &str, partition: &Partition) -> Option<PartitionCommit> {
    let index = PartitionIndex(u32::try_from(partition.partition_index).ok()?);
    Some(PartitionCommit {
        of: TopicPartition { topic: topic.to_owned(), partition: index },
        // Clamp a negative offset to 0.
        offset: Offset(u64::try_from(partition.committed_offset).unwrap_or(0)),
        leader_epoch: u32::try_from(partition.committed_leader_epoch).ok().map(LeaderEpoch),
        metadata: partition.committed_metadata.clone().unwrap_or_default(),
    })
}
