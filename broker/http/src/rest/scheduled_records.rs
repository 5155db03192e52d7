//! REST operations that list and cancel delayed records, which are waiting for their delivery time.

use api::{ListScheduledRecordsQuery, ScheduledRecord};
use schemars::JsonSchema;
use serde::Serialize;
use wire::place::time_text;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::record_json::RecordContentDocument;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("topic", "Return only records for this topic"),
    ParameterSpec::number("limit", 1, 10_000, "Maximum number of results (default: 100)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/schedules" "List delayed records"
        => new(list), parameters(LIST_PARAMETERS), long_timeout();
    "DELETE /api/v1/schedules/{schedule}" "Cancel a delayed record"
        => new(cancel), long_timeout();
}

/// A page of delayed records.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Schedules")]
struct ScheduledRecordPageDocument {
    /// The records, earliest delivery time first.
    messages: Vec<DelayedRecordDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
    /// Total number of delayed records.
    waiting: u64,
}

document! {
    /// A delayed record that is waiting for its delivery time.
    #[schemars(rename = "ScheduledMessage")]
    struct DelayedRecordDocument from scheduled: ScheduledRecord {
        /// The schedule ID, which is used to cancel the record.
        id: String = scheduled.id,
        /// The destination topic.
        topic: String = scheduled.topic,
        /// When the record appears in the topic.
        deliver_at: String = time_text(scheduled.deliver_at_ms),
        /// When the record appears in the topic, as Unix time in milliseconds.
        deliver_at_ms: i64 = scheduled.deliver_at_ms,
        /// Why the topic would reject the record with its current settings, or null if it would accept it.
        error: Option<String> = scheduled.error.map(|error| error.message),
        #[serde(flatten)]
        content: RecordContentDocument = RecordContentDocument::new(record.key.as_ref(), record.value.as_ref(), &record.headers),
    } where {
        let record = scheduled.record;
    }
}

/// The result of cancelling a delayed record.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CancelledMessage")]
struct CancelScheduledResult {
    /// The schedule ID.
    id: String,
    /// Always true.
    cancelled: bool,
}

async fn list(req: RestRequest) -> Result<JsonResponse<ScheduledRecordPageDocument>, HttpProblem> {
    let text = |name| req.query.text(name).unwrap_or_default().to_owned();
    let (topic, after) = (text("topic"), text("after"));
    let query = ListScheduledRecordsQuery { topic, limit: req.query.count("limit").unwrap_or(0), after };
    let page = req.api.queues.list_scheduled(&req.context, query).await?;
    let next = Some(page.next).filter(|next| !next.is_empty());
    let messages = page.records.into_iter().map(DelayedRecordDocument::from).collect();
    Ok(ScheduledRecordPageDocument { messages, next, waiting: page.waiting }.into())
}

async fn cancel(req: RestRequest) -> Result<JsonResponse<CancelScheduledResult>, HttpProblem> {
    let id = req.path_param("schedule");
    req.api.queues.cancel_scheduled(&req.context, id.clone()).await?;
    Ok(CancelScheduledResult { id, cancelled: true }.into())
}
