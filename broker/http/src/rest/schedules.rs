//! Messages that wait until it is time to appear in their topics.

use api::{ScheduledQuery, ScheduledRecord};
use schemars::JsonSchema;
use serde::Serialize;
use wire::place::time_text;

use super::operation::{Answered, Asked, operations};
use super::query::Parameter;
use super::record::ContentDocument;
use crate::document::document;
use crate::problem::Problem;

const LIST: &[Parameter] = &[
    Parameter::text("topic", "Return only records for this topic"),
    Parameter::number("limit", (1, 10_000), "Maximum number of results (default: 100)"),
    Parameter::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/schedules" "List delayed records"
        => new(list), parameters(LIST), patient();
    "DELETE /api/v1/schedules/{schedule}" "Cancel a delayed record"
        => new(cancel), patient();
}

/// Messages that wait for their time.
#[derive(Serialize, JsonSchema)]
struct Schedules {
    /// Those that come first stand first.
    messages: Vec<Scheduled>,
    /// `after` of the next page; null = this is the last one.
    next: Option<String>,
    /// How many wait in all.
    waiting: u64,
}

document! {
    /// A message that waits for its time.
    #[schemars(rename = "ScheduledMessage")]
    struct Scheduled from scheduled: ScheduledRecord {
        /// What it is cancelled by.
        id: String = scheduled.id,
        /// The topic that it is for.
        topic: String = scheduled.topic,
        /// When it appears there.
        deliver_at: String = time_text(scheduled.deliver_at_ms),
        /// When it appears there, ms since 1970.
        deliver_at_ms: i64 = scheduled.deliver_at_ms,
        /// Why the topic, with its current settings, rejects the message; null if it does not.
        error: Option<String> = scheduled.error.map(|error| error.message),
        #[serde(flatten)]
        content: ContentDocument = ContentDocument::of(record.key.as_ref(), record.value.as_ref(), &record.headers),
    } where {
        let record = scheduled.record;
    }
}

/// A message that will not appear.
#[derive(Serialize, JsonSchema)]
struct CancelledMessage {
    /// What it was cancelled by.
    id: String,
    /// Always true.
    cancelled: bool,
}

async fn list(asked: Asked) -> Result<Answered<Schedules>, Problem> {
    let text = |name| asked.query.text(name).unwrap_or_default().to_owned();
    let (topic, after) = (text("topic"), text("after"));
    let query = ScheduledQuery { topic, limit: asked.query.count("limit").unwrap_or(0), after };
    let found = asked.api.scheduled(&asked.context, query).await?;
    let next = Some(found.next).filter(|next| !next.is_empty());
    let messages = found.records.into_iter().map(Scheduled::from).collect();
    Ok(Schedules { messages, next, waiting: found.waiting }.into())
}

async fn cancel(asked: Asked) -> Result<Answered<CancelledMessage>, Problem> {
    let id = asked.parameter("schedule");
    asked.api.cancel_scheduled(&asked.context, id.clone()).await?;
    Ok(CancelledMessage { id, cancelled: true }.into())
}
