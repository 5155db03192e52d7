//! What the broker did for requests and records whose clients trace them, on its way to a collector.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{Clock, Random};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::access::context::TraceParent;

/// Header of a record that has its place in a trace, as requests have it.
pub const TRACEPARENT: &str = "traceparent";
/// Header of a record that says more of its trace.
pub const TRACESTATE: &str = "tracestate";

/// One thing that was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// Where it belongs: the trace, and the span above.
    pub parent: TraceParent,
    /// Its own number; not 0.
    pub id: u64,
    /// When it began. Unit: ns since 1970.
    pub began_ns: u64,
    /// How long it took.
    pub took: Duration,
    /// What was done.
    pub facts: SpanFacts,
}

/// What is told of something that was done.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanFacts {
    /// What it was.
    pub deed: Deed,
    /// The topic.
    pub topic: String,
    /// The partition and the offset, where there is only one.
    pub place: Option<(u32, Option<u64>)>,
    /// How many records it was about.
    pub records: usize,
    /// The queue; empty = none.
    pub queue: String,
    /// Status of the endpoint's answer; 0 = there was none.
    pub status: u16,
    /// What went wrong as one word; empty = nothing.
    pub fault: String,
}

/// What a broker does with records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Deed {
    /// Writes them.
    #[default]
    Write,
    /// Sends them to an HTTP endpoint.
    Push,
    /// Hands them to a worker.
    HandOut,
}

/// Takes spans. Cheap to clone; without a collector it does nothing.
#[derive(Clone, Default)]
pub struct Spans(Option<Arc<Open>>);

struct Open {
    to: mpsc::Sender<Span>,
    random: Random,
    clock: Clock,
    dropped: Counter,
}

/// Something that goes on.
#[derive(Debug, Clone, Copy)]
pub struct Begun {
    parent: TraceParent,
    id: u64,
    at: Instant,
    began_ns: u64,
}

impl Spans {
    /// Takes up to `room` spans that nobody has fetched yet, and counts those beyond in `dropped`.
    #[must_use]
    pub fn open(
        (random, clock): (Random, Clock),
        room: usize,
        dropped: Counter,
    ) -> (Self, mpsc::Receiver<Span>) {
        let (to, spans) = mpsc::channel(room);
        (Self(Some(Arc::new(Open { to, random, clock, dropped }))), spans)
    }

    /// Something begins that belongs to a trace; `None` if nobody wants to know. `trace` is asked only if somebody might.
    #[must_use]
    pub fn begin(&self, trace: impl FnOnce() -> Option<TraceParent>) -> Option<Begun> {
        let open = self.0.as_ref()?;
        let parent = trace().filter(|trace| trace.is_sampled())?;
        let began_ns = u64::try_from(open.clock.now_ms()).unwrap_or_default().saturating_mul(1_000_000);
        Some(Begun { parent, id: open.random.nonzero_u64(), at: Instant::now(), began_ns })
    }

    /// It is over.
    pub fn end(&self, begun: Begun, facts: SpanFacts) {
        let (Some(open), Begun { parent, id, at, began_ns }) = (&self.0, begun) else { return };
        if open.to.try_send(Span { parent, id, began_ns, took: at.elapsed(), facts }).is_err() {
            open.dropped.inc();
        }
    }
}

impl Begun {
    /// What comes of it belongs here.
    #[must_use]
    pub fn place(&self) -> TraceParent {
        TraceParent { parent_id: self.id, ..self.parent }
    }
}

/// The text of a record's header, if it has it.
#[must_use]
pub fn header<'a>(headers: &'a [(String, Bytes)], name: &str) -> Option<&'a str> {
    let found = headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.and_then(|(_, value)| std::str::from_utf8(value).ok())
}

/// The place of a record in a trace, by its headers.
#[must_use]
pub fn trace_of(headers: &[(String, Bytes)]) -> Option<TraceParent> {
    header(headers, TRACEPARENT)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn only_sampled_traces_are_told_and_what_has_no_room_is_counted() {
        let dropped = Counter::default();
        let (spans, mut told) = Spans::open((Random::from_seed(1), Clock::system()), 1, dropped.clone());
        let traced = |text: &str| spans.begin(|| trace_of(&[("Traceparent".into(), text.to_owned().into())]));
        assert!(traced(&SAMPLED.replace("-01", "-00")).is_none() && traced("nonsense").is_none());
        let begun = traced(SAMPLED).unwrap();
        assert_eq!(begun.place().trace_id, begun.parent.trace_id);
        for _ in 0..3 {
            spans.end(begun, SpanFacts::default());
        }
        let span = told.try_recv().unwrap();
        assert_eq!((span.parent.parent_id, span.id), (0x00f0_67aa_0ba9_02b7, begun.place().parent_id));
        assert_eq!(dropped.get(), 2);
        let off = Spans::default();
        assert!(off.begin(|| panic!("must not be called when tracing is disabled")).is_none());
    }
}
