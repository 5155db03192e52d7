//! `AlterPartitionReassignments`: starts or cancels partition reassignments.

use std::collections::{BTreeMap, BTreeSet};

use api::{JobAction, JobDescription, JobState, StartJobRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};

use crate::advertised_brokers::node_id;
use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, duration_from_ms, to_topic_partition};
use crate::shared_structs::{PartitionResult, TopicWithPartitions};

messages! {
    struct Request {
        timeout_ms: i32 = .. => 60_000;
        allow_replication_factor_change: bool = 1.. => true;
        topics: Vec<TopicWithPartitions<ReassignablePartition>> = ..;
    }

    struct ReassignablePartition {
        partition_index: i32 = ..;
        replicas: Option<Vec<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        allow_replication_factor_change: bool = 1.. => true;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        responses: Vec<TopicWithPartitions<PartitionResult>> = ..;
    }
}

const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let mut responses = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let factor =
            new_replication_factor(&call, &topic).filter(|_| request.allow_replication_factor_change);
        let resized = match factor {
            Some(factor) => {
                let spec = JobAction::Replicas { topic: topic.name.clone(), factor };
                start_job(&call, spec).await
            }
            None => Ok(()),
        };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for ReassignablePartition { partition_index, replicas } in topic.partitions {
            let result = match &resized {
                Ok(()) => {
                    reassign_or_cancel(&call, to_topic_partition(&topic.name, partition_index), replicas)
                        .await
                }
                Err(error) => Err(error.clone()),
            };
            partitions.push(to_partition_result(partition_index, &result));
        }
        responses.push(TopicWithPartitions { name: topic.name, partitions });
    }
    Response {
        allow_replication_factor_change: request.allow_replication_factor_change,
        responses,
        ..Default::default()
    }
}

/// Returns the new replication factor if the request assigns all partitions of the topic the same, different
/// number of valid replicas. The replication factor can only change for a whole topic.
fn new_replication_factor(
    call: &KafkaRequestContext,
    topic: &TopicWithPartitions<ReassignablePartition>,
) -> Option<u32> {
    let map = call.api.records.metadata(&call.context, std::slice::from_ref(&topic.name)).ok()?;
    let current = map.topics.iter().find_map(|described| described.result.as_ref().ok())?;
    let broker_exists = |id: &i32| map.brokers.iter().any(|broker| node_id(broker.id) == *id);
    let targets: BTreeMap<i32, &Vec<i32>> = topic
        .partitions
        .iter()
        .filter_map(|partition| Some((partition.partition_index, partition.replicas.as_ref()?)))
        .collect();
    let factor = targets.values().next()?.len();
    let are_distinct = |brokers: &Vec<i32>| brokers.iter().collect::<BTreeSet<_>>().len() == factor;
    let covers_topic = targets.len() == current.partitions.len()
        && targets.values().all(|replicas| {
            replicas.len() == factor && are_distinct(replicas) && replicas.iter().all(broker_exists)
        });
    u32::try_from(factor).ok().filter(|factor| covers_topic && *factor != current.replication_factor)
}

async fn start_job(call: &KafkaRequestContext, spec: JobAction) -> Result<(), ApiError> {
    call.api.start_job(&call.context, StartJobRequest { action: spec, dry_run: false }).await.map(drop)
}

async fn reassign_or_cancel(
    call: &KafkaRequestContext,
    partition: TopicPartition,
    replicas: Option<Vec<i32>>,
) -> Result<(), ApiError> {
    let Some(brokers) = replicas else { return cancel_reassignment(call, &partition).await };
    let target_replicas: Vec<BrokerId> =
        brokers.iter().map(|id| BrokerId(u32::try_from(*id).unwrap_or(u32::MAX))).collect();
    start_job(call, JobAction::Move { topic_partition: partition, to: target_replicas }).await
}

fn to_partition_result(partition_index: i32, result: &Result<(), ApiError>) -> PartitionResult {
    let error_code = match result {
        Ok(()) => error_code_mapping::NONE,
        Err(error) if error.code == ErrorCode::InvalidRequest => INVALID_REPLICA_ASSIGNMENT,
        Err(error) if error.code == ErrorCode::UnknownJob => NO_REASSIGNMENT_IN_PROGRESS,
        Err(error) => error_code_mapping::cluster_error_code(error),
    };
    let error_message = result.as_ref().err().and_then(error_code_mapping::client_message);
    PartitionResult { partition_index, error_code, error_message }
}

/// Cancels the running reassignment of a partition.
async fn cancel_reassignment(call: &KafkaRequestContext, partition: &TopicPartition) -> Result<(), ApiError> {
    let jobs = call.api.list_jobs(&call.context).await?;
    let is_reassigning = |job: &&JobDescription| {
        job.state == JobState::Running
            && job.partition_move.as_ref().is_some_and(|(moved, _)| moved == partition)
    };
    let Some(job) = jobs.iter().find(is_reassigning) else {
        let message =
            format!("no reassignment is in progress for {}/{}", partition.topic, partition.partition);
        return Err(ApiError::new(ErrorCode::UnknownJob, message));
    };
    call.api.cancel_job(&call.context, job.number, false).await.map(drop)
}
