//! Lists the unfinished jobs of a queue, by merging one page from each partition leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::partition::Replica;
use engine::queue::{JobState, JobStatus, OffsetRanges};
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::OwnedRecord;

use super::QueueLayer;
use super::job_listing_types::{ListQueueJobsRequest, QueueJob, QueueJobPage};
use super::receive_settle::{MAX_BYTES, NO_WAIT_TIMEOUT};
use super::record_selector::RecordSelector;
use super::redelivery_headers::parse_position;
use super::runtime::actor::command::{JobQuery, PartitionJobs, QueueCommand};
use super::runtime::actor::job_listing::{STATE_NAMES, WAITING, state_name};
use super::runtime::actor::log_reads::{MAX_READ_BYTES, read_chunk, read_offsets};
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::{Operation, RequestContext, header_text};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 500;
/// The header in which applications name a job.
const NAME_HEADER: &str = "job";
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
    #[prost(btree_map = "string, uint64", tag = "3")]
    counts: BTreeMap<String, u64>,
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
                let mut counts = BTreeMap::from(STATE_NAMES.map(|state| (state.to_owned(), 0)));
                for page in join_all(pages).await.into_iter().flatten() {
                    page.counts
                        .into_iter()
                        .for_each(|(state, count)| *counts.entry(state).or_default() += count);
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
                        (job.key, job.value, job.name, job.last_error) = (None, None, None, None);
                        job.is_truncated = false;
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
                Ok(QueueJobPage { jobs, next, unavailable_partitions, counts })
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
        let Some((task, queue)) = queue.and_then(|queue| Some((self.registry.task_handle(queue.id)?, queue)))
        else {
            return Ok(page);
        };
        let (query, (reply, response)) = (parse_query(request)?, oneshot::channel());
        let (limit, selector) = (query.limit + 1, RecordSelector::new(&queue));
        task.send(QueueCommand::ListJobs(query, reply)).await;
        let (deadline, now_ms) = (Instant::now() + READ_TIMEOUT, self.access.now_ms());
        for PartitionJobs { topic_partition: tp, replica, jobs, counts, not_waiting } in
            response.await.unwrap_or_default()
        {
            let mut jobs: Vec<_> = jobs.into_iter().map(|status| describe_job(&tp, status, now_ms)).collect();
            // An unreadable record is listed without its content.
            drop(timeout_at(deadline, add_contents(&replica, &mut jobs, now_ms)).await);
            page.jobs.extend(jobs);
            if let Some(excluded) = not_waiting {
                let waiting =
                    read_waiting_jobs((&tp, &replica), &excluded, &selector, limit - page.jobs.len(), now_ms);
                let Ok(Ok(waiting)) = timeout_at(deadline, waiting).await else { continue };
                page.jobs.extend(waiting);
            }
            counts
                .into_iter()
                .for_each(|(state, count)| *page.counts.entry(state.to_owned()).or_default() += count);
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
    let after = parse_position(&request.after);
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
            set_content(&mut jobs[index], &record, now_ms);
        }
    }
    Ok(())
}

/// Reads the first `limit` selected records that are not `excluded`.
async fn read_waiting_jobs(
    (tp, replica): (&TopicPartition, &Replica),
    excluded: &OffsetRanges,
    selector: &RecordSelector,
    limit: usize,
    now_ms: i64,
) -> Result<Vec<QueueJob>, ApiError> {
    let (mut jobs, mut from) = (Vec::new(), excluded.range_end(0).unwrap_or(0));
    while jobs.len() < limit && from < replica.last_stable_offset().0 {
        let chunk = read_chunk(replica, from, MAX_READ_BYTES, READ_TIMEOUT).await?;
        let waiting = chunk
            .records
            .iter()
            .filter(|record| !excluded.contains(record.offset.0) && selector.selects(record));
        for record in waiting.take(limit - jobs.len()) {
            let (topic, partition, offset) = (tp.topic.clone(), tp.partition.0, record.offset.0);
            let mut job =
                QueueJob { topic, partition, offset, state: WAITING.to_owned(), ..QueueJob::default() };
            set_content(&mut job, record, now_ms);
            jobs.push(job);
        }
        from = excluded.range_end(chunk.next_offset).unwrap_or(chunk.next_offset).max(from + 1);
        // Cached reads never wait, so the caller's timeout could not fire.
        tokio::task::yield_now().await;
    }
    Ok(jobs)
}

fn set_content(job: &mut QueueJob, record: &OwnedRecord, now_ms: i64) {
    let parts = [record.key.as_ref(), record.value.as_ref()];
    job.age_ms = Some(elapsed_ms(record.timestamp_ms, now_ms));
    job.is_truncated = parts.iter().flatten().any(|part| part.len() > PREVIEW_BYTES);
    [job.key, job.value] = parts.map(|part| part.map(|bytes| preview(bytes)));
    let name = header_text(&record.headers, NAME_HEADER);
    job.name = name.map(|name| name[..name.floor_char_boundary(PREVIEW_BYTES)].to_owned());
}

/// Copies the start of a key or value, so that its batch can be freed. Text is cut between two characters.
fn preview(bytes: &[u8]) -> Bytes {
    let start = &bytes[..bytes.len().min(PREVIEW_BYTES)];
    let cut =
        str::from_utf8(start).err().filter(|error| error.error_len().is_none() && start.len() < bytes.len());
    Bytes::copy_from_slice(&start[..cut.map_or(start.len(), |error| error.valid_up_to())])
}
