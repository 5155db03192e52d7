//! REST operations for reassignment jobs, whether an operator or the cluster itself started them.

use api::{JobAction, JobDescription, JobState, ReassignmentStep, StartJobRequest, StartedJob};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};

use super::cluster::broker_id;
use super::framework::argument_lookup::millis;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::DRY_RUN;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/jobs" "List running and recently finished reassignment jobs" => new(list);
    "POST /api/v1/jobs" "Start a job that drains or removes a broker, or reassigns replicas"
        => with_json_body(start), parameters(DRY_RUN), succeeds_with(StatusCode::CREATED);
    "POST /api/v1/jobs/{job}/cancel" "Cancel a job; reassignments that are already in progress still complete"
        => new(cancel), parameters(DRY_RUN);
    "POST /api/v1/brokers/{broker}/undrain" "Return a drained broker to service"
        => new(undrain), parameters(DRY_RUN);
}

/// The job to start.
#[derive(Deserialize, JsonSchema)]
#[serde(tag = "order", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "NewJob")]
enum StartJobBody {
    /// Move all replicas off a broker and keep it empty until it is undrained.
    Drain {
        /// The broker's `node.id`.
        broker: u32,
    },
    /// Move all replicas off a broker and remove it from the cluster permanently.
    Remove {
        /// The broker's `node.id`.
        broker: u32,
    },
    /// Reassign the replicas of a partition to the given brokers.
    Move {
        /// The topic name.
        topic: String,
        /// The partition index.
        partition: u32,
        /// One broker per replica, as many as the replication factor. The first becomes the leader.
        brokers: Vec<u32>,
    },
    /// Change the replication factor of a topic.
    Replicas {
        /// The topic name.
        topic: String,
        /// The new number of replicas per partition.
        replication_factor: u32,
    },
    /// Spread replicas and leaders as evenly as possible.
    Rebalance {},
}

impl From<StartJobBody> for JobAction {
    fn from(job: StartJobBody) -> Self {
        match job {
            StartJobBody::Drain { broker } => Self::Drain(BrokerId(broker)),
            StartJobBody::Remove { broker } => Self::Remove(BrokerId(broker)),
            StartJobBody::Move { topic, partition, brokers } => Self::Move {
                topic_partition: TopicPartition { topic, partition: PartitionIndex(partition) },
                to: brokers.into_iter().map(BrokerId).collect(),
            },
            StartJobBody::Replicas { topic, replication_factor } => {
                Self::Replicas { topic, factor: replication_factor }
            }
            StartJobBody::Rebalance {} => Self::Rebalance,
        }
    }
}

document! {
    /// The plan of a job.
     #[schemars(rename = "Plan")] struct JobPlanDocument from (started, dry_run): (StartedJob, bool) {
        /// The job number, or null for a dry run.
        job: Option<u64> = started.number,
        /// True if this was a dry run and nothing was changed.
        dry_run: bool = dry_run,
        /// The replicas to add, remove or move, in execution order.
        moves: Vec<ReplicaMoveStepDocument> = estimate.steps.into_iter().map(ReplicaMoveStepDocument::from).collect(),
        /// Number of leadership transfers between existing replicas.
        leaders: u64 = estimate.leader_transfers,
        /// Number of bytes to copy.
        bytes: u64 = estimate.bytes,
        /// The estimated duration, in milliseconds.
        estimated_duration_ms | takes_ms: u64 = millis(estimate.duration),
        /// Warnings to review before running the job.
        warnings: Vec<String> = estimate.warnings,
    } where {
        let estimate = started.estimate;
    }
}

document! {
    /// A replica that is added, removed or moved.
    #[schemars(rename = "Move")]
    struct ReplicaMoveStepDocument from step: ReassignmentStep {
        /// The partition, for example `orders/3`.
        partition: String = step.topic_partition.to_string(),
        /// The source broker, or null if a replica is added.
        from: Option<u32> = step.from.map(|broker| broker.0),
        /// The destination broker, or null if a replica is removed.
        to: Option<u32> = step.to.map(|broker| broker.0),
        /// Number of bytes to copy.
        bytes: u64 = step.bytes,
    }
}

/// The list of jobs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Jobs")]
struct JobListDocument {
    /// Reassignments that the cluster started automatically, followed by the jobs that users started, newest
    /// first.
    jobs: Vec<ReassignmentJobDocument>,
}

document! {
    /// A reassignment job.
     #[schemars(rename = "Job")] struct ReassignmentJobDocument from job: JobDescription {
        /// The job number, or 0 for work that the cluster started automatically.
        job: Option<u64> = Some(job.number),
        /// A human-readable description of the job.
        description | what: String = job.summary,
        /// The job's state: `running`, `done`, `cancelled` or `failed`.
        state: &'static str = job.state.name(),
        /// What the job is waiting for, or why it failed.
        reason: Option<String> = match job.state {
            JobState::Failed(why) => text(why),
            _ => text(job.blocked_on),
        },
        /// The user who started the job, or null if there was no authenticated user.
        by: Option<String> = text(job.started_by),
        /// When the job started, as Unix time in milliseconds. Null for work that the cluster started
        /// automatically.
        since_ms: Option<i64> = number.map(|_| job.started_ms),
        /// When the job ended, as Unix time in milliseconds.
        ended_ms: Option<i64> = job.ended_ms,
        /// Number of partitions that remain to be reassigned.
        remaining | left: u64 = job.remaining_replicas,
        /// Size of the remaining partitions, in bytes.
        remaining_bytes | left_bytes: u64 = job.remaining_bytes,
        /// True if this was a dry run and nothing was changed.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool = false,
    } where {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let number = Some(job.number).filter(|number| *number > 0);
    }
}

async fn list(req: RestRequest) -> Result<JsonResponse<JobListDocument>, HttpProblem> {
    let jobs = req.api.list_jobs(&req.context).await?;
    Ok(JobListDocument { jobs: jobs.into_iter().map(ReassignmentJobDocument::from).collect() }.into())
}

async fn start(req: RestRequest, job: StartJobBody) -> Result<JsonResponse<JobPlanDocument>, HttpProblem> {
    let dry_run = req.query.flag("dry_run");
    let request = StartJobRequest { action: job.into(), dry_run };
    let started = req.api.start_job(&req.context, request).await?;
    Ok(JsonResponse { status: StatusCode::CREATED, header: None, body: (started, dry_run).into() })
}

async fn cancel(req: RestRequest) -> Result<JsonResponse<ReassignmentJobDocument>, HttpProblem> {
    // An invalid number becomes one that no job has. This leaves the authorization check to the `api` layer.
    let number = req.path_param("job").parse().unwrap_or(u64::MAX);
    let dry_run = req.query.flag("dry_run");
    let job = req.api.cancel_job(&req.context, number, dry_run).await?;
    Ok(ReassignmentJobDocument { dry_run, ..job.into() }.into())
}

/// The result of returning a broker to service.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Undrained")]
struct UndrainResult {
    /// The broker's `node.id`.
    broker: u32,
    /// True if this was a dry run and nothing was changed.
    dry_run: bool,
}

async fn undrain(req: RestRequest) -> Result<JsonResponse<UndrainResult>, HttpProblem> {
    let (broker, dry_run) = (broker_id(&req)?, req.query.flag("dry_run"));
    req.api.undrain_broker(&req.context, broker, dry_run).await?;
    Ok(UndrainResult { broker: broker.0, dry_run }.into())
}
