//! Dead letters: messages that queues gave up, in topics of their own.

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

/// Ids in one request.
const IDS_MAX: usize = 10_000;
/// Why a message can be given up.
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

/// Topics for dead letters.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Topics")]
struct Topics {
    /// By name.
    topics: Vec<Topic>,
}

document! {
    /// A topic for dead letters.
    #[schemars(rename = "DeadLetterTopic")]
    struct Topic from found: DeadLetterTopic {
        /// Its name.
        topic: String = found.topic,
        /// Dead letters that were neither sent again nor dropped.
        letters: u64 = found.letters,
        /// The queues that give up to it.
        queues: Vec<String> = found.queues,
    }
}

/// Dead letters.
#[derive(Serialize, JsonSchema)]
struct DeadLetters {
    /// The oldest first.
    letters: Vec<Letter>,
    /// `after` of the next page; null = this is the last one.
    next: Option<String>,
}

document! {
    /// A message that was given up.
    #[schemars(rename = "DeadLetter")]
    struct Letter from letter: DeadLetter {
        /// Its place, for example `orders.dlq/0@12`.
        id: String = letter.id,
        /// `attempts`: it failed too often. `expired`: it got too old. `rejected`: a worker said that it can never succeed.
        reason: String = letter.reason,
        /// How often it was handed out.
        attempts: u32 = letter.attempts,
        /// What its last worker said.
        error: String = letter.error,
        /// Where the message is from, for example `orders/3@4711`.
        origin: String = letter.origin,
        /// The queue that gave it up.
        queue: String = letter.queue,
        /// When it was given up.
        time: String = time_text(letter.time_ms),
        /// When it was given up, ms since 1970.
        time_ms: i64 = letter.time_ms,
        #[serde(flatten)]
        content: ContentDocument = ContentDocument::of(record.key.as_ref(), record.value.as_ref(), &record.headers),
    } where {
        let record = letter.record;
    }
}

/// Which dead letters are meant; without any field, all of the topic.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Choice")]
#[serde(deny_unknown_fields)]
struct Choice {
    /// Only these.
    #[serde(default, deserialize_with = "ids")]
    ids: Vec<String>,
    /// Only those of this reason: `attempts`, `expired` or `rejected`.
    reason: Option<String>,
    /// Only messages with this key.
    key: Option<String>,
    /// Only those that were given up since then: `@-1h`, `@2026-11-20T10:00Z`.
    from: Option<String>,
    /// Only those that were given up before then.
    until: Option<String>,
    /// Say how many there are, and change nothing.
    dry_run: Option<bool>,
}

/// What became of dead letters.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SettledLetters")]
struct Settled {
    /// How many were sent again or dropped, or would be.
    letters: u64,
    /// True if nothing was changed.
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

/// The letters that are meant, of the topic that the path names.
fn query(asked: &Asked, choice: Choice) -> Result<LetterQuery, Problem> {
    let time = |text: Option<String>| text.map_or(Ok(0), |text| lookup::time(&asked.api, &text));
    let reason = choice.reason.unwrap_or_default();
    // A misspelt one would mean no letter at all, and nobody would notice.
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
