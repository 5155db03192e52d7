//! Lists the running and retrying records of a queue, by merging one page from each partition leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::partition::Replica;
use engine::queue::{JobState, JobStatus};
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};

use super::QueueLayer;
use super::job_listing_types::{ListQueueJobsRequest, QueueJob, QueueJobPage};
use super::receive_settle::{MAX_BYTES, NO_WAIT_TIMEOUT};
use super::runtime::actor::command::{JobQuery, QueueCommand};
use super::runtime::actor::job_listing::{STATE_NAMES, state_name};
use super::runtime::actor::partition_leader_state::read_offsets;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::{Operation, RequestContext};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 500;
const PREVIEW_BYTES: usize = 1 << 10;
/// After this time, a leader lists the remaining jobs without their keys, values and ages.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const LIST_JOBS: PeerMethod<ListQueueJobsRequest, LeaderJobPage> = PeerMethod::bulk(79);

#[derive(Clone, prost::Message)]
struct LeaderJobPage {
    #[prost(message, repeated, tag = "1")]
    jobs: Vec<QueueJob>,
    /// The partitions that the broker leads.
    #[prost(string, repeated, tag = "2")]
    partitions: Vec<String>,
}

pub(super) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    handlers.add(LIST_JOBS, |api, request| async move { Ok(api.list_local_jobs(&request).await?) });
}

impl QueueLayer {
    /// Lists a page of the records that have been delivered and are not finished. Their keys, values and errors are
    /// included only if the caller may read their topic.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `InvalidRequest`.
    pub fn list_queue_jobs(
        &self,
        context: &RequestContext,
        request: ListQueueJobsRequest,
    ) -> BoxFuture<'_, Result<QueueJobPage, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::ListQueueJobs, &[&request.queue]),
            async move {
                let limit = parse_query(&request)?.limit;
                let queue = self.find_user_queue(&request.queue, context.deadline).await?;
                if !self.supports_crash_isolation() {
                    let unsupported = "the jobs of a queue cannot be listed until every broker is upgraded";
                    self.access
                        .require_feature_level(feature_level::CRASH_ISOLATION, unsupported, context.deadline)
                        .await?;
                }
                let image = self.access.deps().metadata.image();
                let pages = self
                    .leaders_of_queue(&image, &queue)
                    .into_iter()
                    .map(|leader| self.request_jobs(leader, &request));
                let (mut jobs, mut reported) = (Vec::new(), BTreeSet::new());
                for page in join_all(pages).await.into_iter().flatten() {
                    jobs.extend(page.jobs);
                    reported.extend(page.partitions);
                }
                jobs.sort_by(|a, b| position(a).cmp(&position(b)));
                // During a leader change, two brokers can report a partition.
                jobs.dedup_by(|a, b| position(a) == position(b));
                let last = (jobs.len() > limit).then(|| position(&jobs[limit - 1]));
                let next = last
                    .map(|(topic, partition, offset)| format!("{topic}/{partition}@{offset}"))
                    .unwrap_or_default();
                jobs.truncate(limit);
                // The error of a webhook can quote its URL and its response.
                let may_see_errors = queue.settings.push.is_none()
                    || self.access.may_describe(&context, ResourceKind::Subscription, &queue.name.0);
                for job in &mut jobs {
                    job.last_error.take_if(|_| !may_see_errors);
                    if !self.access.is_allowed(&context, Operation::TraceRecord, &job.topic) {
                        (job.key, job.value, job.last_error, job.is_truncated) = (None, None, None, false);
                    }
                }
                let mut unavailable_partitions = Vec::new();
                for topic in image.covered_topics(&queue.settings.topics) {
                    let names = topic
                        .partitions
                        .iter()
                        .map(|partition| format!("{}/{}", topic.name, partition.index));
                    unavailable_partitions.extend(names.filter(|name| !reported.contains(name)));
                }
                Ok(QueueJobPage { jobs, next, unavailable_partitions })
            },
        )
    }

    async fn request_jobs(
        &self,
        leader: wire::ids::BrokerId,
        request: &ListQueueJobsRequest,
    ) -> Result<LeaderJobPage, ApiError> {
        if leader == self.access.broker_id {
            return self.list_local_jobs(request).await;
        }
        self.routing.call_peer_with_timeout(leader, LIST_JOBS, request, NO_WAIT_TIMEOUT).await
    }

    async fn list_local_jobs(&self, request: &ListQueueJobsRequest) -> Result<LeaderJobPage, ApiError> {
        let mut page = LeaderJobPage::default();
        let queue = self.find_queue(&self.access.deps().metadata.image(), &request.queue);
        let Some(task) = queue.and_then(|queue| self.registry.task_handle(queue.id)) else {
            return Ok(page);
        };
        let (reply, response) = oneshot::channel();
        task.send(QueueCommand::ListJobs(parse_query(request)?, reply)).await;
        let (deadline, now_ms) = (Instant::now() + READ_TIMEOUT, self.access.now_ms());
        for (tp, replica, statuses) in response.await.unwrap_or_default() {
            let mut jobs: Vec<_> =
                statuses.into_iter().map(|status| describe_job(&tp, status, now_ms)).collect();
            // An unreadable record is listed without its content.
            drop(timeout_at(deadline, add_contents(&replica, &mut jobs, now_ms)).await);
            page.jobs.extend(jobs);
            page.partitions.push(tp.to_string());
        }
        Ok(page)
    }
}

fn position(job: &QueueJob) -> (&str, u32, u64) {
    (&job.topic, job.partition, job.offset)
}

fn parse_query(request: &ListQueueJobsRequest) -> Result<JobQuery, ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if !request.state.is_empty() && !STATE_NAMES.contains(&request.state.as_str()) {
        return invalid(format!("the state must be one of {}", STATE_NAMES.join(", ")));
    }
    let limit = if request.limit == 0 { DEFAULT_LIMIT } else { request.limit as usize };
    if limit > MAX_LIMIT {
        return invalid(format!("a page can have at most {MAX_LIMIT} jobs, but {limit} were requested"));
    }
    let after = request.after.rsplit_once('@').and_then(|(name, offset)| {
        let (topic, index) = name.rsplit_once('/')?;
        let partition = PartitionIndex(index.parse().ok()?);
        Some((TopicPartition { topic: topic.to_owned(), partition }, offset.parse().ok()?))
    });
    if after.is_none() && !request.after.is_empty() {
        return invalid(
            "`after` must be the `next` value of the previous page, such as orders/3@4711".to_owned(),
        );
    }
    Ok(JobQuery { after, state: request.state.clone(), limit })
}

fn describe_job(tp: &TopicPartition, status: JobStatus, now_ms: i64) -> QueueJob {
    let JobStatus { offset, state, attempts, failures, worker, error } = status;
    let mut job = QueueJob {
        topic: tp.topic.clone(),
        partition: tp.partition.0,
        offset,
        state: state_name(state).to_owned(),
        attempts,
        failures,
        worker: worker.as_deref().map(str::to_owned),
        last_error: error.as_deref().map(str::to_owned),
        ..QueueJob::default()
    };
    match state {
        JobState::Running { since_ms, until_ms } => {
            (job.running_ms, job.lease_until_ms) = (Some(elapsed_ms(since_ms, now_ms)), Some(until_ms))
        }
        JobState::Retrying { due_ms } => job.next_delivery_ms = Some(due_ms.max(now_ms)),
        JobState::Suspect | JobState::Blocked => {}
    }
    job
}

fn elapsed_ms(since_ms: i64, now_ms: i64) -> u64 {
    u64::try_from(now_ms.saturating_sub(since_ms)).unwrap_or(0)
}

/// Adds the key, value and age to the jobs of one partition, which are in offset order.
async fn add_contents(replica: &Replica, jobs: &mut [QueueJob], now_ms: i64) -> Result<(), ApiError> {
    let (offsets, mut done): (Vec<_>, _) = (jobs.iter().map(|job| job.offset).collect(), 0);
    while done < offsets.len() {
        let (records, scanned) = read_offsets(replica, &offsets[done..], MAX_BYTES, READ_TIMEOUT).await?;
        done += scanned.max(1);
        for record in records {
            let Ok(index) = offsets.binary_search(&record.offset.0) else { continue };
            let (job, parts) = (&mut jobs[index], [record.key.as_ref(), record.value.as_ref()]);
            job.age_ms = Some(elapsed_ms(record.timestamp_ms, now_ms));
            job.is_truncated = parts.iter().flatten().any(|part| part.len() > PREVIEW_BYTES);
            [job.key, job.value] = parts.map(|part| part.map(|bytes| preview(bytes)));
        }
    }
    Ok(())
}

/// Copies the start of a key or value, so that its batch can be freed. Text is cut between two characters.
fn preview(bytes: &[u8]) -> Bytes {
    let start = &bytes[..bytes.len().min(PREVIEW_BYTES)];
    let cut =
        str::from_utf8(start).err().filter(|error| error.error_len().is_none() && start.len() < bytes.len());
    Bytes::copy_from_slice(&start[..cut.map_or(start.len(), |error| error.valid_up_to())])
}
