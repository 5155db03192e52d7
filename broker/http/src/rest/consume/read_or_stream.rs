//! The REST operation that reads records as a JSON page, as an NDJSON stream or as Server-Sent Events.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{StatusCode, header};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::multi_partition_reader::{DeletedUnreadRange, ReadEvent};
use super::read_session::{
    CONTAINS, FILTER, HEADER, KEEP_ALIVE_INTERVAL, KEY, PARTITION, ReadOptions, ReadSession, TEXT,
    count_toward_limit,
};
use super::sse::{self, EVENT_STREAM};
use crate::problem_json::HttpProblem;
use crate::response::{HttpResponse, NDJSON, ResponseBodyStreamError, full_response, streaming_response};
use crate::rest::framework::operation_definition::{BodySchema, JSON, RestRequest, operations};
use crate::rest::framework::query_params::ParameterSpec;
use crate::rest::record_json::{RecordDocument, append_json_line};
use crate::rest::schema_conversion::{DECODE, DECODE_CHUNK_RECORDS};

/// Default number of records per page.
pub(crate) const DEFAULT_PAGE_SIZE: usize = 100;
/// A page ends once its records reach this many bytes.
pub(crate) const MAX_PAGE_BYTES: usize = 8 << 20;
/// A page with few matches ends after this time, and the next page continues the scan.
const PAGE_TIME_BUDGET: Duration = Duration::from_secs(10);

const PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "from",
        "Start position: `earliest`, `latest`, an offset, `-100` (the newest 100 records), a time such \
             as `@2026-11-20T10:00Z` or `@-15m`, or the `next` value of a page",
    ),
    ParameterSpec::text("to", "End position (exclusive), in the same syntax as `from`"),
    PARTITION,
    ParameterSpec::number("limit", 1, 10_000, "Maximum number of records (default for a page: 100)"),
    ParameterSpec::text("wait", "How long to wait for a record, for example `5s` (at most 20 seconds)"),
    KEY,
    HEADER,
    CONTAINS,
    TEXT,
    FILTER,
    DECODE,
    ParameterSpec::text(
        "last_event_id",
        "Same as the Last-Event-ID header: resume after this event. Overrides `from`",
    ),
];
const HEADERS: &[ParameterSpec] =
    &[ParameterSpec::text("Last-Event-ID", "Resume after this event. Overrides `from`")];

operations! {
    "GET /api/v1/topics/{topic}/messages" "Read records as a page, as an NDJSON stream or as Server-Sent Events"
        => raw(read), parameters(PARAMETERS), headers(HEADERS),
        responds_with(StatusCode::OK, BodySchema::json::<RecordPage>()),
        responds_with(StatusCode::OK, BodySchema::new::<String>(NDJSON)),
        responds_with(StatusCode::OK, BodySchema::new::<String>(EVENT_STREAM));
}

/// A page of records from a topic.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Page")]
struct RecordPage {
    /// The records, in offset order within a partition and in approximate timestamp order across partitions.
    messages: Vec<RecordDocument>,
    /// The `from` value for the next page, or null if this page reaches the end.
    next: Option<String>,
    /// The `from` value to use later to read records that arrive after this page.
    cursor: String,
    /// Offset ranges that were deleted between the requested position and this page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missed: Vec<DeletedUnreadRange>,
}

async fn read(req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    let accepted = req.header(header::ACCEPT.as_str()).unwrap_or_default().to_owned();
    let timeouts = &req.http_request.connection.timeouts;
    if accepted.contains(EVENT_STREAM) {
        timeouts.mark_streaming();
        return sse::sse_response(ReadOptions::from_request(&req, true)?).await;
    }
    if accepted.contains(NDJSON) {
        timeouts.mark_streaming();
        return Ok(ndjson_response(ReadOptions::from_request(&req, false)?.open_session().await?));
    }
    let page = read_page(ReadOptions::from_request(&req, false)?.open_session().await?).await?;
    let mut text = String::new();
    append_json_line(&mut text, &page);
    Ok(full_response(StatusCode::OK, JSON, text))
}

async fn read_page(mut session: ReadSession) -> Result<RecordPage, HttpProblem> {
    let (limit, started) = (session.limit.unwrap_or(DEFAULT_PAGE_SIZE), Instant::now());
    let deadline = started + session.wait;
    let (mut messages, mut missed, mut bytes, mut is_waiting) = (Vec::new(), Vec::new(), 0, false);
    let memory = session.reader.response_memory().cloned();
    let mut _charged_records = None;
    let is_truncated = 'reading: loop {
        session.skip_filtered();
        let mut records = match session.reader.next(deadline).await? {
            ReadEvent::Records(records) => VecDeque::from(records),
            ReadEvent::MissedRange(range) => {
                missed.push(range);
                continue;
            }
            ReadEvent::CaughtUp if messages.is_empty() && !session.wait.is_zero() => {
                is_waiting = true;
                continue;
            }
            ReadEvent::CaughtUp | ReadEvent::Idle | ReadEvent::Done => break false,
        };
        while !records.is_empty() {
            let chunk = session.decoder.decode_chunk(&mut records, DECODE_CHUNK_RECORDS).await;
            for record in &chunk {
                session.cursor_tracker.advance_past(record);
                if session.filter.matches(record) {
                    bytes += record.estimated_size();
                    messages.push(RecordDocument::from(record));
                }
                if messages.len() >= limit || bytes >= MAX_PAGE_BYTES {
                    break 'reading true;
                }
            }
        }
        if is_waiting && !messages.is_empty() {
            break false;
        }
        let is_memory_short = memory.as_ref().is_some_and(|memory| !memory.may_grow(bytes));
        if is_memory_short || started.elapsed() >= PAGE_TIME_BUDGET.max(session.wait) {
            break true;
        }
        _charged_records = memory.as_ref().and_then(|memory| memory.charge_partial_message(bytes));
    };
    let cursor = session.cursor_tracker.cursor();
    let next = (is_truncated && session.reader.has_more(cursor)).then(|| cursor.to_string());
    Ok(RecordPage { messages, next, cursor: cursor.to_string(), missed })
}

/// Streams the records as NDJSON, one per line, up to the end position.
fn ndjson_response(session: ReadSession) -> HttpResponse {
    let chunks = futures::stream::unfold(Some((session, None)), |state| async {
        let (mut session, deadline): (ReadSession, Option<Instant>) = state?;
        let started = Instant::now();
        let deadline = deadline.unwrap_or(started + session.wait);
        loop {
            let records = match session.next(deadline).await {
                Ok(ReadEvent::Records(records)) => records,
                Ok(ReadEvent::MissedRange(_)) => continue,
                Ok(ReadEvent::CaughtUp) if !session.wait.is_zero() => continue,
                Ok(ReadEvent::CaughtUp | ReadEvent::Idle | ReadEvent::Done) => return None,
                // The stream waits for as long as other slow clients hold the memory for responses.
                Err(error) if error.code == ErrorCode::Overloaded => Vec::new(),
                // Abort the connection so that the client cannot mistake a partial response for a complete
                // one.
                Err(error) => return Some((Err(ResponseBodyStreamError::from(error)), None)),
            };
            let mut text = String::new();
            for record in records.iter().filter(|record| session.filter.matches(record)) {
                append_json_line(&mut text, &RecordDocument::from(record));
                if count_toward_limit(&mut session.limit) {
                    return Some((Ok(Bytes::from(text)), None));
                }
            }
            if !text.is_empty() {
                return Some((Ok(Bytes::from(text)), Some((session, None))));
            }
            if started.elapsed() >= KEEP_ALIVE_INTERVAL {
                return Some((Ok(Bytes::from_static(b"\n")), Some((session, Some(deadline)))));
            }
        }
    });
    streaming_response(StatusCode::OK, NDJSON, chunks.boxed())
}
