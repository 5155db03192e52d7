//! The REST operation that reads records as a JSON page, as an NDJSON stream or as Server-Sent Events.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{StatusCode, header};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::events::{self, EVENTS};
use super::operation::{Asked, Content, JSON, operations};
use super::query::Parameter;
use super::reader::{Missed, Reading};
use super::record::{RecordDocument, put_line};
use super::search::{CONTAINS, FILTER, HEADER, KEY, PARTITION, SIGN_OF_LIFE, Search, TEXT, Wanted, is_last};
use crate::answer::{Answer, Interrupted, streamed, whole};
use crate::problem::Problem;

/// Default number of records per page.
pub(super) const PAGE: usize = 100;
/// A page ends once its records reach this many bytes.
pub(super) const PAGE_BYTES: usize = 8 << 20;
/// A page with few matches ends after this time, and the next page continues the scan.
const PAGE_WITHIN: Duration = Duration::from_secs(10);
const NDJSON: &str = "application/x-ndjson";

const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "from",
        "Start position: `earliest`, `latest`, an offset, `-100` (the newest 100 records), a time such \
             as `@2026-11-20T10:00Z` or `@-15m`, or the `next` value of a page",
    ),
    Parameter::text("to", "End position (exclusive), in the same syntax as `from`"),
    PARTITION,
    Parameter::number("limit", (1, 10_000), "Maximum number of records (default for a page: 100)"),
    Parameter::text("wait", "How long to wait for a record, for example `5s` (at most 20 seconds)"),
    KEY,
    HEADER,
    CONTAINS,
    TEXT,
    FILTER,
    Parameter::text(
        "last_event_id",
        "Same as the Last-Event-ID header: resume after this event. Overrides `from`",
    ),
];
const HEADERS: &[Parameter] =
    &[Parameter::text("Last-Event-ID", "Resume after this event. Overrides `from`")];

operations! {
    "GET /api/v1/topics/{topic}/messages" "Read records as a page, as an NDJSON stream or as Server-Sent Events"
        => free(read), parameters(PARAMETERS), headers(HEADERS),
        answers(StatusCode::OK, Content::json::<Page>()),
        answers(StatusCode::OK, Content::of::<String>(NDJSON)),
        answers(StatusCode::OK, Content::of::<String>(EVENTS));
}

/// A page of records from a topic.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Page")]
struct Page {
    /// The records, in offset order within a partition and in approximate timestamp order across partitions.
    messages: Vec<RecordDocument>,
    /// The `from` value for the next page, or null if this page reaches the end.
    next: Option<String>,
    /// The `from` value to use later to read records that arrive after this page.
    cursor: String,
    /// Offset ranges that were deleted between the requested position and this page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missed: Vec<Missed>,
}

async fn read(asked: Asked) -> Result<Answer, Problem> {
    let accepted = asked.header(header::ACCEPT.as_str()).unwrap_or_default().to_owned();
    let patience = &asked.call.connection.patience;
    if accepted.contains(EVENTS) {
        patience.streaming();
        return events::answer(Search::of(&asked, true)?).await;
    }
    if accepted.contains(NDJSON) {
        patience.streaming();
        return Ok(lines(Search::of(&asked, false)?.begin().await?));
    }
    let page = page(Search::of(&asked, false)?.begin().await?).await?;
    let mut text = String::new();
    put_line(&mut text, &page);
    Ok(whole(StatusCode::OK, JSON, text))
}

async fn page(mut wanted: Wanted) -> Result<Page, Problem> {
    let (limit, begun) = (wanted.limit.unwrap_or(PAGE), Instant::now());
    let until = begun + wanted.wait;
    let (mut messages, mut missed, mut bytes, mut is_waiting) = (Vec::new(), Vec::new(), 0, false);
    let is_cut = 'reading: loop {
        wanted.pass_over();
        let records = match wanted.reader.next(until).await? {
            Reading::Records(records) => records,
            Reading::Missed(gone) => {
                missed.push(gone);
                continue;
            }
            Reading::CaughtUp if messages.is_empty() && !wanted.wait.is_zero() => {
                is_waiting = true;
                continue;
            }
            Reading::CaughtUp | Reading::Idle | Reading::Done => break false,
        };
        for record in records {
            wanted.progress.pass(&record);
            if !wanted.filter.takes(&record) {
                continue;
            }
            bytes += record.bytes();
            messages.push(RecordDocument::from(&record));
            if messages.len() >= limit || bytes >= PAGE_BYTES {
                break 'reading true;
            }
        }
        if is_waiting && !messages.is_empty() {
            break false;
        }
        if begun.elapsed() >= PAGE_WITHIN.max(wanted.wait) {
            break true;
        }
    };
    let cursor = wanted.progress.cursor();
    let next = (is_cut && wanted.reader.has_more(cursor)).then(|| cursor.to_string());
    Ok(Page { messages, next, cursor: cursor.to_string(), missed })
}

/// Streams the records as NDJSON, one per line, up to the end position.
fn lines(wanted: Wanted) -> Answer {
    let pieces = futures::stream::unfold(Some((wanted, None)), |left| async {
        let (mut wanted, until): (Wanted, Option<Instant>) = left?;
        let begun = Instant::now();
        let until = until.unwrap_or(begun + wanted.wait);
        loop {
            let records = match wanted.next(until).await {
                Ok(Reading::Records(records)) => records,
                Ok(Reading::Missed(_)) => continue,
                Ok(Reading::CaughtUp) if !wanted.wait.is_zero() => continue,
                Ok(Reading::CaughtUp | Reading::Idle | Reading::Done) => return None,
                // Abort the connection so that the client cannot mistake a partial response for a complete
                // one.
                Err(error) => return Some((Err(Interrupted::from(error)), None)),
            };
            let mut text = String::new();
            for record in records.iter().filter(|record| wanted.filter.takes(record)) {
                put_line(&mut text, &RecordDocument::from(record));
                if is_last(&mut wanted.limit) {
                    return Some((Ok(Bytes::from(text)), None));
                }
            }
            if !text.is_empty() {
                return Some((Ok(Bytes::from(text)), Some((wanted, None))));
            }
            if begun.elapsed() >= SIGN_OF_LIFE {
                return Some((Ok(Bytes::from_static(b"\n")), Some((wanted, Some(until)))));
            }
        }
    });
    streamed(StatusCode::OK, NDJSON, pieces.boxed())
}
