//! Records distributed tracing spans for traced requests and records, and queues them for export to a
//! collector.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{Clock, Random};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::redaction::redact;

use crate::access::request_context::TraceParent;

/// Name of the record header that carries the W3C trace context, as in HTTP requests.
pub const TRACEPARENT: &str = "traceparent";
/// Name of the record header that carries vendor-specific trace state.
pub const TRACESTATE: &str = "tracestate";

/// A completed tracing span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedSpan {
    /// The trace ID and the parent span.
    pub parent: TraceParent,
    /// The span ID. Never 0.
    pub id: u64,
    /// Start time, as Unix time in nanoseconds.
    pub start_ns: u64,
    /// The span's duration.
    pub duration: Duration,
    /// The span's attributes.
    pub attributes: SpanAttributes,
}

/// The attributes that describe a span.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanAttributes {
    /// The operation that the span covers.
    pub operation: SpanOperation,
    /// The topic.
    pub topic: String,
    /// The partition and the offset, each only if the span covers exactly one.
    pub position: Option<(u32, Option<u64>)>,
    /// Number of records that the span covers.
    pub records: usize,
    /// The queue name, or empty if no queue is involved.
    pub queue: String,
    /// HTTP status of the webhook response, or 0 if there was none.
    pub status: u16,
    /// A one-word error type, or empty on success.
    pub error_type: String,
}

/// The broker operation that a span covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SpanOperation {
    /// Appending records to a partition.
    #[default]
    Write,
    /// Sending records to a webhook endpoint.
    Push,
    /// Delivering records to a queue worker.
    Deliver,
}

/// Records spans for export. Cheap to clone, and a no-op if no collector is configured.
#[derive(Clone, Default)]
pub struct SpanRecorder(Option<Arc<SpanExportQueue>>);

struct SpanExportQueue {
    sender: mpsc::Sender<CompletedSpan>,
    random: Random,
    clock: Clock,
    dropped: Counter,
}

/// A span that has started but not ended.
#[derive(Debug, Clone, Copy)]
pub struct ActiveSpan {
    parent: TraceParent,
    id: u64,
    started_at: Instant,
    start_ns: u64,
}

impl SpanRecorder {
    /// Creates a recorder that buffers up to `capacity` spans, and counts the spans that overflow in
    /// `dropped`.
    #[must_use]
    pub fn new(
        random: Random,
        clock: Clock,
        capacity: usize,
        dropped: Counter,
    ) -> (Self, mpsc::Receiver<CompletedSpan>) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Self(Some(Arc::new(SpanExportQueue { sender, random, clock, dropped }))), receiver)
    }

    /// Starts a span. Returns `None` if tracing is disabled or the trace is missing or not sampled. `trace`
    /// is called only if tracing is enabled.
    #[must_use]
    pub fn begin(&self, trace: impl FnOnce() -> Option<TraceParent>) -> Option<ActiveSpan> {
        let sink = self.0.as_ref()?;
        let parent = trace().filter(|trace| trace.is_sampled())?;
        let start_ns = u64::try_from(sink.clock.now_ms()).unwrap_or_default().saturating_mul(1_000_000);
        Some(ActiveSpan { parent, id: sink.random.nonzero_u64(), started_at: Instant::now(), start_ns })
    }

    /// Ends a span and queues it for export.
    pub fn end(&self, active: ActiveSpan, attributes: SpanAttributes) {
        let (Some(sink), ActiveSpan { parent, id, started_at, start_ns }) = (&self.0, active) else { return };
        let (topic, queue) = (redact(attributes.topic).into_owned(), redact(attributes.queue).into_owned());
        let attributes = SpanAttributes { topic, queue, ..attributes };
        if sink
            .sender
            .try_send(CompletedSpan { parent, id, start_ns, duration: started_at.elapsed(), attributes })
            .is_err()
        {
            sink.dropped.inc();
        }
    }
}

impl ActiveSpan {
    /// The trace context for children of this span.
    #[must_use]
    pub fn child_context(&self) -> TraceParent {
        TraceParent { parent_id: self.id, ..self.parent }
    }
}

/// The value of a record header, if it is present and valid UTF-8. The name is matched case-insensitively.
#[must_use]
pub fn header_text<'a>(headers: &'a [(String, Bytes)], name: &str) -> Option<&'a str> {
    let found = headers.iter().find(|(header_name, _)| header_name.eq_ignore_ascii_case(name));
    found.and_then(|(_, value)| std::str::from_utf8(value).ok())
}

/// The trace context in a record's `traceparent` header.
#[must_use]
pub fn trace_from_headers(headers: &[(String, Bytes)]) -> Option<TraceParent> {
    header_text(headers, TRACEPARENT)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn only_sampled_spans_are_exported_and_overflow_is_counted() {
        let dropped = Counter::default();
        let (spans, mut exported) =
            SpanRecorder::new(Random::from_seed(1), Clock::system(), 1, dropped.clone());
        let traced = |text: &str| {
            spans.begin(|| trace_from_headers(&[("Traceparent".into(), text.to_owned().into())]))
        };
        assert!(traced(&SAMPLED.replace("-01", "-00")).is_none() && traced("nonsense").is_none());
        let active = traced(SAMPLED).unwrap();
        assert_eq!(active.child_context().trace_id, active.parent.trace_id);
        for _ in 0..3 {
            spans.end(active, SpanAttributes { topic: "altair_key_first_x".into(), ..Default::default() });
        }
        let span = exported.try_recv().unwrap();
        assert_eq!(
            (span.parent.parent_id, span.id),
            (0x00f0_67aa_0ba9_02b7, active.child_context().parent_id)
        );
        assert_eq!(span.attributes.topic, "altair_key_first_[redacted]");
        assert_eq!(dropped.get(), 2);
        let disabled = SpanRecorder::default();
        assert!(disabled.begin(|| panic!("must not be called when tracing is disabled")).is_none());
    }
}
