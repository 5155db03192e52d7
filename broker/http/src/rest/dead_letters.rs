//! REST operations to list, redrive and drop the records in dead-letter topics.

use api::{DeadLetter, DeadLetterTopic, LetterQuery, SettleLettersRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use wire::place::time_text;

use super::operation::{Answered, Asked, operations};
use super::query::{Parameter, shown};
use super::record::ContentDocument;
use super::{body, lookup};
use crate::document::document;
use crate::problem::Problem;

/// Maximum number of dead letter IDs in one request.
const IDS_MAX: usize = 10_000;
/// The reasons for which a record can be dead-lettered.
const REASONS: [&str; 3] = ["attempts", "expired", "rejected"];

const CHOICE: &[Parameter] = &[
    Parameter::text("reason", "Filter by reason: `attempts`, `expired` or `rejected`"),
    Parameter::text("key", "Return only records with this key"),
    Parameter::text(
        "from",
        "Return only records dead-lettered at or after this time, such as `@-1h` or `@2026-11-20T10:00Z`",
    ),
    Parameter::text("until", "Return only records dead-lettered before this time"),
    Parameter::number("limit", (1, 10_000), "Maximum number of results (default: 100)"),
    Parameter::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/dlq" "List dead-letter topics" => new(topics), patient();
    "GET /api/v1/dlq/{topic}" "List dead letters" => new(letters), parameters(CHOICE), patient();
    "POST /api/v1/dlq/{topic}/redrive" "Redrive dead letters to their source topics"
        => taking(|asked, choice| settle(asked, choice, true)), patient();
    "POST /api/v1/dlq/{topic}/drop" "Drop dead letters"
        => taking(|asked, choice| settle(asked, choice, false)), patient();
}

/// The list of dead-letter topics.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Topics")]
struct Topics {
    /// The topics, sorted by name.
    topics: Vec<Topic>,
}

document! {
    /// A dead-letter topic.
    #[schemars(rename = "DeadLetterTopic")]
    struct Topic from found: DeadLetterTopic {
        /// The topic name.
        topic: String = found.topic,
        /// Number of dead letters that have not been redriven or dropped.
        letters: u64 = found.letters,
        /// The queues that use this dead-letter topic.
        queues: Vec<String> = found.queues,
    }
}

/// A page of dead letters.
#[derive(Serialize, JsonSchema)]
struct DeadLetters {
    /// The dead letters, oldest first.
    letters: Vec<Letter>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

document! {
    /// A dead-lettered record.
    #[schemars(rename = "DeadLetter")]
    struct Letter from letter: DeadLetter {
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
        content: ContentDocument = ContentDocument::of(record.key.as_ref(), record.value.as_ref(), &record.headers),
    } where {
        let record = letter.record;
    }
}

/// Selects dead letters. If no field is set, all dead letters in the topic are selected.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Choice")]
#[serde(deny_unknown_fields)]
struct Choice {
    /// Select only the dead letters with these IDs.
    #[serde(default, deserialize_with = "ids")]
    ids: Vec<String>,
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
}

/// The result of redriving or dropping dead letters.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SettledLetters")]
struct Settled {
    /// Number of dead letters that were redriven or dropped, or that would be in a dry run.
    letters: u64,
    /// True if this was a dry run and nothing was changed.
    dry_run: bool,
}

fn ids<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    body::list(deserializer, IDS_MAX, "ids")
}

async fn topics(asked: Asked) -> Result<Answered<Topics>, Problem> {
    let found = asked.api.dead_letters(&asked.context, LetterQuery::default()).await?;
    Ok(Topics { topics: found.topics.into_iter().map(Topic::from).collect() }.into())
}

async fn letters(asked: Asked) -> Result<Answered<DeadLetters>, Problem> {
    let text = |name| asked.query.text(name).map(str::to_owned);
    let choice = Choice {
        ids: Vec::new(),
        reason: text("reason"),
        key: asked.query.given("key").map(str::to_owned),
        from: text("from"),
        until: text("until"),
        dry_run: None,
    };
    let (limit, after) = (asked.query.count("limit").unwrap_or(0), text("after").unwrap_or_default());
    let query = LetterQuery { limit, after, ..query(&asked, choice)? };
    let found = asked.api.dead_letters(&asked.context, query).await?;
    let next = Some(found.next).filter(|next| !next.is_empty());
    Ok(DeadLetters { letters: found.letters.into_iter().map(Letter::from).collect(), next }.into())
}

/// Builds the query for the selected dead letters in the `{topic}` of the path.
fn query(asked: &Asked, choice: Choice) -> Result<LetterQuery, Problem> {
    let time = |text: Option<String>| text.map_or(Ok(0), |text| lookup::time(&asked.api, &text));
    let reason = choice.reason.unwrap_or_default();
    // Reject unknown reasons, because a typo would silently match nothing.
    if !reason.is_empty() && !REASONS.contains(&reason.as_str()) {
        let message = format!("unknown dead letter reason {}", shown(&reason));
        return Err(Problem::invalid(message, format!("valid reasons: {}", REASONS.join(", "))));
    }
    Ok(LetterQuery {
        topic: asked.parameter("topic"),
        reason,
        key: choice.key.map(String::into_bytes),
        from_ms: time(choice.from)?,
        until_ms: time(choice.until)?,
        ..LetterQuery::default()
    })
}

async fn settle(asked: Asked, mut choice: Choice, redrive: bool) -> Result<Answered<Settled>, Problem> {
    let (ids, dry_run) = (std::mem::take(&mut choice.ids), choice.dry_run.unwrap_or(false));
    let request = SettleLettersRequest { query: query(&asked, choice)?, ids, redrive, dry_run };
    let letters = asked.api.settle_dead_letters(&asked.context, request).await?;
    Ok(Settled { letters, dry_run }.into())
}
