//! Protobuf conversions for reassignment jobs.

use wire::api_error::ApiError;
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};
use wire::pb;
use wire::pb::start_job_request::Order;

use api::{JobAction, JobDescription, JobEstimate, JobState, ReassignmentStep, StartJobRequest, StartedJob};

use super::{invalid, millis};

pub(crate) fn start_request(request: pb::StartJobRequest) -> Result<StartJobRequest, ApiError> {
    let order = match request.order {
        Some(Order::DrainBroker(id)) => JobAction::Drain(BrokerId(id)),
        Some(Order::RemoveBroker(id)) => JobAction::Remove(BrokerId(id)),
        Some(Order::Move(pb::MovePartition { topic, partition, brokers })) => JobAction::Move {
            topic_partition: TopicPartition { topic, partition: PartitionIndex(partition) },
            to: brokers.into_iter().map(BrokerId).collect(),
        },
        Some(Order::Replicas(pb::SetReplicas { topic, replication_factor })) => {
            JobAction::Replicas { topic, factor: replication_factor }
        }
        Some(Order::Rebalance(_)) => JobAction::Rebalance,
        None => return Err(invalid("the request does not specify a job")),
    };
    Ok(StartJobRequest { action: order, dry_run: request.dry_run })
}

pub(crate) fn start_response(StartedJob { number: job, estimate }: StartedJob) -> pb::StartJobResponse {
    let JobEstimate { steps, leader_transfers: leaders, bytes, duration, warnings } = estimate;
    let moves = steps.into_iter().map(step_to_proto).collect();
    pb::StartJobResponse { job, moves, leaders, bytes, takes_ms: millis(duration), warnings }
}

fn step_to_proto(
    ReassignmentStep { topic_partition: of, from, to, bytes }: ReassignmentStep,
) -> pb::ReplicaMove {
    let (from, to) = (from.map(|broker| broker.0), to.map(|broker| broker.0));
    pb::ReplicaMove { topic: of.topic, partition: of.partition.0, from, to, bytes }
}

pub(crate) fn job(job: JobDescription) -> pb::Job {
    let JobDescription {
        number,
        summary: what,
        started_by: by,
        started_ms: since_ms,
        ended_ms,
        remaining_replicas: left,
        remaining_bytes: left_bytes,
        ..
    } = job;
    let state = job.state.name().to_owned();
    let reason = if let JobState::Failed(failure) = job.state { failure } else { job.blocked_on };
    pb::Job { number, what, state, reason, by, since_ms, ended_ms, left, left_bytes }
}
