//! `AlterPartitionReassignments`: starts or cancels partition reassignments.

use std::collections::{BTreeMap, BTreeSet};

use api::{JobAction, JobDescription, JobState, StartJobRequest};
use futures::FutureExt as _;
use tokio::sync::Semaphore;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};

use crate::admin_batch::{describe_topic, run_partition_changes};
use crate::advertised_brokers::node_id;
use crate::error_code_mapping;
use crate::replica_assignment::INVALID_REPLICA_ASSIGNMENT;
use crate::request_context::{KafkaRequestContext, duration_from_ms, run_concurrently, to_topic_partition};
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

const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
/// Starting a job simulates it on a disk thread, so a request must not occupy many of them.
const MAX_CONCURRENT_JOB_STARTS: usize = 4;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Response {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let (call, allows_resize) = (&call, request.allow_replication_factor_change);
    let permits = &Semaphore::new(MAX_CONCURRENT_JOB_STARTS);
    let resizes = request.topics.into_iter().map(|topic| async move {
        let _permit = permits.acquire().await;
        let resized = match new_replication_factor(call, &topic).filter(|_| allows_resize) {
            Some(factor) => start_job(call, JobAction::Replicas { topic: topic.name.clone(), factor }).await,
            None => Ok(()),
        };
        (topic, resized)
    });
    let mut moves = Vec::new();
    for (topic, resized) in run_concurrently(resizes).await {
        let name = topic.name.clone();
        let count = match describe_topic(call, &name) {
            Ok(described) => described.partitions.len(),
            Err(error) if error.code == ErrorCode::UnknownTopic => 0,
            // A reassignment needs no permission on the topic.
            Err(_) => usize::MAX,
        };
        moves.push(topic.map(|ReassignablePartition { partition_index, replicas }| {
            let partition = if usize::try_from(partition_index).is_ok_and(|index| index < count) {
                resized.clone().map(|()| to_topic_partition(&name, partition_index))
            } else {
                Err(ApiError::new(
                    ErrorCode::UnknownPartition,
                    format!("partition {name}/{partition_index} does not exist"),
                ))
            };
            async move {
                let _permit = permits.acquire().await;
                let result = match partition {
                    Ok(partition) => reassign_or_cancel(call, partition, replicas).await,
                    Err(error) => Err(error),
                };
                to_partition_result(partition_index, &result)
            }
            .boxed()
        }));
    }
    let responses = run_partition_changes(moves).await;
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
        .collect_map();
    let factor = targets.values().next()?.len();
    let are_distinct = |brokers: &Vec<i32>| brokers.iter().collect::<BTreeSet<_>>().len() == factor;
    let covers_topic = factor > 0
        && targets.keys().copied().eq((0..).take(current.partitions.len()))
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
        Err(error) if matches!(error.code, ErrorCode::InvalidRequest | ErrorCode::UnknownBroker) => {
            INVALID_REPLICA_ASSIGNMENT
        }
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
