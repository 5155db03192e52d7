//! Numbers of deliveries to endpoints.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabel {
    /// A closed set: what [`Verdict::name`](crate::verdict::Verdict::name) says.
    result: &'static str,
}

const DONE: &str = "done";
const RESULTS: [&str; 5] = [DONE, "later", "gone", "refused", "down"];

/// All metrics of this crate. Handles are cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PushMetrics {
    attempts: Family<ResultLabel, Counter>,
    pub(crate) in_flight: Gauge,
    pub(crate) circuits_open: Gauge,
}

impl PushMetrics {
    /// Metrics registered with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        // A family without members is not shown at all.
        for result in RESULTS {
            drop(metrics.attempts.get_or_create_owned(&ResultLabel { result }));
        }
        registry.register("altair_push_attempts", "Webhook requests by result", metrics.attempts.clone());
        registry.register(
            "altair_push_in_flight",
            "Webhook requests that are waiting for a response",
            metrics.in_flight.clone(),
        );
        registry.register(
            "altair_push_circuits_open",
            "Webhook endpoints whose circuit breaker is open",
            metrics.circuits_open.clone(),
        );
        metrics
    }

    /// Requests that had an end since the start, and how many of them were answered well.
    pub(crate) fn counted(&self) -> (u64, u64) {
        let count = |result| self.attempts.get_or_create(&ResultLabel { result }).get();
        (RESULTS.into_iter().map(count).sum(), count(DONE))
    }

    /// Counts a request that has an end.
    pub(crate) fn attempted(&self, result: &'static str) {
        self.attempts.get_or_create(&ResultLabel { result }).inc();
    }
}
