//! `TxnOffsetCommit`: commits a group's offsets as part of a producer's transaction.

use std::collections::BTreeMap;

use api::{ClassicMemberIdentity, KafkaCommitRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::offset_commit::{OffsetCommitRequestPartition, to_partition_commit};
use crate::error_code_mapping::NONE;
use crate::request_context::{KafkaRequestContext, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;
use crate::transaction_conversions::{producer_identity, txn_commit_error_code};

messages! {
    struct Request {
        transactional_id: String = ..;
        group_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        generation_id: i32 = 3.. => -1;
        member_id: String = 3..;
        group_instance_id: Option<String> = 3..;
        topics: Vec<TopicWithPartitions<PartitionOffset>> = ..;
    }

    struct PartitionOffset {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 2.. => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<TopicWithPartitions<PartitionErrorCode>> = ..;
    }

    struct PartitionErrorCode {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
/// First version in which this request can start a transaction implicitly (KIP-890).
const IMPLICIT_TXN_MIN_VERSION: i16 = 5;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let offset = |offset: &PartitionOffset| OffsetCommitRequestPartition {
        partition_index: offset.partition_index,
        committed_offset: offset.committed_offset,
        committed_leader_epoch: offset.committed_leader_epoch,
        committed_metadata: offset.committed_metadata.clone(),
    };
    let offsets = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().filter_map(|entry| to_partition_commit(&topic.name, &offset(entry)))
    });
    let (generation, id) = (request.generation_id, request.member_id);
    // Older versions do not identify the member, so the owner of the transactional id is trusted.
    let is_member = generation >= 0 || !id.is_empty() || request.group_instance_id.is_some();
    let member = ClassicMemberIdentity { id, instance: request.group_instance_id, generation };
    let commit = KafkaCommitRequest {
        group: request.group_id,
        identity: is_member.then_some(member),
        offsets: offsets.collect(),
    };
    let producer = (request.transactional_id, producer_identity(request.producer_id, request.producer_epoch));
    let committed = async {
        // Checked first, so that a later denial of the whole request concerns the group.
        call.api.records.authorize_transactional_id(&call.context, Some(&producer.0))?;
        if call.version >= IMPLICIT_TXN_MIN_VERSION {
            call.api
                .transactions
                .add_partitions_to_transaction(&call.context, producer.clone(), Vec::new())
                .await?;
        }
        call.api.transactions.commit_in_transaction(&call.context, producer, commit).await
    };
    let (default_code, rejected) = match committed.await {
        Ok(rejected) => (NONE, rejected),
        Err(error) => (txn_commit_error_code(&error), Vec::new()),
    };
    let partition_error = |error: &ApiError| match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired => TOPIC_AUTHORIZATION_FAILED,
        _ => txn_commit_error_code(error),
    };
    let rejected: BTreeMap<_, _> =
        rejected.into_iter().map(|entry| (entry.topic_partition, partition_error(&entry.error))).collect();
    let topics = request.topics.into_iter().map(|TopicWithPartitions { name, partitions }| {
        let partition_result = |PartitionOffset { partition_index, .. }| {
            let rejected = rejected.get(&to_topic_partition(name.clone(), partition_index)).copied();
            PartitionErrorCode { partition_index, error_code: rejected.unwrap_or(default_code) }
        };
        TopicWithPartitions { partitions: partitions.into_iter().map(partition_result).collect(), name }
    });
    Response { topics: topics.collect(), ..Default::default() }
}
