//! The metrics of the disk scheduler.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::runtime::{DiskScheduler, DiskWork};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type WorkLabels = [(&'static str, &'static str); 2];
type SecondsCounter = Counter<f64, AtomicU64>;

#[derive(Debug, Clone, Default)]
pub(crate) struct DiskSchedulerMetrics {
    time: Family<WorkLabels, SecondsCounter>,
    bytes: Family<WorkLabels, Counter>,
    requests: Family<WorkLabels, Counter>,
    saturated_time: SecondsCounter,
    bytes_per_second: Gauge<f64, AtomicU64>,
    requests_per_second: Gauge<f64, AtomicU64>,
}

impl DiskSchedulerMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Time for which the disk was busy, divided among its users";
        registry.register("altair_disk_time_seconds", help, self.time.clone());
        let help = "Bytes that were read from the disk or written to it";
        registry.register("altair_disk_transferred_bytes", help, self.bytes.clone());
        let help = "Requests to the disk, of at most 256 KiB each";
        registry.register("altair_disk_requests", help, self.requests.clone());
        let help = "Time for which the disk was at its limit";
        registry.register("altair_disk_saturated_seconds", help, self.saturated_time.clone());
        let help = "Estimated bandwidth of the disk";
        registry.register("altair_disk_capacity_bytes_per_second", help, self.bytes_per_second.clone());
        let help = "Estimated request rate of the disk";
        registry.register("altair_disk_capacity_requests_per_second", help, self.requests_per_second.clone());
    }

    /// Concurrent calls cannot make a counter decrease.
    pub(crate) fn update(&self, scheduler: &DiskScheduler) {
        let raise = |counter: &AtomicU64, value: u64| _ = counter.fetch_max(value, Ordering::Relaxed);
        // The bits of positive floats have the order of their values.
        let raise_time =
            |counter: &SecondsCounter, time: Duration| raise(counter.inner(), time.as_secs_f64().to_bits());
        for work in DiskWork::ALL {
            let (labels, usage) =
                ([("class", work.class().label()), ("work", work.label())], scheduler.usage(work));
            raise_time(&self.time.get_or_create(&labels), usage.time);
            raise(self.bytes.get_or_create(&labels).inner(), usage.bytes);
            raise(self.requests.get_or_create(&labels).inner(), usage.requests);
        }
        raise_time(&self.saturated_time, scheduler.saturated_time());
        let capacity = scheduler.capacity();
        self.bytes_per_second.set(capacity.bytes_per_second.round());
        self.requests_per_second.set(capacity.requests_per_second.round());
    }
}
