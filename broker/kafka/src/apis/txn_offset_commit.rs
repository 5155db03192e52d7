//! `TxnOffsetCommit`: commits a group's offsets as part of a producer's transaction.

use std::collections::BTreeMap;

use api::{ClassicMemberIdentity, KafkaCommitRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::offset_commit::{Partition, commit};
use crate::call::{Call, partition_of};
use crate::error::NONE;
use crate::messages::Topic;
use crate::transactional::{identity, number_of_offsets};

messages! {
    struct Request {
        transactional_id: String = ..;
        group_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        generation_id: i32 = 3.. => -1;
        member_id: String = 3..;
        group_instance_id: Option<String> = 3..;
        topics: Vec<Topic<Offset>> = ..;
    }

    struct Offset {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 2.. => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<Topic<PartitionCode>> = ..;
    }

    struct PartitionCode {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
/// First version in which this request can start a transaction implicitly (KIP-890).
const BEGINS: i16 = 5;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let offset = |offset: &Offset| Partition {
        partition_index: offset.partition_index,
        committed_offset: offset.committed_offset,
        committed_leader_epoch: offset.committed_leader_epoch,
        committed_metadata: offset.committed_metadata.clone(),
    };
    let offsets = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().filter_map(|one| commit(&topic.name, &offset(one))));
    let (generation, id) = (request.generation_id, request.member_id);
    // Older versions do not identify the member, so the owner of the transactional id is trusted.
    let is_member = generation >= 0 || !id.is_empty() || request.group_instance_id.is_some();
    let by = ClassicMemberIdentity { id, instance: request.group_instance_id, generation };
    let commit = KafkaCommitRequest {
        group: request.group_id,
        by: is_member.then_some(by),
        offsets: offsets.collect(),
    };
    let by = (request.transactional_id, identity(request.producer_id, request.producer_epoch));
    let committed = async {
        // Checked first, so that a later denial of the whole request concerns the group.
        call.api.authorize_transactional_id(&call.context, Some(&by.0))?;
        if call.version >= BEGINS {
            call.api.join_transaction(&call.context, by.clone(), Vec::new()).await?;
        }
        call.api.commit_in_transaction(&call.context, by, commit).await
    };
    let (all, refused) = match committed.await {
        Ok(refused) => (NONE, refused),
        Err(error) => (number_of_offsets(&error), Vec::new()),
    };
    let partition_error = |error: &ApiError| match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired => TOPIC_AUTHORIZATION_FAILED,
        _ => number_of_offsets(error),
    };
    let refused: BTreeMap<_, _> =
        refused.into_iter().map(|one| (one.of, partition_error(&one.error))).collect();
    let topics = request.topics.into_iter().map(|Topic { name, partitions }| {
        let answer = |Offset { partition_index, .. }| {
            let refused = refused.get(&partition_of(name.clone(), partition_index)).copied();
            PartitionCode { partition_index, error_code: refused.unwrap_or(all) }
        };
        Topic { partitions: partitions.into_iter().map(answer).collect(), name }
    });
    Response { topics: topics.collect(), ..Default::default() }
}
