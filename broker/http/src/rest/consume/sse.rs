//! Streams records as Server-Sent Events. Event IDs are cursors, so a browser can resume where it left off on
//! any broker.
//!
//! A browser does not reconnect after a status other than 200. Transient errors are therefore sent as events,
//! even before the first record.

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderName, HeaderValue, StatusCode};
use serde::Serialize;
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::multi_partition_reader::ReadEvent;
use super::read_session::{KEEP_ALIVE_INTERVAL, ReadOptions, ReadSession, count_toward_limit};
use crate::problem_json::HttpProblem;
use crate::response::{HttpResponse, streaming_response};
use crate::rest::record_json::{RecordDocument, RecordWithTopicPartition, append_json_line};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// The state of an event stream.
enum SseState {
    /// The result of an attempt to open the read session.
    Attempted(ReadOptions, Result<Box<ReadSession>, HttpProblem>),
    /// Waiting to retry. Holds the error event that was last sent to the client.
    Retrying(ReadOptions, String),
    Streaming(Box<ReadSession>),
}

/// Returns a response that streams records as they arrive.
///
/// # Errors
/// Only permanent errors. Transient errors are sent as events.
pub(crate) async fn sse_response(mut options: ReadOptions) -> Result<HttpResponse, HttpProblem> {
    let now_ms = options.now_ms();
    let opened = options.open_session().await.map(Box::new);
    if let Err(problem) = &opened {
        if !problem.is_retriable() {
            return Err(problem.clone());
        }
        options.pin_start_time(now_ms);
    }
    // Sets the browser's reconnect delay, and gives proxies some data immediately.
    let preamble = futures::stream::once(std::future::ready(Ok(Bytes::from_static(b"retry: 1000\n"))));
    let chunks = futures::stream::unfold(Some(SseState::Attempted(options, opened)), |state| async {
        let (text, next) = match state? {
            SseState::Attempted(_, Ok(mut session)) => (
                id_line(Some(session.cursor_tracker.emit(Instant::now()))) + "\n",
                Some(SseState::Streaming(session)),
            ),
            SseState::Attempted(options, Err(problem)) => {
                let last_error = format_error_event(&problem);
                (
                    last_error.clone(),
                    problem.is_retriable().then_some(SseState::Retrying(options, last_error)),
                )
            }
            SseState::Retrying(options, last_error) => {
                if !options.backoff().await {
                    return None;
                }
                let next = match options.open_session().await.map(Box::new) {
                    Err(problem) if format_error_event(&problem) == last_error => {
                        SseState::Retrying(options, last_error)
                    }
                    opened => SseState::Attempted(options, opened),
                };
                (":\n\n".to_owned(), Some(next))
            }
            SseState::Streaming(mut session) => {
                let read = session.next(Instant::now() + KEEP_ALIVE_INTERVAL).await;
                let (text, keep_open) = format_read_event(&mut session, read)?;
                (text, keep_open.then_some(SseState::Streaming(session)))
            }
        };
        Some((Ok(Bytes::from(text)), next))
    });
    let mut response = streaming_response(StatusCode::OK, EVENT_STREAM, preamble.chain(chunks).boxed());
    // Stop nginx from buffering the events.
    response
        .headers_mut()
        .insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    Ok(response)
}

/// Formats a read result as event text and returns whether the stream continues. Returns `None` if there is
/// nothing left to send.
fn format_read_event(session: &mut ReadSession, read: Result<ReadEvent, ApiError>) -> Option<(String, bool)> {
    let now = Instant::now();
    let text = match read {
        Ok(ReadEvent::Records(records)) => return Some(format_records(session, &records, now)),
        Ok(ReadEvent::MissedRange(missed)) => format_event("missed", &missed),
        Ok(ReadEvent::CaughtUp) => id_line(session.cursor_tracker.emit_if_changed(now)) + ": caught up\n\n",
        Ok(ReadEvent::Idle) => id_line(session.cursor_tracker.emit_if_changed(now)) + ":\n\n",
        Ok(ReadEvent::Done) => {
            let id = session.cursor_tracker.emit_if_changed(now)?;
            return Some((id_line(Some(id)) + "\n", false));
        }
        Err(error) => {
            let problem = HttpProblem::from(error);
            return Some((
                format_error_event(&problem),
                problem.is_retriable() && !session.reader.has_broker_withdrawn(),
            ));
        }
    };
    Some((text, true))
}

fn format_records(
    session: &mut ReadSession,
    records: &[RecordWithTopicPartition],
    now: Instant,
) -> (String, bool) {
    let mut text = String::new();
    for record in records {
        session.cursor_tracker.advance_past(record);
        if !session.filter.matches(record) {
            continue;
        }
        let reached_limit = count_toward_limit(&mut session.limit);
        let id = if reached_limit {
            session.cursor_tracker.emit_if_changed(now)
        } else {
            session.cursor_tracker.emit_if_due(now)
        };
        text.push_str(&id_line(id));
        text.push_str(&format_event("message", &RecordDocument::from(record)));
        if reached_limit {
            return (text, false);
        }
    }
    // If no record matched the filter, still write something: the client gets a cursor, and the broker can
    // detect a disconnect.
    let text =
        if text.is_empty() { id_line(session.cursor_tracker.emit_if_due(now)) + ":\n\n" } else { text };
    (text, true)
}

/// Formats the `id:` line with the resume cursor. Browsers remember it even if the event has no data.
fn id_line(id: Option<String>) -> String {
    id.map(|id| format!("id: {id}\n")).unwrap_or_default()
}

fn format_event(name: &str, document: &impl Serialize) -> String {
    let mut text = format!("event: {name}\ndata: ");
    append_json_line(&mut text, document);
    text.push('\n');
    text
}

fn format_error_event(problem: &HttpProblem) -> String {
    format_event("error", &problem.to_document())
}
