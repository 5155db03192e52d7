//! Retries or cancels single jobs. The partition leaders change unfinished jobs, and a finished job is redelivered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::queue::QueueDefinition;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, PartitionIndex, TopicPartition};

use super::QueueLayer;
use super::delayed_jobs::DelayedJobState;
use super::job_action_types::{
    CancelJobsRequest, JobAction, JobActionResponse, JobOutcome, JobPosition, JobResults, RetryJobsRequest,
    format_position,
};
use super::receive_settle::{LEADER_TIMEOUT, RETRY_BACKOFF, repeat_during_leader_change};
use super::redelivery_headers::parse_position;
use super::runtime::actor::command::{JobChange, QueueCommand};
use super::runtime::actor::partition_leader_state::not_leader_error;
use super::schedule_id::{ScheduleId, parse_schedule_id};
use super::unacked_reads::no_record_error;
use crate::access::audit::pending_entries::{AdmittedRequestAudit, ChangeReporter};
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, malformed_response};
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext, invalid};

const MAX_POSITIONS: usize = 1_000;
/// How long a retry waits for a job's acknowledgement or dead letter to be written. The job then counts as running.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_JOBS: PeerMethod<PartitionJobsRequest, PartitionJobsResponse> = PeerMethod::control(83);

#[derive(Clone, prost::Message)]
struct PartitionJobsRequest {
    #[prost(string, tag = "1")]
    queue: String,
    #[prost(string, tag = "2")]
    topic: String,
    #[prost(uint32, tag = "3")]
    partition: u32,
    /// In ascending order.
    #[prost(uint64, repeated, tag = "4")]
    offsets: Vec<u64>,
    #[prost(enumeration = "JobAction", tag = "5")]
    action: i32,
    /// False for an older broker, which knows only one outcome of a cancellation.
    #[prost(bool, tag = "6")]
    supports_previous_state: bool,
}

#[derive(Clone, prost::Message)]
struct PartitionJobsResponse {
    /// One for each offset before the end of the partition.
    #[prost(enumeration = "JobOutcome", repeated, tag = "1")]
    outcomes: Vec<i32>,
}

/// How a request to cancel names a job.
enum JobReference {
    Position(JobPosition),
    ScheduleId(ScheduleId),
}

pub(super) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    handlers.add(CHANGE_JOBS, |api, request| async move { Ok(api.change_local_jobs(&request).await?) });
}

impl QueueLayer {
    /// Ends the backoff of jobs, and delivers finished jobs again, only to this queue.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `InvalidRequest`. Errors of single jobs are reported in the results.
    pub fn retry_jobs(
        &self,
        context: &RequestContext,
        request: RetryJobsRequest,
    ) -> BoxFuture<'_, Result<JobActionResponse, ApiError>> {
        let context = context.clone();
        let admitted = self.access.admit(&context, Operation::RetryJobs, &[&request.queue]);
        let reporter = ChangeReporter::default();
        self.access.run_admitted(
            self.audit_jobs(admitted, &request.queue, &request.positions, &reporter),
            async move {
                let positions = parse_jobs(&request.positions, parse_job_position)?;
                let queue = self.find_user_queue(&request.queue, context.deadline).await?;
                let mut results =
                    self.change_jobs(&queue, &positions, JobAction::Retry, context.deadline).await?;
                let warnings = if request.unfinished_only {
                    Vec::new()
                } else {
                    self.redeliver_finished(&context, &queue, &mut results).await
                };
                let results =
                    positions.iter().map(|position| (format_position(position), results[position].clone()));
                Ok(report_changed_jobs(JobActionResponse { results: results.collect(), warnings }, &reporter))
            },
        )
    }

    /// Acknowledges jobs without a lease, and removes those that are still delayed. A worker that holds one loses its
    /// lease, unless the request is for waiting jobs only.
    ///
    /// # Errors
    /// Same as [`QueueLayer::retry_jobs`].
    pub fn cancel_jobs(
        &self,
        context: &RequestContext,
        request: CancelJobsRequest,
    ) -> BoxFuture<'_, Result<JobActionResponse, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.access.admit(&context, Operation::CancelJobs, &[&request.queue]);
        let reporter = ChangeReporter::default();
        self.access.run_admitted(
            self.audit_jobs(admitted, &request.queue, &request.positions, &reporter),
            async move {
                let jobs = parse_jobs(&request.positions, parse_job_reference)?;
                let queue = self.find_user_queue(&request.queue, deadline).await?;
                let (mut positions, mut ids) = (Vec::new(), BTreeSet::new());
                for job in &jobs {
                    match job {
                        JobReference::Position(position) => positions.push(position.clone()),
                        JobReference::ScheduleId(id) => _ = ids.insert(*id),
                    }
                }
                if request.waiting_only || !ids.is_empty() {
                    let unsupported =
                        "waiting_only and schedule IDs cannot be used until the cluster upgrade is finalized";
                    self.access
                        .require_feature_level(feature_level::SELECTIVE_CANCELLATION, unsupported, deadline)
                        .await?;
                }
                let delayed = self.cancel_or_find_delayed(&context, &queue, ids.into_iter().collect()).await;
                for state in delayed.values() {
                    if let Ok(DelayedJobState::Due(position)) = state {
                        positions.push(position.clone());
                    }
                }
                let action = if request.waiting_only { JobAction::CancelWaiting } else { JobAction::Cancel };
                let changed = self.change_jobs(&queue, &positions, action, deadline).await?;
                let results = jobs.iter().map(|job| match job {
                    JobReference::Position(position) => {
                        (format_position(position), changed[position].clone())
                    }
                    JobReference::ScheduleId(id @ (partition, offset)) => {
                        let result = match &delayed[id] {
                            Ok(DelayedJobState::Cancelled) => Ok(JobOutcome::CancelledDelayed),
                            Ok(DelayedJobState::Due(position)) => changed[position].clone(),
                            Err(error) => Err(error.clone()),
                        };
                        (format!("{partition}@{offset}"), result)
                    }
                });
                Ok(report_changed_jobs(
                    JobActionResponse { results: results.collect(), warnings: Vec::new() },
                    &reporter,
                ))
            },
        )
    }

    /// Until the request has its results, its entry names all requested jobs.
    fn audit_jobs(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        queue: &str,
        positions: &[String],
        reporter: &ChangeReporter,
    ) -> Result<AdmittedRequestAudit, ApiError> {
        let names = std::iter::once(queue.to_owned()).chain(positions.iter().take(MAX_POSITIONS).cloned());
        Ok(admitted?.with_resources(&self.access, names).with_reporter(reporter))
    }

    async fn change_jobs(
        &self,
        queue: &QueueDefinition,
        positions: &[JobPosition],
        action: JobAction,
        deadline: Instant,
    ) -> Result<JobResults, ApiError> {
        let unsupported = "jobs cannot be retried or cancelled until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::JOB_ACTIONS, unsupported, deadline).await?;
        let mut by_partition = BTreeMap::<TopicPartition, Vec<u64>>::new();
        for (tp, offset) in BTreeSet::from_iter(positions) {
            by_partition.entry(tp.clone()).or_default().push(*offset);
        }
        let changes = by_partition.into_iter().map(|(tp, offsets)| async move {
            let (topic, partition) = (tp.topic.clone(), tp.partition.0);
            let request = PartitionJobsRequest {
                queue: queue.name.0.clone(),
                topic,
                partition,
                offsets,
                action: action.into(),
                supports_previous_state: true,
            };
            let response = repeat_during_leader_change(deadline, || {
                self.change_jobs_at_leader(queue, &request, deadline)
            })
            .await;
            (tp, request.offsets, response)
        });
        let mut results = JobResults::new();
        for (tp, offsets, response) in join_all(changes).await {
            for (index, offset) in offsets.into_iter().enumerate() {
                let result = match response.as_ref().map(|response| response.outcomes.get(index)) {
                    Ok(Some(number)) => match JobOutcome::try_from(*number) {
                        Ok(JobOutcome::PossiblyRunning) => Err(possibly_running_error(&tp, offset)),
                        outcome => outcome.map_err(|_| malformed_response()),
                    },
                    Ok(None) => Err(no_record_error(&tp, offset).hint(
                        "check the position; a record after an open transaction becomes a job when that transaction ends",
                    )),
                    Err(error) => Err(error.clone()),
                };
                results.insert((tp.clone(), offset), result);
            }
        }
        Ok(results)
    }

    async fn change_jobs_at_leader(
        &self,
        queue: &QueueDefinition,
        request: &PartitionJobsRequest,
        deadline: Instant,
    ) -> Result<PartitionJobsResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = image
            .topic(&request.topic)
            .filter(|topic| image.is_subscribed(&queue.settings.topics, &topic.name));
        let Some((topic, partition)) =
            topic.and_then(|topic| Some((topic, topic.partition(PartitionIndex(request.partition))?)))
        else {
            let message = format!(
                "queue {:?} does not read partition {} of topic {:?}",
                request.queue, request.partition, request.topic
            );
            return Err(invalid(&message, "use a position from the queue's list of jobs"));
        };
        match partition.leader_broker() {
            Some(leader) if leader == self.access.broker_id => self.change_local_jobs(request).await,
            Some(leader) => self.routing.call_peer(leader, CHANGE_JOBS, request, deadline).await,
            None => Err(replica_lookup::redirect_to_leader(&image, topic, partition)),
        }
    }

    async fn change_local_jobs(
        &self,
        request: &PartitionJobsRequest,
    ) -> Result<PartitionJobsResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let queue = self.find_queue(&image, &request.queue);
        let task =
            queue.and_then(|queue| self.registry.task_handle(queue.id)).ok_or_else(not_leader_error)?;
        let topic = self.routing.topic(&image, &request.topic)?;
        let replica = self.routing.replica(&image, topic, PartitionIndex(request.partition))?;
        // A deposed leader would report stale states.
        let end = replica.read_index(Instant::now() + LEADER_TIMEOUT).await?.0;
        let (partition, action) = (replica.topic_partition(), request.action());
        let epoch_start = match replica.leader_epoch().0.checked_sub(1).filter(|_| action != JobAction::Retry)
        {
            Some(previous) => {
                let (_, start) = replica
                    .end_offset_for_epoch(LeaderEpoch(previous), Instant::now() + LEADER_TIMEOUT)
                    .await?;
                start.0
            }
            None => 0,
        };
        let mut offsets: Vec<u64> =
            request.offsets.iter().copied().take_while(|offset| *offset < end).collect();
        let (mut results, wait_until) =
            (BTreeMap::<u64, JobOutcome>::new(), Instant::now() + COMPLETION_TIMEOUT);
        loop {
            let ((outcomes, outcome_receiver), (written, write_result)) =
                (oneshot::channel(), oneshot::channel());
            let change =
                JobChange { partition, offsets: offsets.clone(), action, epoch_start, outcomes, written };
            task.send(QueueCommand::ChangeJobs(change)).await;
            let outcomes = outcome_receiver.await.map_err(|_| not_leader_error())?;
            write_result.await.into_iter().flatten().collect::<Result<(), _>>()?;
            results.extend(offsets.iter().copied().zip(outcomes));
            offsets.retain(|offset| results.get(offset) == Some(&JobOutcome::Completing));
            if offsets.is_empty() || Instant::now() >= wait_until {
                break;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        let outcomes = results.into_values().map(|outcome| match outcome {
            JobOutcome::Completing => JobOutcome::Running,
            _ if outcome.previous_state().is_some() && !request.supports_previous_state => {
                JobOutcome::Cancelled
            }
            _ => outcome,
        });
        Ok(PartitionJobsResponse { outcomes: outcomes.map(i32::from).collect() })
    }
}

/// Reports the jobs that have or may have changed for the audit entry. A request that has changed none gets the outcome
/// of its first error.
fn report_changed_jobs(response: JobActionResponse, reporter: &ChangeReporter) -> JobActionResponse {
    let (mut changed, mut unknown, mut failure) = (Vec::new(), None, None);
    for (job, result) in &response.results {
        match result {
            Ok(outcome) => changed.extend(outcome.is_change().then(|| job.clone())),
            Err(error) if error.definite() => failure = failure.or(Some(error)),
            Err(error) => {
                changed.push(job.clone());
                unknown = Some(error);
            }
        }
    }
    let error = unknown.or(failure.filter(|_| changed.is_empty())).cloned();
    reporter.report(changed, error);
    response
}

fn possibly_running_error(tp: &TopicPartition, offset: u64) -> ApiError {
    ApiError::new(ErrorCode::NotReady, format!("{tp}@{offset} was not cancelled, because it may be running"))
        .reason("the partition's leader has changed, and learns of earlier leases only when the workers renew them")
        .hint("retry when the queue's lease duration has passed")
        .retry_after_ms(1_000)
}

fn parse_jobs<T>(texts: &[String], parse: fn(&str) -> Option<T>) -> Result<Vec<T>, ApiError> {
    const HINT: &str = "name each job by its topic, partition and offset, such as jobs/5@8";
    if !(1..=MAX_POSITIONS).contains(&texts.len()) {
        return Err(invalid(
            &format!("a request needs 1 to {MAX_POSITIONS} positions, got {}", texts.len()),
            HINT,
        ));
    }
    let error =
        |text: &str| invalid(&format!("invalid position {:?}", &text[..text.floor_char_boundary(60)]), HINT);
    texts.iter().map(|text| parse(text).ok_or_else(|| error(text))).collect()
}

fn parse_job_position(text: &str) -> Option<JobPosition> {
    parse_position(text).filter(|(tp, _)| wire::topic_name::validate(&tp.topic).is_ok())
}

fn parse_job_reference(text: &str) -> Option<JobReference> {
    parse_schedule_id(text)
        .map(JobReference::ScheduleId)
        .or_else(|| parse_job_position(text).map(JobReference::Position))
}
