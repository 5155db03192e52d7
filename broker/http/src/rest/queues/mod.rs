//! REST operations for queues: groups that deliver each record to one worker at a time.

mod endpoint;
mod settings;
mod standing;

use api::{
    ListQueuesRequest, NamedQueue, PauseQueueRequest, PutQueueRequest, QueueDescription, SeekQueueRequest,
    SoughtPartition,
};
use futures::StreamExt as _;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::lookup;
use super::operation::{Answered, Asked, Content, operations};
use super::query::{DRY_RUN, Parameter};
use crate::document::document;
use crate::problem::{Problem, ProblemDocument};

pub(super) use endpoint::AttemptDocument;
use settings::{NewQueue, QueueChange};
pub(super) use settings::{NewSubscription, SubscriptionChange};
pub(super) use standing::QueueDocument;

/// Default number of queues per page.
const PAGE: usize = 100;
/// Maximum number of queues whose leaders are queried concurrently.
const AT_ONCE: usize = 16;

pub(super) const LIST: &[Parameter] = &[
    Parameter::text("name", "Return only names that contain this text"),
    Parameter::number("limit", (1, 1_000), "Maximum number of results (default: 100)"),
    Parameter::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/queues" "List queues" => new(list), parameters(LIST);
    "POST /api/v1/queues" "Create a queue"
        => taking(|asked, new: NewQueue| create(asked, new.name.clone(), new.into())),
        succeeds_with(StatusCode::CREATED);
    "GET /api/v1/queues/{queue}" "Describe a queue and its backlog" => new(describe);
    "PATCH /api/v1/queues/{queue}" "Update the settings of a queue"
        => taking(|asked, change: QueueChange| update(asked, change.into()));
    "DELETE /api/v1/queues/{queue}" "Delete a queue; its topics are kept" => new(delete), parameters(DRY_RUN);
    "POST /api/v1/queues/{queue}/pause" "Pause delivery" => new(|asked| set_paused(asked, true));
    "POST /api/v1/queues/{queue}/resume" "Resume delivery" => new(|asked| set_paused(asked, false));
    "POST /api/v1/queues/{queue}/seek" "Reset a queue to deliver from a position, skipping everything before it"
        => taking(|asked, Seek { to, topic, dry_run }| go_on(asked, to, topic, dry_run)),
        answers(StatusCode::MULTI_STATUS, Content::json::<Sought>());
}

/// A page of queues.
#[derive(Serialize, JsonSchema)]
struct Queues {
    /// The queues, sorted by name.
    queues: Vec<QueueDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

/// A request to reset the offsets of a queue.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Seek")]
#[serde(deny_unknown_fields)]
struct Seek {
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
pub(super) struct Sought {
    /// One entry per partition.
    offsets: Vec<SoughtOffset>,
    /// True if this was a dry run and nothing was changed.
    dry_run: bool,
}

document! {
    /// The old and new position of a queue in one partition.
    #[schemars(rename = "MovedQueueOffset")]
    struct SoughtOffset from sought: SoughtPartition {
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
pub(super) struct DeletedQueue {
    /// The queue name.
    name: String,
    /// False if this was a dry run.
    deleted: bool,
}

async fn list(asked: Asked) -> Result<Answered<Queues>, Problem> {
    let (queues, next) = page(&asked, false).await?;
    Ok(Queues { queues, next }.into())
}

/// Returns one page of queues (only webhook subscriptions if `push_only` is set), and the `after` value for
/// the next page.
pub(super) async fn page(
    asked: &Asked,
    push_only: bool,
) -> Result<(Vec<QueueDocument>, Option<String>), Problem> {
    let filter = asked.query.text("name").unwrap_or_default().to_owned();
    let found = asked.api.list_queues(&asked.context, ListQueuesRequest { filter, push_only }).await?;
    let (found, next) = asked.query.page(PAGE, found, |one| &one.queue.name.0);
    let described = found.into_iter().map(|one| async {
        let standing = asked.api.describe_queue(&asked.context, one.queue.name.0.clone()).await;
        QueueDocument::in_list(&standing.unwrap_or(one))
    });
    Ok((futures::stream::iter(described).buffered(AT_ONCE).collect().await, next))
}

/// Creates a queue or a subscription. Its `Location` is the request path followed by its name.
pub(super) async fn create(
    asked: Asked,
    name: String,
    request: PutQueueRequest,
) -> Result<Answered<QueueDocument>, Problem> {
    let address = format!("{}/{}", asked.call.head.uri.path().trim_end_matches('/'), in_path(&name));
    let created = asked.api.create_queue(&asked.context, PutQueueRequest { name, ..request }).await?;
    Ok(Answered::created(address, QueueDocument::changed(&asked, &created)?))
}

/// Percent-encodes a name as a path segment, because group names can contain any character.
fn in_path(name: &str) -> String {
    let letter = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    name.bytes().map(letter).collect()
}

/// Describes the queue or subscription in the path. A queue without an endpoint is not a subscription, and
/// must not be modified as one.
async fn found(asked: &Asked) -> Result<QueueDescription, Problem> {
    let (queue, subscription) = (asked.parameter("queue"), asked.parameter("subscription"));
    let found = asked.api.describe_queue(&asked.context, queue + &subscription).await?;
    if !subscription.is_empty() && found.queue.settings.push.is_none() {
        let message = format!("{:?} is a queue, not a subscription: it has no endpoint", found.queue.name.0);
        let hint = "manage it under /api/v1/queues";
        return Err(ApiError::new(ErrorCode::UnknownGroup, message).hint(hint).into());
    }
    Ok(found)
}

/// Returns the name in the path. A subscription is looked up to verify that it is one; a queue needs no
/// lookup.
pub(super) async fn name(asked: &Asked) -> Result<String, Problem> {
    match asked.parameter("queue") {
        name if name.is_empty() => Ok(found(asked).await?.queue.name.0.clone()),
        name => Ok(name),
    }
}

pub(super) async fn describe(asked: Asked) -> Result<Answered<QueueDocument>, Problem> {
    Ok(QueueDocument::from(&found(&asked).await?).into())
}

pub(super) async fn update(
    asked: Asked,
    request: PutQueueRequest,
) -> Result<Answered<QueueDocument>, Problem> {
    let request = PutQueueRequest { name: name(&asked).await?, ..request };
    Ok(QueueDocument::changed(&asked, &asked.api.update_queue(&asked.context, request).await?)?.into())
}

pub(super) async fn delete(asked: Asked) -> Result<Answered<DeletedQueue>, Problem> {
    let (name, dry_run) = (name(&asked).await?, asked.query.flag("dry_run"));
    asked.api.delete_queue(&asked.context, NamedQueue { name: name.clone(), dry_run }).await?;
    Ok(DeletedQueue { name, deleted: !dry_run }.into())
}

pub(super) async fn set_paused(asked: Asked, paused: bool) -> Result<Answered<QueueDocument>, Problem> {
    let request = PauseQueueRequest { name: name(&asked).await?, paused };
    Ok(QueueDocument::from(&asked.api.pause_queue(&asked.context, request).await?).into())
}

/// Resets the offsets of a queue and returns the new positions. Fails only if the reset failed for every
/// partition.
pub(super) async fn go_on(
    asked: Asked,
    to: String,
    topic: Option<String>,
    dry_run: Option<bool>,
) -> Result<Answered<Sought>, Problem> {
    let (to, dry_run) = (lookup::target(&asked.api, &to)?, dry_run.unwrap_or(false));
    let (name, topic) = (name(&asked).await?, topic.unwrap_or_default());
    let request = SeekQueueRequest { name, topic, to, dry_run };
    let sought = asked.api.seek_queue(&asked.context, request).await?;
    let failed = sought.iter().filter_map(|one| one.result.as_ref().err()).collect::<Vec<_>>();
    if let Some(first) = failed.first().filter(|_| failed.len() == sought.len()) {
        return Err(Problem::from((*first).clone()));
    }
    let status = if failed.is_empty() { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    let offsets = sought.into_iter().map(SoughtOffset::from).collect();
    Ok(Answered { status, header: None, body: Sought { offsets, dry_run } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::decoded;

    #[test]
    fn any_name_fits_into_an_address() {
        for name in ["billing", "a/b ä?#%", ".."] {
            let part = in_path(name);
            assert!(!part.contains('/') && decoded(&part).as_deref() == Some(name), "{part}");
        }
    }
}
