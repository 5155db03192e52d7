//! Protobuf conversions for reassignment jobs.

use wire::api_error::ApiError;
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};
use wire::pb;
use wire::pb::start_job_request::Order;

use api::{Foreseen, ForeseenStep, JobDescription, JobOrder, JobState, StartJobRequest, StartedJob};

use super::{invalid, millis};

pub(crate) fn start(request: pb::StartJobRequest) -> Result<StartJobRequest, ApiError> {
    let order = match request.order {
        Some(Order::DrainBroker(id)) => JobOrder::Drain(BrokerId(id)),
        Some(Order::RemoveBroker(id)) => JobOrder::Remove(BrokerId(id)),
        Some(Order::Move(pb::MovePartition { topic, partition, brokers })) => JobOrder::Move {
            of: TopicPartition { topic, partition: PartitionIndex(partition) },
            to: brokers.into_iter().map(BrokerId).collect(),
        },
        Some(Order::Replicas(pb::SetReplicas { topic, replication_factor })) => {
            JobOrder::Replicas { topic, factor: replication_factor }
        }
        Some(Order::Rebalance(_)) => JobOrder::Rebalance,
        None => return Err(invalid("the request does not specify a job")),
    };
    Ok(StartJobRequest { order, dry_run: request.dry_run })
}

pub(crate) fn started(StartedJob { number: job, foreseen }: StartedJob) -> pb::StartJobResponse {
    let Foreseen { steps, leaders, bytes, takes, warnings } = foreseen;
    let moves = steps.into_iter().map(step).collect();
    pb::StartJobResponse { job, moves, leaders, bytes, takes_ms: millis(takes), warnings }
}

fn step(ForeseenStep { of, from, to, bytes }: ForeseenStep) -> pb::ReplicaMove {
    let (from, to) = (from.map(|broker| broker.0), to.map(|broker| broker.0));
    pb::ReplicaMove { topic: of.topic, partition: of.partition.0, from, to, bytes }
}

pub(crate) fn job(job: JobDescription) -> pb::Job {
    let JobDescription { number, what, by, since_ms, ended_ms, left, left_bytes, .. } = job;
    let state = job.state.name().to_owned();
    let reason = if let JobState::Failed(why) = job.state { why } else { job.waits_for };
    pb::Job { number, what, state, reason, by, since_ms, ended_ms, left, left_bytes }
}
