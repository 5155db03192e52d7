//! `OffsetCommit`: commits the offsets of a consumer group.

use std::collections::BTreeMap;

use api::{ClassicMemberIdentity, KafkaCommitRequest, PartitionCommit, RejectedCommit};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset};

use crate::admin_batch::describe_topic;
use crate::error_code_mapping::{
    self, GROUP_ID_NOT_FOUND, NONE, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::offset_topics::{OffsetTopic, TOPIC_ID_MIN_VERSION, resolve_names};
use crate::request_context::{KafkaRequestContext, to_topic_partition};
use crate::topic_id_mapping;

messages! {
    struct Request {
        group_id: String = ..;
        generation_id_or_member_epoch: i32 = 1.. => -1;
        member_id: String = 1..;
        group_instance_id: Option<String> = 7..;
        retention_time_ms: i64 = 2..=4 => -1;
        topics: Vec<OffsetTopic<OffsetCommitRequestPartition>> = ..;
    }

    struct OffsetCommitRequestPartition {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 6.. => -1;
        commit_timestamp: i64 = 1..=1 => -1;
        committed_metadata: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        topics: Vec<OffsetTopic<PartitionErrorCode>> = ..;
    }

    struct PartitionErrorCode {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

/// First version whose clients expect `GROUP_ID_NOT_FOUND` for a group that does not exist.
const GROUP_NOT_FOUND_MIN_VERSION: i16 = 9;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let has_topic_ids = call.version >= TOPIC_ID_MIN_VERSION;
    let mut commit = RequestedCommit { request, has_topic_ids };
    let committed = call.api.groups.commit_kafka_offsets(&call.context, commit.resolve(&call)).await;
    let error_code = |error: &ApiError| match error.code {
        ErrorCode::UnknownGroup if call.version < GROUP_NOT_FOUND_MIN_VERSION => {
            ErrorCode::IllegalGeneration.kafka_number()
        }
        _ => error_code_mapping::commit_error_code(error),
    };
    Response { topics: commit.results(&call, committed, error_code), ..Default::default() }
}

/// The part that `OffsetCommit` and `TxnOffsetCommit` have in common.
pub(super) struct RequestedCommit {
    pub(super) request: Request,
    pub(super) has_topic_ids: bool,
}

impl RequestedCommit {
    /// Resolves the topic IDs and converts the request.
    pub(super) fn resolve(&mut self, call: &KafkaRequestContext) -> KafkaCommitRequest {
        let request = &mut self.request;
        let mut commit = KafkaCommitRequest { group: request.group_id.clone(), ..Default::default() };
        if self.has_topic_ids {
            resolve_names(call, &mut request.topics);
            commit.topic_ids.extend(
                request.topics.iter().map(|topic| {
                    (topic.name.clone(), topic_id_mapping::from_client(&call.api, topic.topic_id))
                }),
            );
        }
        for topic in request.topics.iter_mut().filter(|topic| !(self.has_topic_ids && topic.name.is_empty()))
        {
            commit.offsets.extend(topic.partitions.iter_mut().map(|partition| PartitionCommit {
                topic_partition: to_topic_partition(&topic.name, partition.partition_index),
                offset: Offset(partition.committed_offset.cast_unsigned()),
                leader_epoch: u32::try_from(partition.committed_leader_epoch).ok().map(LeaderEpoch),
                metadata: partition.committed_metadata.take().unwrap_or_default(),
            }));
        }
        let (id, instance) = (request.member_id.clone(), request.group_instance_id.clone());
        let generation = request.generation_id_or_member_epoch;
        if generation >= 0 || !id.is_empty() || instance.is_some() {
            commit.identity = Some(ClassicMemberIdentity { id, instance, generation });
        }
        commit
    }

    /// Returns the error code of every requested partition.
    pub(super) fn results(
        &self,
        call: &KafkaRequestContext,
        committed: Result<Vec<RejectedCommit>, ApiError>,
        error_code: impl Fn(&ApiError) -> i16,
    ) -> Vec<OffsetTopic<PartitionErrorCode>> {
        let unknown_topic = if self.has_topic_ids { UNKNOWN_TOPIC_ID } else { UNKNOWN_TOPIC_OR_PARTITION };
        let group_code = committed.as_ref().err().map_or(NONE, |error| match error.code {
            ErrorCode::GroupModeDiffers => GROUP_ID_NOT_FOUND,
            ErrorCode::UnknownGroup if call.api.queues.is_share_group(&self.request.group_id) => {
                GROUP_ID_NOT_FOUND
            }
            _ => error_code(error),
        });
        let checks_partitions = committed.as_ref().is_err_and(is_coordinator_rejection);
        let partition_code = |error: &ApiError| match error.code {
            // A partition-level denial concerns the topic, not the group.
            ErrorCode::Denied | ErrorCode::LoginRequired => ErrorCode::Denied.kafka_number(),
            ErrorCode::UnknownTopic => unknown_topic,
            _ => error_code(error),
        };
        let rejected = committed.unwrap_or_default().into_iter();
        let rejected =
            rejected.map(|entry| (entry.topic_partition, partition_code(&entry.error))).collect_map();
        let mut partition_counts = BTreeMap::new();
        for topic in self.request.topics.iter().filter(|_| checks_partitions) {
            partition_counts
                .entry(&topic.name)
                .or_insert_with(|| describe_topic(call, &topic.name).map(|found| found.partitions.len()));
        }
        let topics = self.request.topics.iter().map(|topic| {
            topic.map(|partition| {
                let tp = to_topic_partition(&topic.name, partition.partition_index);
                let error_code = match partition_counts.get(&topic.name) {
                    _ if topic.name.is_empty() && (group_code == NONE || checks_partitions) => unknown_topic,
                    Some(Err(error)) => partition_code(error),
                    Some(Ok(count)) if tp.partition.0 as usize >= *count => UNKNOWN_TOPIC_OR_PARTITION,
                    _ => rejected.get(&tp).copied().unwrap_or(group_code),
                };
                PartitionErrorCode { partition_index: partition.partition_index, error_code }
            })
        });
        topics.collect()
    }
}

/// True if the coordinator rejected the committer. Kafka reports that only for the partitions that exist.
fn is_coordinator_rejection(error: &ApiError) -> bool {
    match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired => false,
        code => !code.retriable() || code == ErrorCode::RebalanceInProgress,
    }
}
