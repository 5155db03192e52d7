//! The metrics of cron schedules.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub(crate) struct CronMetrics {
    pub(crate) overdue_seconds: Gauge,
    pub(crate) skipped: Counter,
}

impl CronMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Age of the oldest due tick that is not written yet";
        registry.register("altair_cron_overdue_seconds", help, self.overdue_seconds.clone());
        registry.register("altair_cron_skipped", "Ticks that got no record", self.skipped.clone());
    }
}
