//! The metrics of scrubs and repairs.

use std::sync::atomic::Ordering;

use engine::partition::PartitionManager;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub(crate) struct ScrubMetrics {
    verified_bytes: Counter,
    repairs: Counter,
    copied_bytes: Counter,
    oldest_timestamp: Gauge,
}

impl ScrubMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "altair_scrub_verified_bytes",
            "Bytes of local segments that scrubs have checked",
            self.verified_bytes.clone(),
        );
        registry.register("altair_scrub_repairs", "Damaged files that were repaired", self.repairs.clone());
        registry.register(
            "altair_scrub_copied_bytes",
            "Bytes that repairs took from other copies",
            self.copied_bytes.clone(),
        );
        let help = "When the least recently scrubbed replica was scrubbed";
        registry.register("altair_scrub_oldest_timestamp_seconds", help, self.oldest_timestamp.clone());
    }

    pub(crate) fn update(&self, partitions: &PartitionManager) {
        let totals = partitions.scrub_totals();
        for (counter, total) in [
            (&self.verified_bytes, totals.verified_bytes),
            (&self.repairs, totals.repairs),
            (&self.copied_bytes, totals.copied_bytes),
        ] {
            counter.inner().fetch_max(total, Ordering::Relaxed);
        }
        self.oldest_timestamp.set(partitions.oldest_scrub_ms().unwrap_or(0) / 1000);
    }
}
