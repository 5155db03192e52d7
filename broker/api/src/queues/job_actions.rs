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
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;

use super::QueueLayer;
use super::job_action_types::{
    CancelJobsRequest, JobAction, JobActionResponse, JobOutcome, RetryJobsRequest,
};
use super::receive_settle::{LEADER_TIMEOUT, RETRY_BACKOFF, is_leader_change};
use super::record_selector::RecordSelector;
use super::redelivery::RedeliveryTarget;
use super::redelivery_headers::{RecordIdentity, parse_position};
use super::runtime::actor::command::{JobChange, QueueCommand};
use super::runtime::actor::partition_leader_state::not_leader_error;
use super::unacked_reads::no_record_error;
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::records::idempotency::IdempotencyKey;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, malformed_response};
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext, UnencodedRecord, invalid};

const MAX_POSITIONS: usize = 1_000;
/// No redelivery starts this close to the request's deadline, so that the caller receives the results of the others.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);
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
}

#[derive(Clone, prost::Message)]
struct PartitionJobsResponse {
    /// One for each offset before the end of the partition.
    #[prost(enumeration = "JobOutcome", repeated, tag = "1")]
    outcomes: Vec<i32>,
}

type JobPosition = (TopicPartition, u64);
type JobResults = BTreeMap<JobPosition, Result<JobOutcome, ApiError>>;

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
        self.access.run_admitted(self.audit_jobs(admitted, &request.queue, &request.positions), async move {
            let positions = parse_positions(&request.positions)?;
            let queue = self.find_user_queue(&request.queue, context.deadline).await?;
            let mut results =
                self.change_jobs(&queue, &positions, JobAction::Retry, context.deadline).await?;
            let mut topics = BTreeSet::new();
            // One at a time, so that the copies have the order of their originals.
            for (position, result) in &mut results {
                if *result == Ok(JobOutcome::Finished) && !request.unfinished_only {
                    *result =
                        self.redeliver(&context, &queue, position).await.map(|()| JobOutcome::Redelivered);
                    topics.extend(result.is_ok().then_some(&position.0.topic));
                }
            }
            let warnings = topics
                .into_iter()
                .flat_map(|topic| self.copy_warnings(&context, topic, &|_| false))
                .collect();
            Ok(JobActionResponse { warnings, ..in_request_order(&positions, &results) })
        })
    }

    /// Acknowledges jobs without a lease. A worker that holds one loses its lease.
    ///
    /// # Errors
    /// Same as [`QueueLayer::retry_jobs`].
    pub fn cancel_jobs(
        &self,
        context: &RequestContext,
        request: CancelJobsRequest,
    ) -> BoxFuture<'_, Result<JobActionResponse, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::CancelJobs, &[&request.queue]);
        self.access.run_admitted(self.audit_jobs(admitted, &request.queue, &request.positions), async move {
            let positions = parse_positions(&request.positions)?;
            let queue = self.find_user_queue(&request.queue, deadline).await?;
            Ok(in_request_order(
                &positions,
                &self.change_jobs(&queue, &positions, JobAction::Cancel, deadline).await?,
            ))
        })
    }

    fn audit_jobs(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        queue: &str,
        positions: &[String],
    ) -> Result<AdmittedRequestAudit, ApiError> {
        let positions =
            parse_positions(positions).into_iter().flatten().map(|(tp, offset)| format!("{tp}@{offset}"));
        Ok(admitted?.with_resources(&self.access, std::iter::once(queue.to_owned()).chain(positions)))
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
        let retry_until = deadline.min(Instant::now() + LEADER_TIMEOUT);
        let changes = by_partition.into_iter().map(|(tp, offsets)| async move {
            let (topic, partition) = (tp.topic.clone(), tp.partition.0);
            let request = PartitionJobsRequest {
                queue: queue.name.0.clone(),
                topic,
                partition,
                offsets,
                action: action.into(),
            };
            loop {
                match self.change_jobs_at_leader(queue, &request, deadline).await {
                    Err(error)
                        if error.definite()
                            && is_leader_change(&error)
                            && Instant::now() + RETRY_BACKOFF < retry_until =>
                    {
                        tokio::time::sleep(RETRY_BACKOFF).await
                    }
                    response => return (tp, request.offsets, response),
                }
            }
        });
        let mut results = JobResults::new();
        for (tp, offsets, response) in join_all(changes).await {
            for (index, offset) in offsets.into_iter().enumerate() {
                let result = match response.as_ref().map(|response| response.outcomes.get(index)) {
                    Ok(Some(number)) => JobOutcome::try_from(*number).map_err(|_| malformed_response()),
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
        let offsets = request.offsets.iter().copied().take_while(|offset| *offset < end).collect();
        let ((outcomes, outcome_receiver), (written, write_result)) =
            (oneshot::channel(), oneshot::channel());
        let (partition, action) = (replica.topic_partition(), request.action());
        task.send(QueueCommand::ChangeJobs(JobChange { partition, offsets, action, outcomes, written }))
            .await;
        let outcomes = outcome_receiver.await.map_err(|_| not_leader_error())?;
        write_result.await.into_iter().flatten().collect::<Result<(), _>>()?;
        Ok(PartitionJobsResponse { outcomes: outcomes.into_iter().map(i32::from).collect() })
    }

    /// Appends a copy of a finished job for its queue.
    async fn redeliver(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        (tp, offset): &JobPosition,
    ) -> Result<(), ApiError> {
        self.access.authorize(context, Operation::Fetch, &tp.topic)?;
        self.access.authorize(context, Operation::Produce, &tp.topic)?;
        let reject = |code, reason: &str, hint: &str| {
            let message = format!("{tp}@{offset} was not delivered again, because {reason}");
            Err(ApiError::new(code, message).hint(hint))
        };
        if Instant::now() + RESPONSE_MARGIN >= context.deadline {
            let hint = "retry only the positions that failed, or the others are delivered twice";
            return reject(ErrorCode::Overloaded, "the request has run out of time", hint);
        }
        let record = self.read_record(tp, *offset, context.deadline).await?;
        if let Some(reason) = RecordSelector::new(queue).skip_reason(&record) {
            let hint = "check the queue's name and the position";
            return reject(ErrorCode::Conflict, &format!("it {reason}"), hint);
        }
        let identity = RecordIdentity::new(&tp.topic, tp.partition, &record);
        let target = RedeliveryTarget {
            queue,
            origin: identity.position(),
            timestamp_ms: Some(identity.timestamp_ms),
        };
        let OwnedRecord { key, value, headers, .. } = record;
        let copy = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        let dedup_key =
            IdempotencyKey::new_internal(&format!("retry:{}", self.access.deps().env.random.uuid()))?;
        self.append_copy(tp, copy, Some(target), dedup_key).await
    }
}

fn parse_positions(texts: &[String]) -> Result<Vec<JobPosition>, ApiError> {
    const HINT: &str = "name each job by its topic, partition and offset, such as jobs/5@8";
    if !(1..=MAX_POSITIONS).contains(&texts.len()) {
        return Err(invalid(
            &format!("a request needs 1 to {MAX_POSITIONS} positions, got {}", texts.len()),
            HINT,
        ));
    }
    let parse = |text: &String| {
        let position = parse_position(text).filter(|(tp, _)| wire::topic_name::validate(&tp.topic).is_ok());
        position.ok_or_else(|| {
            invalid(&format!("invalid position {:?}", &text[..text.floor_char_boundary(60)]), HINT)
        })
    };
    texts.iter().map(parse).collect()
}

fn in_request_order(positions: &[JobPosition], results: &JobResults) -> JobActionResponse {
    let results =
        positions.iter().map(|position @ (tp, offset)| (format!("{tp}@{offset}"), results[position].clone()));
    JobActionResponse { results: results.collect(), warnings: Vec::new() }
}
