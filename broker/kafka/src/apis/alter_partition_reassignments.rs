//! `AlterPartitionReassignments`: starts or cancels partition reassignments.

use std::collections::{BTreeMap, BTreeSet};

use api::{JobDescription, JobOrder, JobState, StartJobRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};

use crate::brokers::node_id;
use crate::call::{Call, millis, partition_of};
use crate::error;
use crate::messages::{PartitionResult, Topic};

messages! {
    struct Request {
        timeout_ms: i32 = .. => 60_000;
        allow_replication_factor_change: bool = 1.. => true;
        topics: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        partition_index: i32 = ..;
        replicas: Option<Vec<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        allow_replication_factor_change: bool = 1.. => true;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        responses: Vec<Topic<PartitionResult>> = ..;
    }
}

const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;

pub(super) async fn handle(mut call: Call, request: Request) -> Response {
    call.context = call.within(millis(request.timeout_ms));
    let mut responses = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let factor = new_factor(&call, &topic).filter(|_| request.allow_replication_factor_change);
        let resized = match factor {
            Some(factor) => {
                let order = JobOrder::Replicas { topic: topic.name.clone(), factor };
                start(&call, order).await
            }
            None => Ok(()),
        };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for Partition { partition_index, replicas } in topic.partitions {
            let altered = match &resized {
                Ok(()) => alter(&call, partition_of(&topic.name, partition_index), replicas).await,
                Err(error) => Err(error.clone()),
            };
            partitions.push(answer(partition_index, &altered));
        }
        responses.push(Topic { name: topic.name, partitions });
    }
    Response {
        allow_replication_factor_change: request.allow_replication_factor_change,
        responses,
        ..Default::default()
    }
}

/// Returns the new replication factor if the request assigns all partitions of the topic the same, different
/// number of valid replicas. The replication factor can only change for a whole topic.
fn new_factor(call: &Call, topic: &Topic<Partition>) -> Option<u32> {
    let map = call.api.metadata(&call.context, std::slice::from_ref(&topic.name)).ok()?;
    let now = map.topics.iter().find_map(|described| described.result.as_ref().ok())?;
    let is_known = |id: &i32| map.brokers.iter().any(|broker| node_id(broker.id) == *id);
    let named: BTreeMap<i32, &Vec<i32>> = topic
        .partitions
        .iter()
        .filter_map(|partition| Some((partition.partition_index, partition.replicas.as_ref()?)))
        .collect();
    let factor = named.values().next()?.len();
    let is_set = |brokers: &Vec<i32>| brokers.iter().collect::<BTreeSet<_>>().len() == factor;
    let is_whole = named.len() == now.partitions.len()
        && named.values().all(|to| to.len() == factor && is_set(to) && to.iter().all(is_known));
    u32::try_from(factor).ok().filter(|factor| is_whole && *factor != now.replication_factor)
}

async fn start(call: &Call, order: JobOrder) -> Result<(), ApiError> {
    call.api.start_job(&call.context, StartJobRequest { order, dry_run: false }).await.map(drop)
}

async fn alter(call: &Call, of: TopicPartition, replicas: Option<Vec<i32>>) -> Result<(), ApiError> {
    let Some(brokers) = replicas else { return stay(call, &of).await };
    let to: Vec<BrokerId> =
        brokers.iter().map(|id| BrokerId(u32::try_from(*id).unwrap_or(u32::MAX))).collect();
    start(call, JobOrder::Move { of, to }).await
}

fn answer(partition_index: i32, altered: &Result<(), ApiError>) -> PartitionResult {
    let error_code = match altered {
        Ok(()) => error::NONE,
        Err(error) if error.code == ErrorCode::InvalidRequest => INVALID_REPLICA_ASSIGNMENT,
        Err(error) if error.code == ErrorCode::UnknownJob => NO_REASSIGNMENT_IN_PROGRESS,
        Err(error) => error::of_cluster(error),
    };
    let error_message = altered.as_ref().err().and_then(error::text);
    PartitionResult { partition_index, error_code, error_message }
}

/// Cancels the running reassignment of a partition.
async fn stay(call: &Call, of: &TopicPartition) -> Result<(), ApiError> {
    let jobs = call.api.list_jobs(&call.context).await?;
    let moves = |job: &&JobDescription| {
        job.state == JobState::Running && job.moves.as_ref().is_some_and(|(moved, _)| moved == of)
    };
    let Some(job) = jobs.iter().find(moves) else {
        let message = format!("no reassignment is in progress for {}/{}", of.topic, of.partition);
        return Err(ApiError::new(ErrorCode::UnknownJob, message));
    };
    call.api.cancel_job(&call.context, job.number, false).await.map(drop)
}
