//! Long-running reassignment jobs: draining or removing a broker, moving a partition, changing a replication
//! factor, and rebalancing.
//!
//! Jobs are stored in the metadata and carried out by the controller. This module validates them, estimates
//! their effect and reports their progress.

mod broker_loads;
mod job_estimates;
mod job_types;
mod move_failures;

use std::collections::BTreeSet;
use std::sync::Arc;

use diagnostics::format::pluralize;
use engine::metadata::command::{Command, CommandReply};
use engine::metadata::controller::broker_load::ClusterLoad;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::job::{Job, JobEndRecord, JobOutcome, JobSpec, StartJob};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::upgrade::LEVEL_REFRESH_TIMEOUT;
use crate::routing::{describe_brokers, replica_lookup};
use crate::{Api, Operation, RequestContext, invalid};

pub use job_types::{JobAction, JobDescription, JobEstimate, JobState, ReassignmentStep};
use move_failures::MoveFailures;

/// A request to start a job.
#[derive(Debug, Clone)]
pub struct StartJobRequest {
    /// The job to run.
    pub action: JobAction,
    /// Return the estimate without changing anything.
    pub dry_run: bool,
}

/// A started job and the estimate of its effect.
#[derive(Debug, Clone)]
pub struct StartedJob {
    /// The job number; `None` for a dry run.
    pub number: Option<u64>,
    /// The estimated effect of the job.
    pub estimate: JobEstimate,
}

impl Api {
    /// Takes an order. The brokers carry it out by themselves.
    ///
    /// # Errors
    /// `UnknownBroker`, `UnknownTopic` or `UnknownPartition`; `NotEnoughBrokers` or `Conflict` if the job
    /// cannot be carried out without putting a partition at risk.
    pub fn start_job(
        &self,
        context: &RequestContext,
        request: StartJobRequest,
    ) -> BoxFuture<'_, Result<StartedJob, ApiError>> {
        let (deadline, by) = (context.deadline, context.principal.name().to_owned());
        self.access.run_admitted(
            self.access
                .admit(context, Operation::StartJob, &[CLUSTER_RESOURCE])
                .map(|audit| audit.unless_dry_run(request.dry_run)),
            async move {
                self.access
                    .require_feature_level(
                        feature_level::REPLICA_MOVES,
                        "replica reassignment is not available until the cluster upgrade is finalized",
                        deadline,
                    )
                    .await?;
                let image = self.refreshed_image(deadline).await;
                let spec = resolve_job_spec(&image, &request.action)?;
                let loads = self.collect_loads(deadline).await;
                let estimate = self.estimate_job(&image, loads, &spec).await?;
                if request.dry_run {
                    return Ok(StartedJob { number: None, estimate });
                }
                let (id, time_ms) = (self.access.deps().env.random.uuid(), self.access.now_ms());
                let start = StartJob { id, spec, started_by: by, time_ms };
                match self.access.propose_metadata(Command::StartJob(start), deadline).await? {
                    CommandReply::JobStarted { number } => Ok(StartedJob { number: Some(number), estimate }),
                    _ => Err(ApiError::new(
                        ErrorCode::Internal,
                        "unexpected reply to the command that starts a job",
                    )),
                }
            },
        )
    }

    /// Lists running jobs, recently finished jobs and automatic reassignments, newest first.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_jobs(
        &self,
        context: &RequestContext,
    ) -> BoxFuture<'_, Result<Vec<JobDescription>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::ListJobs, &[CLUSTER_RESOURCE]),
            async move {
                let image = self.refreshed_image(deadline).await;
                let moving = image
                    .live_topics()
                    .flat_map(|topic| &topic.partitions)
                    .any(|partition| partition.is_moving());
                let busy = moving || image.running_jobs().next().is_some();
                let (loads, failures) = if busy {
                    futures::join!(self.collect_loads(deadline), self.collect_move_failures(&context, &image))
                } else {
                    (ClusterLoad::default(), MoveFailures::new())
                };
                let full_brokers = self.access.deps().metadata.full_brokers();
                let automatic = job_estimates::describe_automatic_moves(
                    &image,
                    &loads,
                    &full_brokers,
                    &failures,
                    self.access.now_ms(),
                );
                let jobs = image
                    .jobs
                    .values()
                    .rev()
                    .map(|job| job_estimates::describe(&image, &loads, &full_brokers, &failures, job));
                Ok(automatic.into_iter().chain(jobs).collect())
            },
        )
    }

    /// Cancels a job. Replica moves in progress still complete, and a draining broker returns to service.
    ///
    /// # Errors
    /// `UnknownJob`, or `Conflict` if the job has already ended or cannot be cancelled.
    pub fn cancel_job(
        &self,
        context: &RequestContext,
        number: u64,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<JobDescription, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access
                .admit(context, Operation::CancelJob, &[CLUSTER_RESOURCE])
                .map(|audit| audit.unless_dry_run(dry_run).with_detail(format!("job/{number}"))),
            async move {
                if number == 0 {
                    let message =
                        "job 0 stands for the automatic replica reassignments and cannot be cancelled";
                    let hint = "to stop automatic balancing, set cluster.rebalance to false on every broker; \
                        lost replicas are still rebuilt";
                    return Err(ApiError::new(ErrorCode::Conflict, message).hint(hint));
                }
                let image = self.refreshed_image(deadline).await;
                let unknown = || ApiError::new(ErrorCode::UnknownJob, format!("job {number} does not exist"));
                let job = image.jobs.get(&number).ok_or_else(unknown)?;
                if job.end.as_ref().is_some_and(|end| end.outcome == JobOutcome::Cancelled) {
                    // The job is already cancelled. Succeed, so that retries are idempotent.
                    return Ok(job_estimates::describe(
                        &image,
                        &ClusterLoad::default(),
                        &BTreeSet::new(),
                        &MoveFailures::new(),
                        job,
                    ));
                }
                check_cancellable(&image, job)?;
                let end = JobEndRecord { time_ms: self.access.now_ms(), outcome: JobOutcome::Cancelled };
                if !dry_run {
                    self.access
                        .propose_metadata(Command::EndJob { number, end: end.clone() }, deadline)
                        .await?;
                }
                let ended = Job { end: Some(end), ..Job::clone(job) };
                Ok(job_estimates::describe(
                    &image,
                    &ClusterLoad::default(),
                    &BTreeSet::new(),
                    &MoveFailures::new(),
                    &ended,
                ))
            },
        )
    }

    /// Takes a drained broker back into service: it is given replicas again. Jobs that were to empty it end.
    ///
    /// # Errors
    /// `UnknownBroker`, or `Conflict` if the broker is not drained.
    pub fn undrain_broker(
        &self,
        context: &RequestContext,
        broker: BrokerId,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access
                .admit(context, Operation::UndrainBroker, &[CLUSTER_RESOURCE])
                .map(|audit| audit.unless_dry_run(dry_run).with_detail(format!("broker/{broker}"))),
            async move {
                let image = self.refreshed_image(deadline).await;
                let entry = image.broker(broker).ok_or_else(|| describe_brokers::unknown_broker(broker))?;
                if !entry.draining {
                    return Err(ApiError::new(
                        ErrorCode::Conflict,
                        format!(
                            "cannot return broker {broker} to service (undrain): it is not draining or \
                             drained"
                        ),
                    )
                    .reason("the broker can already host replicas"));
                }
                if !dry_run {
                    let command =
                        Command::SetDraining { broker, draining: false, time_ms: self.access.now_ms() };
                    self.access.propose_metadata(command, deadline).await?;
                }
                Ok(())
            },
        )
    }
}

impl Api {
    /// Returns a metadata image that includes every change acknowledged by any broker so far. Without a
    /// quorum, returns the local image.
    async fn refreshed_image(&self, deadline: Instant) -> Arc<MetadataImage> {
        let metadata = &self.access.deps().metadata;
        // A stale image is better than none, so ignore the error.
        let _: Result<(), ApiError> =
            metadata.refresh(deadline.min(Instant::now() + LEVEL_REFRESH_TIMEOUT)).await;
        metadata.image()
    }
}

/// Validates a requested job and resolves its topic and partition names to ids, because names can be reused.
fn resolve_job_spec(image: &MetadataImage, action: &JobAction) -> Result<JobSpec, ApiError> {
    let check_broker = |broker: BrokerId| match image.broker(broker) {
        Some(_) => Ok(broker),
        None => Err(describe_brokers::unknown_broker(broker)),
    };
    Ok(match action {
        JobAction::Drain(broker) => JobSpec::Drain { broker: check_broker(*broker)? },
        JobAction::Remove(broker) => JobSpec::Remove { broker: check_broker(*broker)? },
        JobAction::Move { topic_partition, to } => {
            let topic = replica_lookup::topic(image, &topic_partition.topic)?;
            let group = replica_lookup::partition(topic, topic_partition.partition)?.group;
            to.iter().try_for_each(|broker| check_broker(*broker).map(drop))?;
            if to.iter().collect::<BTreeSet<_>>().len() != to.len() {
                return Err(invalid(
                    "the same broker is listed more than once",
                    "specify a different broker for each replica",
                ));
            }
            if u32::try_from(to.len()) != Ok(topic.replication_factor) {
                let message = format!(
                    "the request lists {}, but topic {:?} has",
                    pluralize(to.len() as u64, "broker"),
                    topic.name
                );
                return Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    format!(
                        "{message} {} per partition",
                        pluralize(topic.replication_factor.into(), "replica")
                    ),
                )
                .hint("list one broker per replica, or change the topic's replication factor"));
            }
            JobSpec::Reassign { group, to: to.clone() }
        }
        JobAction::Replicas { topic, factor } => {
            JobSpec::SetReplication { topic: replica_lookup::topic(image, topic)?.id, factor: *factor }
        }
        JobAction::Rebalance => JobSpec::Rebalance,
    })
}

fn check_cancellable(image: &MetadataImage, job: &Job) -> Result<(), ApiError> {
    let conflict = |message: String| ApiError::new(ErrorCode::Conflict, message);
    if let Some(end) = &job.end {
        let state = job_estimates::job_state(&end.outcome);
        return Err(conflict(format!("job {} has already ended with state {}", job.number, state.name())));
    }
    if let JobSpec::SetReplication { topic, .. } = &job.start.spec {
        let name = image.topics.get(topic).map(|topic| topic.name.clone()).unwrap_or_default();
        return Err(conflict(
            "a replication factor change cannot be cancelled while it is in progress".to_owned(),
        )
        .hint(format!(
            "set the replication factor of topic {name:?} to the desired value, which ends this job"
        )));
    }
    Ok(())
}
