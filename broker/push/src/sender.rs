//! Sends webhook requests to an HTTP endpoint, using one version of the queue's settings.

use std::sync::Arc;
use std::time::Duration;

use api::{Attempt, LeasedRecord, Queue, TRACEPARENT, TraceParent};
use engine::runtime::Tasks;
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex};
use wire::record::OwnedRecord;

use super::connections::Connections;
use super::envelope::{Envelope, plain};
use super::fault_code::of_status;
use super::gate::Gate;
use super::url::{BadUrl, EndpointUrl};
use super::verdict::Verdict;

/// Sends records of one queue to its endpoint.
pub(crate) struct Sender {
    envelope: Envelope,
    connections: Connections,
    timeout: Duration,
}

impl Sender {
    /// Creates a sender. Connections are opened on demand.
    ///
    /// # Errors
    /// Returns a message if the queue has no endpoint, or if its URL or custom headers are invalid.
    pub(crate) fn new(queue: &Queue, gate: &Arc<Gate>, tasks: &Tasks) -> Result<Self, String> {
        let push = queue.settings.push.as_ref().ok_or("the queue has no endpoint")?;
        let url: EndpointUrl = push.url.parse().map_err(|error: BadUrl| error.to_string())?;
        Ok(Self {
            envelope: Envelope::new(queue, push, &url).map_err(|error| error.to_string())?,
            connections: Connections::new(
                gate.clone(),
                url,
                tasks.clone(),
                Duration::from_millis(u64::from(push.terms.connect_timeout_ms)),
            ),
            timeout: Duration::from_millis(u64::from(push.timeout_ms)),
        })
    }

    /// Sends the records in one request. `trace_parent` identifies the request's span if its single record is
    /// being traced. `now_ms` is in Unix milliseconds.
    ///
    /// # Cancel safety
    /// If cancelled, the endpoint may still have received the records.
    pub(crate) async fn send(
        &self,
        records: &[LeasedRecord],
        place: Option<TraceParent>,
        now_ms: i64,
    ) -> (Attempt, Verdict) {
        let began = Instant::now();
        let (id, mut request) = self.envelope.request(records, now_ms);
        // Only a request with a single record has a `traceparent` header.
        if let (Some(place), Some(told)) = (place, request.headers_mut().get_mut(TRACEPARENT)) {
            *told = plain(place.to_string());
        }
        let answer = self.connections.exchange(request, self.timeout).await;
        let took = began.elapsed();
        let verdict = Verdict::of(&answer, now_ms.saturating_add(millis(took)));
        let is_cut = answer.as_ref().is_ok_and(|answer| !answer.is_whole);
        let error = match verdict.error() {
            error if error.is_empty() && is_cut => {
                "the records were delivered, but the connection was closed because the response was \
                     incomplete or larger than 64 KiB"
                    .to_owned()
            }
            error => error,
        };
        let fault = match &answer {
            Ok(answer) => of_status(answer.status),
            Err(fault) => fault.code().to_owned(),
        };
        let (status, answer) =
            answer.map_or_else(|_| (0, String::new()), |answer| (answer.status.as_u16(), answer.text));
        let took_ms = u32::try_from(took.as_millis()).unwrap_or(u32::MAX);
        (Attempt { time_ms: now_ms, id, status, took_ms, error, fault, answer }, verdict)
    }

    /// Opens a connection without sending a request. Returns the error code, or an empty string on success.
    pub(crate) async fn probe(&self) -> &'static str {
        self.connections.probe().await.err().map_or("", |fault| fault.code())
    }

    /// Closes connections that have exceeded the idle timeout.
    pub(crate) fn close_idle(&self) {
        self.connections.close_idle();
    }
}

/// Builds a synthetic record for testing whether an endpoint responds.
pub(crate) fn made_up(queue: &Queue, now_ms: i64) -> LeasedRecord {
    let topic = queue.settings.topics.topics.first().map_or("test", String::as_str);
    let value = serde_json::json!({ "test": true, "queue": queue.name.0 });
    let record = OwnedRecord {
        offset: Offset(0),
        timestamp_ms: now_ms,
        key: None,
        value: Some(value.to_string().into()),
        headers: vec![("altair-test".to_owned(), "true".into())],
    };
    LeasedRecord {
        topic: topic.to_owned(),
        partition: PartitionIndex(0),
        record: Arc::new(record),
        lease: String::new(),
        failures: 0,
        attempt: 1,
        lease_until_ms: now_ms,
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
