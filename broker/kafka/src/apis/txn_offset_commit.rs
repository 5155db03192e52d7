//! `TxnOffsetCommit`: commits a group's offsets as part of a producer's transaction.

use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::offset_commit::{self, OffsetCommitRequestPartition, PartitionErrorCode, RequestedCommit};
use crate::error_code_mapping::commit_error_code;
use crate::offset_topics::OffsetTopic;
use crate::request_context::KafkaRequestContext;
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
        topics: Vec<TxnOffsetTopic<PartitionOffset>> = ..;
    }

    struct PartitionOffset {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 2.. => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<TxnOffsetTopic<PartitionErrorCode>> = ..;
    }

    struct TxnOffsetTopic<P> {
        name: String = ..TOPIC_ID_MIN_VERSION;
        topic_id: Uuid = TOPIC_ID_MIN_VERSION..;
        partitions: Vec<P> = ..;
    }
}

/// First version with topic IDs and with the member errors of `OffsetCommit` (KIP-1319).
const TOPIC_ID_MIN_VERSION: i16 = 6;
/// First version in which this request can start a transaction implicitly (KIP-890).
const IMPLICIT_TXN_MIN_VERSION: i16 = 5;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let offset = |offset: PartitionOffset| OffsetCommitRequestPartition {
        partition_index: offset.partition_index,
        committed_offset: offset.committed_offset,
        committed_leader_epoch: offset.committed_leader_epoch,
        committed_metadata: offset.committed_metadata,
        ..Default::default()
    };
    let topics = request.topics.into_iter().map(|TxnOffsetTopic { name, topic_id, partitions }| {
        OffsetTopic { name, topic_id, partitions: partitions.into_iter().map(offset).collect() }
    });
    let has_topic_ids = call.version >= TOPIC_ID_MIN_VERSION;
    // Older versions do not identify the member, so the owner of the transactional id is trusted.
    let mut requested = RequestedCommit {
        request: offset_commit::Request {
            group_id: request.group_id,
            generation_id_or_member_epoch: request.generation_id,
            member_id: request.member_id,
            group_instance_id: request.group_instance_id,
            topics: topics.collect(),
            ..Default::default()
        },
        has_topic_ids,
    };
    let commit = requested.resolve(&call);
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
    let committed = committed.await;
    let topics = requested.results(&call, committed, |error: &ApiError| match error.code {
        ErrorCode::FencedMemberEpoch
        | ErrorCode::StaleGeneration
        | ErrorCode::NotOwner
        | ErrorCode::UnknownGroup
            if has_topic_ids =>
        {
            commit_error_code(error)
        }
        _ => txn_commit_error_code(error),
    });
    let topics = topics.into_iter().map(|OffsetTopic { name, topic_id, partitions }| TxnOffsetTopic {
        name,
        topic_id,
        partitions,
    });
    Response { topics: topics.collect(), ..Default::default() }
}
