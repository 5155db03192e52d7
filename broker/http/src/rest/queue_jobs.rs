//! REST operations to list, retry and cancel the jobs of a queue.

use std::collections::BTreeMap;

use api::{
    CancelJobsRequest, JobActionResponse, JobOutcome, ListQueueJobsRequest, QueueJob, QueueJobPage,
    RetryJobsRequest,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use wire::api_error::ApiError;

use super::framework::json_body_parser;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::record_json::RecordContentDocument;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

/// Maximum number of positions in one request.
const POSITIONS_MAX: usize = 1_000;

const PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "state",
        "Return only jobs in this state: `running`, `retrying`, `suspect`, `blocked` or `waiting`. By \
         default, all but the waiting jobs are returned",
    ),
    ParameterSpec::number("limit", 1, 500, "Maximum number of results (default: 100)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/queues/{queue}/jobs" "List the unfinished jobs of a queue"
        => new(list), parameters(PARAMETERS), long_timeout();
    "POST /api/v1/queues/{queue}/jobs/retry"
        "End the backoff of jobs, or deliver finished jobs again, only to this queue or subscription"
        => with_json_body(retry), long_timeout();
    "POST /api/v1/queues/{queue}/jobs/cancel" "Cancel jobs of a queue or subscription"
        => with_json_body(cancel), long_timeout();
}

/// A page of a queue's jobs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "QueueJobs")]
struct QueueJobPageDocument {
    /// The jobs, ordered by topic, partition and offset.
    jobs: Vec<QueueJobDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
    /// The partitions whose jobs are missing because their leaders did not respond.
    unavailable_partitions: Vec<String>,
    /// The number of jobs in each state, in all available partitions. Filters and paging do not affect it.
    counts: JobCountsDocument,
}

document! {
    /// The number of a queue's jobs in each state.
    #[schemars(rename = "QueueJobCounts")]
    struct JobCountsDocument from counts: BTreeMap<String, u64> {
        /// Jobs that have never been delivered.
        waiting: u64 = count("waiting"),
        /// Jobs that a worker holds.
        running: u64 = count("running"),
        /// Jobs that wait for another attempt.
        retrying: u64 = count("retrying"),
        /// Jobs that wait for a worker that runs them alone.
        suspect: u64 = count("suspect"),
        /// Jobs that wait for an earlier record with their key.
        blocked: u64 = count("blocked"),
    } where {
        let count = |state: &str| counts.get(state).copied().unwrap_or(0);
    }
}

document! {
    /// A record that the queue has not finished. Its name, key, value and error are null unless the caller may
    /// read its topic. Its headers are not included.
    #[schemars(rename = "QueueJob")]
    struct QueueJobDocument from job: QueueJob {
        /// The record's topic.
        topic: String = job.topic,
        /// The record's partition.
        partition: u32 = job.partition,
        /// The record's offset.
        offset: u64 = job.offset,
        /// The value of the record's `job` header.
        name: Option<String> = job.name,
        /// `running`: a worker holds the record. `retrying`: it waits for its backoff or for a worker. `suspect`: it
        /// waits for a worker that runs it alone. `blocked`: it waits for an earlier record with its key.
        /// `waiting`: it has never been delivered.
        state: String = job.state,
        /// Number of deliveries.
        attempts: u32 = job.attempts,
        /// Number of deliveries that count toward the queue's `max_attempts`.
        failures: u32 = job.failures,
        /// The latest worker. Null if it reported no ID, or the partition's leader has changed since.
        worker: Option<String> = job.worker,
        /// The latest error. Null if the partition's leader has changed since.
        last_error: Option<String> = job.last_error,
        /// Milliseconds since the record's timestamp, or null if the record could not be read.
        age_ms: Option<u64> = job.age_ms,
        /// For how many milliseconds the worker has held a running record.
        running_ms: Option<u64> = job.running_ms,
        /// When the lease of a running record expires, as Unix time in milliseconds.
        lease_until_ms: Option<i64> = job.lease_until_ms,
        /// The earliest delivery of a retrying record, as Unix time in milliseconds.
        next_delivery_ms: Option<i64> = job.next_delivery_ms,
        /// True if only the first KiB of the key or the value is included.
        truncated: bool = job.is_truncated,
        #[serde(flatten)]
        content: RecordContentDocument = RecordContentDocument::new(job.key.as_ref(), job.value.as_ref(), &[]),
    }
}

/// The jobs to retry.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "RetryJobs")]
#[serde(deny_unknown_fields)]
struct RetryJobsBody {
    /// Record positions, such as `orders/0@4`.
    #[serde(deserialize_with = "positions")]
    #[schemars(length(min = 1, max = POSITIONS_MAX), extend("examples" = [["orders/0@4"]]))]
    positions: Vec<String>,
    /// Do not deliver finished jobs again (default: false).
    unfinished_only: Option<bool>,
}

/// The jobs to cancel. A worker that holds one of them loses its lease, unless `waiting_only` is set.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "CancelJobs")]
#[serde(deny_unknown_fields)]
struct CancelJobsBody {
    /// Record positions, such as `orders/0@4`, or schedule IDs of delayed records, such as `3@17`.
    #[serde(deserialize_with = "positions")]
    #[schemars(length(min = 1, max = POSITIONS_MAX), extend("examples" = [["orders/0@4"]]))]
    positions: Vec<String>,
    /// Do not cancel the jobs that a worker has or has had (default: false).
    waiting_only: Option<bool>,
}

document! {
    /// The results of retrying or cancelling jobs.
    #[schemars(rename = "JobActionResults")]
    struct JobActionDocument from response: JobActionResponse {
        /// One result for each position, in order.
        results: Vec<JobResultDocument> = response.results.into_iter().map(Into::into).collect(),
        /// Warnings that name the other readers that get a redelivered record.
        warnings: Vec<String> = response.warnings,
    }
}

document! {
    /// The result for one job.
    #[schemars(rename = "JobActionResult")]
    struct JobResultDocument from (position, result): (String, Result<JobOutcome, ApiError>) {
        /// The record's position.
        position: String = position,
        /// `retried`: its backoff has ended. `redelivered`: it was finished, and a copy was written for this queue.
        /// `cancelled`: it is not delivered again. Nothing has changed with `running`, `waiting`, `retrying` and
        /// `finished`. Null if `error` is present.
        outcome: Option<&'static str> = result.as_ref().ok().copied().map(JobOutcome::name),
        /// The state in which the job was cancelled: `delayed` or `waiting` if no worker has had it, `running` or
        /// `retrying`. Absent if it was not cancelled, or the state is unknown.
        #[serde(skip_serializing_if = "Option::is_none")]
        previous_state: Option<&'static str> = result.as_ref().ok().copied().and_then(JobOutcome::previous_state),
        /// Why the request failed for this job.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<ProblemDocument> = result.err().map(ProblemDocument::from),
    }
}

fn positions<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    json_body_parser::bounded_list(deserializer, POSITIONS_MAX, "positions")
}

async fn list(req: RestRequest) -> Result<JsonResponse<QueueJobPageDocument>, HttpProblem> {
    let text = |name| req.query.text(name).unwrap_or_default().to_owned();
    let limit = u32::try_from(req.query.count("limit").unwrap_or(0)).unwrap_or(u32::MAX);
    let request = ListQueueJobsRequest {
        queue: req.path_param("queue"),
        state: text("state"),
        limit,
        after: text("after"),
    };
    let QueueJobPage { jobs, next, unavailable_partitions, counts } =
        req.api.queues.list_queue_jobs(&req.context, request).await?;
    let (jobs, next) =
        (jobs.into_iter().map(Into::into).collect(), Some(next).filter(|next| !next.is_empty()));
    Ok(QueueJobPageDocument { jobs, next, unavailable_partitions, counts: counts.into() }.into())
}

async fn retry(
    req: RestRequest,
    body: RetryJobsBody,
) -> Result<JsonResponse<JobActionDocument>, HttpProblem> {
    let unfinished_only = body.unfinished_only.unwrap_or(false);
    let request =
        RetryJobsRequest { queue: req.path_param("queue"), positions: body.positions, unfinished_only };
    Ok(JobActionDocument::from(req.api.queues.retry_jobs(&req.context, request).await?).into())
}

async fn cancel(
    req: RestRequest,
    body: CancelJobsBody,
) -> Result<JsonResponse<JobActionDocument>, HttpProblem> {
    let waiting_only = body.waiting_only.unwrap_or(false);
    let request =
        CancelJobsRequest { queue: req.path_param("queue"), positions: body.positions, waiting_only };
    Ok(JobActionDocument::from(req.api.queues.cancel_jobs(&req.context, request).await?).into())
}
