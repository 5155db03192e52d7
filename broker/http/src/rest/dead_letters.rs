//! REST operations to list, redrive and drop the records in dead-letter topics.

use api::{DeadLetter, DeadLetterQuery, DeadLetterTopicSummary, RedriveOrDropRequest, RedriveOrDropResponse};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use wire::place::time_text;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::{ParameterSpec, quote_input};
use super::framework::{argument_lookup, json_body_parser};
use super::record_json::RecordContentDocument;
use super::schema_conversion::{DECODE, RecordDecoder};
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

/// Maximum number of dead letter IDs in one request.
const IDS_MAX: usize = 10_000;
/// The reasons for which a record can be dead-lettered.
const REASONS: [&str; 3] = ["attempts", "expired", "rejected"];

const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("queue", "Return only the dead letters of this queue or subscription"),
    ParameterSpec::text("reason", "Filter by reason: `attempts`, `expired` or `rejected`"),
    ParameterSpec::text("key", "Return only records with this key"),
    ParameterSpec::text(
        "from",
        "Return only records dead-lettered at or after this time, such as `@-1h` or `@2026-11-20T10:00Z`",
    ),
    ParameterSpec::text("until", "Return only records dead-lettered before this time"),
    ParameterSpec::number("limit", 1, 10_000, "Maximum number of results (default: 100)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
    DECODE,
];

operations! {
    "GET /api/v1/dlq" "List dead-letter topics" => new(list_topics), long_timeout();
    "GET /api/v1/dlq/{topic}/messages" "List dead letters" => new(list_dead_letters), parameters(LIST_PARAMETERS), long_timeout();
    "GET /api/v1/dlq/{topic}" "Deprecated: use `/api/v1/dlq/{topic}/messages`." => new(list_deprecated), parameters(LIST_PARAMETERS), long_timeout();
    "POST /api/v1/dlq/{topic}/redrive" "Redrive dead letters to their source topics"
        => with_json_body(|req, selection| redrive_or_drop(req, selection, true)), long_timeout();
    "POST /api/v1/dlq/{topic}/drop" "Drop dead letters"
        => with_json_body(|req, selection| redrive_or_drop(req, selection, false)), long_timeout();
}

/// The list of dead-letter topics.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Topics")]
struct DeadLetterTopicList {
    /// The topics, sorted by name.
    topics: Vec<DeadLetterTopicDocument>,
}

document! {
    /// A dead-letter topic.
    #[schemars(rename = "DeadLetterTopic")]
    struct DeadLetterTopicDocument from found: DeadLetterTopicSummary {
        /// The topic name.
        topic: String = found.topic,
        /// Number of dead letters that have not been redriven or dropped.
        dead_letters | letters: u64 = found.letters,
        /// The queues that use this dead-letter topic.
        queues: Vec<String> = found.queues,
    }
}

/// A page of dead letters.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeadLetterPage")]
struct DeadLetterPageDocument {
    /// The dead letters by partition, oldest first within each partition.
    dead_letters: Vec<DeadLetterDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

document! {
    /// A dead-lettered record.
    #[schemars(rename = "DeadLetter")]
    struct DeadLetterDocument from letter: DeadLetter {
        /// The position in the dead-letter topic, for example `orders.dlq/0@12`.
        id: String = letter.id,
        /// Why the record was dead-lettered: `attempts` (it reached the maximum number of attempts),
        /// `expired` (it exceeded its TTL) or `rejected` (a worker reported a permanent failure).
        reason: String = letter.reason,
        /// Number of delivery attempts.
        attempts: u32 = letter.attempts,
        /// The error that the last worker reported.
        error: String = letter.error,
        /// The position of the original record, for example `orders/3@4711`.
        origin: String = letter.origin,
        /// The queue that dead-lettered the record.
        queue: String = letter.queue,
        /// When the record was dead-lettered.
        time: String = time_text(letter.time_ms),
        /// When the record was dead-lettered, as Unix time in milliseconds.
        time_ms: i64 = letter.time_ms,
        #[serde(flatten)]
        content: RecordContentDocument = RecordContentDocument::new(record.key.as_ref(), record.value.as_ref(), &record.headers),
    } where {
        let record = letter.record;
    }
}

/// Selects dead letters. If no field is set, all dead letters in the topic are selected.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Choice")]
#[serde(deny_unknown_fields)]
struct DeadLetterSelection {
    /// Select only the dead letters with these IDs. An empty list selects nothing.
    #[serde(default, deserialize_with = "ids", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    ids: Option<Vec<String>>,
    /// Select only the dead letters of this queue or subscription. Other queues and subscriptions then skip the
    /// redriven records, and a webhook gets the original `webhook-id`. Without this field, every reader of the
    /// source topic gets them again.
    #[schemars(length(min = 1))]
    queue: Option<String>,
    /// Select by reason: `attempts`, `expired` or `rejected`.
    reason: Option<String>,
    /// Select only records with this key.
    key: Option<String>,
    /// Select only records dead-lettered at or after this time, such as `@-1h` or `@2026-11-20T10:00Z`.
    from: Option<String>,
    /// Select only records dead-lettered before this time.
    until: Option<String>,
    /// Count the matching dead letters without changing anything.
    dry_run: Option<bool>,
    /// End the request after this many dead letters or after a few seconds, and return `next` if more may remain.
    /// Without this field, the whole selection must finish within the timeout of one request.
    limit: Option<u32>,
    /// Continue the request that returned this `next`. The selection must be the same.
    after: Option<String>,
}

document! {
    /// The result of redriving or dropping dead letters.
    #[schemars(rename = "SettledLetters")]
    struct RedriveOrDropResult from (response, dry_run): (RedriveOrDropResponse, bool) {
        /// Number of dead letters that were redriven or dropped, or that would be in a dry run.
        dead_letters | letters: u64 = response.letters,
        /// True if this was a dry run and nothing was changed.
        dry_run: bool = dry_run,
        /// Warnings that name the other readers that get the redriven records.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String> = response.warnings,
        /// The `after` value of the request that continues this one. Absent if the selection is done.
        #[serde(skip_serializing_if = "Option::is_none")]
        next: Option<String> = Some(response.next).filter(|next| !next.is_empty()),
    }
}

/// Rejects null, which is how some languages encode an empty list.
fn ids<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    json_body_parser::bounded_list(deserializer, IDS_MAX, "ids").map(Some)
}

async fn list_topics(req: RestRequest) -> Result<JsonResponse<DeadLetterTopicList>, HttpProblem> {
    let result = req.api.queues.dead_letters(&req.context, DeadLetterQuery::default()).await?;
    Ok(DeadLetterTopicList { topics: result.topics.into_iter().map(DeadLetterTopicDocument::from).collect() }
        .into())
}

async fn list_dead_letters(req: RestRequest) -> Result<JsonResponse<DeadLetterPageDocument>, HttpProblem> {
    let text = |name| req.query.text(name).map(str::to_owned);
    let selection = DeadLetterSelection {
        ids: None,
        queue: text("queue"),
        reason: text("reason"),
        key: req.query.text_allow_empty("key").map(str::to_owned),
        from: text("from"),
        until: text("until"),
        dry_run: None,
        limit: req.query.count("limit").and_then(|limit| u32::try_from(limit).ok()),
        after: text("after"),
    };
    let query = build_query(&req, selection)?;
    let result = req.api.queues.dead_letters(&req.context, query).await?;
    let next = Some(result.next).filter(|next| !next.is_empty());
    let parts = result
        .letters
        .iter()
        .map(|letter| (&letter.record.key, &letter.record.value, &letter.record.headers[..]))
        .collect();
    let decoded = RecordDecoder::from_request(&req).decode(parts).await;
    let mut letters: Vec<_> = result.letters.into_iter().map(DeadLetterDocument::from).collect();
    letters.iter_mut().zip(decoded).for_each(|(letter, decoded)| letter.content.decoded = decoded);
    Ok(DeadLetterPageDocument { dead_letters: letters, next }.into())
}

document! {
    /// A page of dead letters from the deprecated route.
    // A field alias would send every record twice.
    #[schemars(rename = "DeadLetters")]
    struct DeprecatedDeadLetterPage from page: DeadLetterPageDocument {
        /// The dead letters by partition, oldest first within each partition.
        letters: Vec<DeadLetterDocument> = page.dead_letters,
        /// The cursor of the next page, or null on the last page.
        next: Option<String> = page.next,
    }
}

async fn list_deprecated(req: RestRequest) -> Result<JsonResponse<DeprecatedDeadLetterPage>, HttpProblem> {
    Ok(DeprecatedDeadLetterPage::from(list_dead_letters(req).await?.body).into())
}

/// Builds the query for the selected dead letters in the `{topic}` of the path.
fn build_query(req: &RestRequest, selection: DeadLetterSelection) -> Result<DeadLetterQuery, HttpProblem> {
    let time =
        |text: Option<String>| text.map(|text| argument_lookup::parse_timestamp(&req.api, &text)).transpose();
    // Reject unknown reasons, because a typo would silently match nothing.
    if let Some(reason) = selection.reason.as_deref().filter(|reason| !REASONS.contains(reason)) {
        let message = format!("unknown dead letter reason {}", quote_input(reason));
        return Err(HttpProblem::invalid(message, format!("valid reasons: {}", REASONS.join(", "))));
    }
    // In the query, an empty name selects every queue.
    if selection.queue.as_deref() == Some("") {
        let hint = "name a queue, or omit the field to select the dead letters of all queues";
        return Err(HttpProblem::invalid("the field `queue` is empty", hint));
    }
    Ok(DeadLetterQuery {
        queue: selection.queue.unwrap_or_default(),
        topic: req.path_param("topic"),
        reason: selection.reason.unwrap_or_default(),
        key: selection.key.map(String::into_bytes),
        from_ms: time(selection.from)?.unwrap_or(0),
        // In the query, 0 means unbounded.
        until_ms: time(selection.until)?.map_or(0, |ms| ms.max(1)),
        limit: selection.limit.unwrap_or(0) as usize,
        after: selection.after.unwrap_or_default(),
    })
}

async fn redrive_or_drop(
    req: RestRequest,
    mut selection: DeadLetterSelection,
    redrive: bool,
) -> Result<JsonResponse<RedriveOrDropResult>, HttpProblem> {
    let (ids, dry_run) = (selection.ids.take(), selection.dry_run.unwrap_or(false));
    let request = RedriveOrDropRequest { query: build_query(&req, selection)?, ids, redrive, dry_run };
    let response = req.api.queues.settle_dead_letters(&req.context, request).await?;
    Ok(RedriveOrDropResult::from((response, dry_run)).into())
}
