//! The metrics of replicas that copy segments from their leaders.

use engine::partition::CatchUpProgress;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub(crate) struct CatchUpMetrics {
    remaining_bytes: Gauge,
    bytes_per_second: Gauge,
}

impl CatchUpMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Bytes that new and lagging replicas still have to copy";
        registry.register("altair_catch_up_remaining_bytes", help, self.remaining_bytes.clone());
        let help = "Recent rate at which new and lagging replicas copy";
        registry.register("altair_catch_up_bytes_per_second", help, self.bytes_per_second.clone());
    }

    pub(crate) fn update(&self, progress: Option<&CatchUpProgress>) {
        let set = |gauge: &Gauge, value: u64| gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        set(&self.remaining_bytes, progress.map_or(0, |progress| progress.remaining_bytes));
        set(&self.bytes_per_second, progress.map_or(0, |progress| progress.bytes_per_second));
    }
}
