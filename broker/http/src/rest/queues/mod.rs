//! REST operations for queues: groups that deliver each record to one worker at a time.

mod create_update_bodies;
mod queue_documents;
mod rate_input;
mod webhook_status_documents;

use api::{
    ClaimKind, DeleteQueueRequest, ListQueuesRequest, PartitionSeekResult, PauseQueueRequest,
    PutQueueRequest, QueueDescription, SeekQueueRequest,
};
use futures::StreamExt as _;
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::framework::argument_lookup;
use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::{DRY_RUN, ParameterSpec};
use super::framework::warning_header::warn;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

use create_update_bodies::{NewQueue, QueueChange};
pub(crate) use create_update_bodies::{NewSubscription, SubscriptionChange, given};
pub(crate) use queue_documents::QueueDocument;
pub(crate) use webhook_status_documents::WebhookAttemptDocument;

/// Default number of queues per page.
const DEFAULT_PAGE_SIZE: usize = 100;
/// Maximum number of queues whose leaders are queried concurrently.
const MAX_CONCURRENT_DESCRIBES: usize = 16;

pub(crate) const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("name", "Return only names that contain this text"),
    ParameterSpec::number("limit", 1, 1_000, "Maximum number of results (default: 100)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
];

const QUEUE_LIST_PARAMETERS: &[ParameterSpec] = &[
    LIST_PARAMETERS[0],
    LIST_PARAMETERS[1],
    LIST_PARAMETERS[2],
    ParameterSpec::flag("workers_only", "Omit webhook subscriptions and routes").non_empty(),
];

operations! {
    "GET /api/v1/queues" "List queues" => new(list), parameters(QUEUE_LIST_PARAMETERS);
    "POST /api/v1/queues" "Create a queue"
        => with_json_body(|req, new: NewQueue| create(req, new.name.clone(), new.try_into())),
        succeeds_with(StatusCode::CREATED);
    "GET /api/v1/queues/{queue}" "Describe a queue and its backlog" => new(describe);
    "PATCH /api/v1/queues/{queue}" "Update the settings of a queue"
        => with_json_body(|req, change: QueueChange| update(req, change.try_into()));
    "DELETE /api/v1/queues/{queue}" "Delete a queue; its topics are kept" => new(delete), parameters(DRY_RUN);
    "POST /api/v1/queues/{queue}/pause" "Pause delivery" => new(|req| set_paused(req, true));
    "POST /api/v1/queues/{queue}/resume" "Resume delivery" => new(|req| set_paused(req, false));
    "POST /api/v1/queues/{queue}/seek" "Reset a queue's offsets to a position; earlier records are skipped"
        => with_json_body(|req, SeekBody { to, topic, dry_run }| seek(req, to, topic, dry_run)),
        responds_with(StatusCode::MULTI_STATUS, BodySchema::json::<QueueSeekResponse>());
}

/// A page of queues.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Queues")]
struct QueuePageDocument {
    /// The queues, sorted by name.
    queues: Vec<QueueDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

/// A request to reset the offsets of a queue.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Seek")]
#[serde(deny_unknown_fields)]
struct SeekBody {
    /// The new position: `earliest`, `latest`, an offset, `-100` (100 records before the end), or a time such
    /// as `@2026-11-20T10:00Z` or `@-15m`.
    to: String,
    /// Reset only this topic. By default, all of the queue's topics are reset.
    topic: Option<String>,
    /// Return the result without changing anything.
    dry_run: Option<bool>,
}

/// The result of resetting the offsets of a queue.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MovedQueue")]
pub(crate) struct QueueSeekResponse {
    /// One entry per partition.
    offsets: Vec<PartitionSeekDocument>,
    /// True if this was a dry run and nothing was changed.
    dry_run: bool,
}

document! {
    /// The old and new position of a queue in one partition.
    #[schemars(rename = "MovedQueueOffset")]
    struct PartitionSeekDocument from sought: PartitionSeekResult {
        /// The topic name.
        topic: String = sought.topic,
        /// The partition index.
        partition: u32 = sought.partition.0,
        /// The offset of the first unacknowledged record before the reset, or null if the reset failed.
        from: Option<u64> = moved.map(|moved| moved.before.unwrap_or(moved.log_start).0),
        /// The offset of the first record that is delivered after the reset.
        to: Option<u64> = moved.map(|moved| moved.after.0),
        /// Why the reset failed for this partition.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<ProblemDocument> = sought.result.err().map(ProblemDocument::from),
    } where {
        let moved = sought.result.as_ref().ok();
    }
}

/// The result of deleting a queue.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeletedQueue")]
pub(crate) struct DeleteQueueResultDocument {
    /// The queue name.
    name: String,
    /// False if this was a dry run.
    deleted: bool,
}

async fn list(req: RestRequest) -> Result<JsonResponse<QueuePageDocument>, HttpProblem> {
    let (queues, next) = list_page(&req, false).await?;
    Ok(QueuePageDocument { queues, next }.into())
}

/// Returns one page of queues (only webhook subscriptions if `push_only` is set), and the `after` value for
/// the next page.
pub(crate) async fn list_page(
    req: &RestRequest,
    push_only: bool,
) -> Result<(Vec<QueueDocument>, Option<String>), HttpProblem> {
    let filter = req.query.text("name").unwrap_or_default().to_owned();
    let mut queues =
        req.api.queues.list_queues(&req.context, ListQueuesRequest { filter, push_only }).await?;
    if !push_only && req.query.flag("workers_only") {
        queues.retain(|entry| entry.queue.settings.push.is_none());
    }
    let (queues, next) = req.query.paginate(DEFAULT_PAGE_SIZE, queues, |entry| &entry.queue.name.0);
    let described = queues.into_iter().map(|entry| async {
        let detailed = req.api.queues.describe_queue(&req.context, entry.queue.name.0.clone()).await;
        QueueDocument::summary(&detailed.unwrap_or(entry))
    });
    Ok((futures::stream::iter(described).buffered(MAX_CONCURRENT_DESCRIBES).collect().await, next))
}

/// Creates a queue or a subscription. Its `Location` is the request path followed by its name.
pub(crate) async fn create(
    req: RestRequest,
    name: String,
    request: Result<PutQueueRequest, HttpProblem>,
) -> Result<JsonResponse<QueueDocument>, HttpProblem> {
    let location =
        format!("{}/{}", req.http_request.head.uri.path().trim_end_matches('/'), encode_path_segment(&name));
    let request = PutQueueRequest { name, ..request? };
    let dry_run = request.dry_run;
    let created = req.api.queues.create_queue(&req.context, request).await?;
    Ok(JsonResponse::created(location, QueueDocument::from_change(&req, &created, dry_run)?))
}

/// Percent-encodes a name as a path segment, because group names can contain any character.
fn encode_path_segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Describes the queue or subscription in the path. A queue without an endpoint is not a subscription, and
/// must not be modified as one.
async fn load_queue(req: &RestRequest) -> Result<QueueDescription, HttpProblem> {
    let (queue, subscription) = (req.path_param("queue"), req.path_param("subscription"));
    let description = req.api.queues.describe_queue(&req.context, queue + &subscription).await?;
    if !subscription.is_empty() && description.queue.settings.push.is_none() {
        let message =
            format!("{:?} is a queue, not a subscription: it has no endpoint", description.queue.name.0);
        let hint = "manage it under /api/v1/queues";
        return Err(ApiError::new(ErrorCode::UnknownGroup, message).hint(hint).into());
    }
    Ok(description)
}

/// Returns the name in the path. A subscription is looked up to verify that it is one; a queue needs no
/// lookup.
pub(crate) async fn resolve_name(req: &RestRequest) -> Result<String, HttpProblem> {
    match req.path_param("queue") {
        name if name.is_empty() => Ok(load_queue(req).await?.queue.name.0.clone()),
        name => Ok(name),
    }
}

pub(crate) async fn describe(req: RestRequest) -> Result<JsonResponse<QueueDocument>, HttpProblem> {
    Ok(QueueDocument::from(&load_queue(&req).await?).into())
}

pub(crate) async fn update(
    req: RestRequest,
    request: Result<PutQueueRequest, HttpProblem>,
) -> Result<JsonResponse<QueueDocument>, HttpProblem> {
    let request = PutQueueRequest { name: resolve_name(&req).await?, ..request? };
    let dry_run = request.dry_run;
    let changes_endpoint = request.update.push.is_some() && !dry_run;
    let owners = req.api.access.owner_warning(&[ClaimKind::Queue.named(&request.name)]);
    let updated = req.api.queues.update_queue(&req.context, request).await?;
    warn(owners.filter(|_| changes_endpoint));
    Ok(QueueDocument::from_change(&req, &updated, dry_run)?.into())
}

pub(crate) async fn delete(req: RestRequest) -> Result<JsonResponse<DeleteQueueResultDocument>, HttpProblem> {
    let (name, dry_run) = (resolve_name(&req).await?, req.query.flag("dry_run"));
    let owners = req.api.access.owner_warning(&[ClaimKind::Queue.named(&name)]);
    req.api
        .queues
        .delete_queue(&req.context, DeleteQueueRequest { name: name.clone(), dry_run, if_unused: false })
        .await?;
    warn(owners.filter(|_| !dry_run));
    Ok(DeleteQueueResultDocument { name, deleted: !dry_run }.into())
}

pub(crate) async fn set_paused(
    req: RestRequest,
    paused: bool,
) -> Result<JsonResponse<QueueDocument>, HttpProblem> {
    let request = PauseQueueRequest { name: resolve_name(&req).await?, paused };
    Ok(QueueDocument::from(&req.api.queues.pause_queue(&req.context, request).await?).into())
}

/// Resets the offsets of a queue and returns the new positions. Fails only if the reset failed for every
/// partition.
pub(crate) async fn seek(
    req: RestRequest,
    to: String,
    topic: Option<String>,
    dry_run: Option<bool>,
) -> Result<JsonResponse<QueueSeekResponse>, HttpProblem> {
    let (to, dry_run) = (argument_lookup::parse_reset_target(&req.api, &to)?, dry_run.unwrap_or(false));
    if topic.as_deref() == Some("") {
        return Err(HttpProblem::invalid(
            "the field `topic` is empty",
            "name a topic, or omit the field to select all topics",
        ));
    }
    let (name, topic) = (resolve_name(&req).await?, topic.unwrap_or_default());
    let request = SeekQueueRequest { name, topic, to, dry_run };
    let results = req.api.queues.seek_queue(&req.context, request).await?;
    let failed = results.iter().filter_map(|entry| entry.result.as_ref().err()).collect::<Vec<_>>();
    if let Some(first) = failed.first().filter(|_| failed.len() == results.len()) {
        return Err(HttpProblem::from((*first).clone()));
    }
    let status = if failed.is_empty() { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    let offsets = results.into_iter().map(PartitionSeekDocument::from).collect();
    Ok(JsonResponse { status, header: None, body: QueueSeekResponse { offsets, dry_run } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::percent_decode;

    #[test]
    fn any_name_round_trips_as_a_path_segment() {
        for name in ["billing", "a/b ä?#%", ".."] {
            let segment = encode_path_segment(name);
            assert!(!segment.contains('/') && percent_decode(&segment).as_deref() == Some(name), "{segment}");
        }
    }
}
