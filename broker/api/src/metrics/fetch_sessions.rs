//! The metrics of Kafka's incremental fetch sessions.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The totals of the fetch session caches of all Kafka listeners.
#[derive(Debug, Clone, Default)]
pub struct FetchSessionMetrics {
    /// Number of open sessions.
    pub sessions: Gauge,
    /// Number of partitions in all sessions.
    pub partitions: Gauge,
    /// Sessions that were closed to free capacity.
    pub evictions: Counter,
    /// Requests that could not open or extend a session because of a limit.
    pub rejections: Counter,
}

impl FetchSessionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("altair_fetch_sessions", "Open Kafka fetch sessions", self.sessions.clone());
        let help = "Partitions in all Kafka fetch sessions";
        registry.register("altair_fetch_session_partitions", help, self.partitions.clone());
        let help = "Kafka fetch sessions that were closed to free capacity";
        registry.register("altair_fetch_session_evictions", help, self.evictions.clone());
        let help = "Fetch requests that could not open or extend a session because of a limit";
        registry.register("altair_fetch_session_rejections", help, self.rejections.clone());
    }
}
