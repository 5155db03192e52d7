//! Prometheus metrics for webhook delivery.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DeliveryResultLabel {
    /// One of the fixed values returned by [`crate::classify_response::DeliveryResult::metric_label`].
    result: &'static str,
}

const DONE: &str = "done";
const RESULTS: [&str; 5] = [DONE, "later", "gone", "refused", "down"];

/// All metrics of this crate. Handles are cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PushMetrics {
    attempts: Family<DeliveryResultLabel, Counter>,
    pub(crate) in_flight: Gauge,
    pub(crate) circuits_open: Gauge,
    pub(crate) log_dropped: Counter,
}

impl PushMetrics {
    /// Creates the metrics and registers them with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        // Create every label value up front, because an empty metric family is not exported.
        for result in RESULTS {
            drop(metrics.attempts.get_or_create_owned(&DeliveryResultLabel { result }));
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
        registry.register(
            "altair_webhook_log_dropped",
            "Webhook attempts that could not be written to their log topic",
            metrics.log_dropped.clone(),
        );
        metrics
    }

    /// Returns the number of completed requests since startup, and how many of them succeeded.
    pub(crate) fn request_totals(&self) -> (u64, u64) {
        let count = |result| self.attempts.get_or_create(&DeliveryResultLabel { result }).get();
        (RESULTS.into_iter().map(count).sum(), count(DONE))
    }

    /// Counts a completed request.
    pub(crate) fn record_attempt(&self, result: &'static str) {
        self.attempts.get_or_create(&DeliveryResultLabel { result }).inc();
    }
}
