//! The REST operation that lists the running and retrying records of a queue.

use api::{ListQueueJobsRequest, QueueJob, QueueJobPage};
use schemars::JsonSchema;
use serde::Serialize;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::record_json::RecordContentDocument;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

const PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "state",
        "Return only jobs in this state: `running`, `retrying`, `suspect` or `blocked`",
    ),
    ParameterSpec::number("limit", 1, 500, "Maximum number of results (default: 100)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/queues/{queue}/jobs" "List the running and retrying records of a queue"
        => new(list), parameters(PARAMETERS), long_timeout();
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
}

document! {
    /// A record that has been delivered and is not finished. Its key, value and error are null unless the caller may
    /// read its topic. Its headers are not included.
    #[schemars(rename = "QueueJob")]
    struct QueueJobDocument from job: QueueJob {
        /// The record's topic.
        topic: String = job.topic,
        /// The record's partition.
        partition: u32 = job.partition,
        /// The record's offset.
        offset: u64 = job.offset,
        /// `running`: a worker holds the record. `retrying`: it waits for its backoff or for a worker. `suspect`: it
        /// waits for a worker that runs it alone. `blocked`: it waits for an earlier record with its key.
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

async fn list(req: RestRequest) -> Result<JsonResponse<QueueJobPageDocument>, HttpProblem> {
    let text = |name| req.query.text(name).unwrap_or_default().to_owned();
    let limit = u32::try_from(req.query.count("limit").unwrap_or(0)).unwrap_or(u32::MAX);
    let request = ListQueueJobsRequest {
        queue: req.path_param("queue"),
        state: text("state"),
        limit,
        after: text("after"),
    };
    let QueueJobPage { jobs, next, unavailable_partitions } =
        req.api.queues.list_queue_jobs(&req.context, request).await?;
    let (jobs, next) =
        (jobs.into_iter().map(Into::into).collect(), Some(next).filter(|next| !next.is_empty()));
    Ok(QueueJobPageDocument { jobs, next, unavailable_partitions }.into())
}
