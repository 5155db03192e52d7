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

use super::reader::Reading;
use super::record::{Record, RecordDocument, put_line};
use super::search::{SIGN_OF_LIFE, Search, Wanted, is_last};
use crate::answer::{Answer, streamed};
use crate::problem::Problem;

pub(super) const EVENTS: &str = "text/event-stream";

/// The state of an event stream.
enum Stage {
    /// The result of an attempt to open the read session.
    Tried(Search, Result<Box<Wanted>, Problem>),
    /// Waiting to retry. Holds the error event that was last sent to the client.
    Waits(Search, String),
    Reads(Box<Wanted>),
}

/// Returns a response that streams records as they arrive.
///
/// # Errors
/// Only permanent errors. Transient errors are sent as events.
pub(super) async fn answer(mut search: Search) -> Result<Answer, Problem> {
    let now_ms = search.now_ms();
    let begun = search.begin().await.map(Box::new);
    if let Err(problem) = &begun {
        if !problem.is_retriable() {
            return Err(problem.clone());
        }
        search.begin_at(now_ms);
    }
    // Sets the browser's reconnect delay, and gives proxies some data immediately.
    let opening = futures::stream::once(std::future::ready(Ok(Bytes::from_static(b"retry: 1000\n"))));
    let pieces = futures::stream::unfold(Some(Stage::Tried(search, begun)), |stage| async {
        let (text, next) = match stage? {
            Stage::Tried(_, Ok(mut wanted)) => {
                (id_line(Some(wanted.progress.tell(Instant::now()))) + "\n", Some(Stage::Reads(wanted)))
            }
            Stage::Tried(search, Err(problem)) => {
                let told = trouble(&problem);
                (told.clone(), problem.is_retriable().then_some(Stage::Waits(search, told)))
            }
            Stage::Waits(search, told) => {
                if !search.pause().await {
                    return None;
                }
                let next = match search.begin().await.map(Box::new) {
                    Err(problem) if trouble(&problem) == told => Stage::Waits(search, told),
                    begun => Stage::Tried(search, begun),
                };
                (":\n\n".to_owned(), Some(next))
            }
            Stage::Reads(mut wanted) => {
                let read = wanted.next(Instant::now() + SIGN_OF_LIFE).await;
                let (text, goes_on) = told(&mut wanted, read)?;
                (text, goes_on.then_some(Stage::Reads(wanted)))
            }
        };
        Some((Ok(Bytes::from(text)), next))
    });
    let mut answer = streamed(StatusCode::OK, EVENTS, opening.chain(pieces).boxed());
    // Stop nginx from buffering the events.
    answer.headers_mut().insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    Ok(answer)
}

/// Formats a read result as event text and returns whether the stream continues. Returns `None` if there is
/// nothing left to send.
fn told(wanted: &mut Wanted, read: Result<Reading, ApiError>) -> Option<(String, bool)> {
    let now = Instant::now();
    let text = match read {
        Ok(Reading::Records(records)) => return Some(messages(wanted, &records, now)),
        Ok(Reading::Missed(missed)) => event("missed", &missed),
        Ok(Reading::CaughtUp) => id_line(wanted.progress.rest(now)) + ": caught up\n\n",
        Ok(Reading::Idle) => id_line(wanted.progress.rest(now)) + ":\n\n",
        Ok(Reading::Done) => {
            let id = wanted.progress.rest(now)?;
            return Some((id_line(Some(id)) + "\n", false));
        }
        Err(error) => {
            let problem = Problem::from(error);
            return Some((trouble(&problem), problem.is_retriable()));
        }
    };
    Some((text, true))
}

fn messages(wanted: &mut Wanted, records: &[Record], now: Instant) -> (String, bool) {
    let mut text = String::new();
    for record in records {
        wanted.progress.pass(record);
        if !wanted.filter.takes(record) {
            continue;
        }
        let is_last = is_last(&mut wanted.limit);
        let id = if is_last { wanted.progress.rest(now) } else { wanted.progress.due(now) };
        text.push_str(&id_line(id));
        text.push_str(&event("message", &RecordDocument::from(record)));
        if is_last {
            return (text, false);
        }
    }
    // If no record matched the filter, still write something: the client gets a cursor, and the broker can
    // detect a disconnect.
    let text = if text.is_empty() { id_line(wanted.progress.due(now)) + ":\n\n" } else { text };
    (text, true)
}

/// Formats the `id:` line with the resume cursor. Browsers remember it even if the event has no data.
fn id_line(id: Option<String>) -> String {
    id.map(|id| format!("id: {id}\n")).unwrap_or_default()
}

fn event(name: &str, document: &impl Serialize) -> String {
    let mut text = format!("event: {name}\ndata: ");
    put_line(&mut text, document);
    text.push('\n');
    text
}

fn trouble(problem: &Problem) -> String {
    event("error", &problem.document())
}
