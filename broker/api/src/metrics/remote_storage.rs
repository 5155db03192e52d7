//! The metrics of tiered storage. They are 0 on a broker without remote storage.

use std::sync::atomic::Ordering;

use engine::partition::RemoteStorageStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub(crate) struct RemoteStorageMetrics {
    pub(crate) bytes: Gauge,
    pub(crate) upload_lag_bytes: Gauge,
    pub(crate) cache_bytes: Gauge,
    unavailable: Gauge,
    quarantined_partitions: Gauge,
    shared: Gauge,
    pub(crate) stalled_partitions: Gauge,
    pub(crate) unreadable_partitions: Gauge,
    read_bytes: Counter,
    uploaded_bytes: Counter,
    errors: Counter,
}

impl RemoteStorageMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let gauges = [
            (
                "altair_remote_bytes",
                "Size in remote storage of the partitions that this broker leads",
                &self.bytes,
            ),
            (
                "altair_remote_upload_lag_bytes",
                "Data that is due for upload to remote storage",
                &self.upload_lag_bytes,
            ),
            (
                "altair_remote_cache_bytes",
                "Memory for data from remote storage, including downloads in flight",
                &self.cache_bytes,
            ),
            (
                "altair_remote_unavailable",
                "1 if the latest check of remote storage failed",
                &self.unavailable,
            ),
            (
                "altair_remote_stalled_partitions",
                "Partitions whose uploads keep failing or that have too many remote segments",
                &self.stalled_partitions,
            ),
            (
                "altair_remote_unreadable_partitions",
                "Partitions in which a read found a missing or corrupt object",
                &self.unreadable_partitions,
            ),
            (
                "altair_remote_quarantined_partitions",
                "Partitions of the cluster that have quarantined segments in remote storage",
                &self.quarantined_partitions,
            ),
            ("altair_remote_shared", "1 if a copy of the cluster has used the same objects", &self.shared),
        ];
        for (name, help, gauge) in gauges {
            registry.register(name, help, gauge.clone());
        }
        let counters = [
            ("altair_remote_read_bytes", "Data downloaded from remote storage", &self.read_bytes),
            ("altair_remote_uploaded_bytes", "Data uploaded to remote storage", &self.uploaded_bytes),
            ("altair_remote_errors", "Failed operations on remote storage", &self.errors),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }

    pub(crate) fn set_status(&self, status: &RemoteStorageStatus) {
        self.unavailable.set(status.problem.is_some().into());
        self.quarantined_partitions.set(i64::try_from(status.quarantined_partitions).unwrap_or(i64::MAX));
        self.shared.set((status.is_shared || status.needs_owner).into());
        self.read_bytes.inner().fetch_max(status.read_bytes_total, Ordering::Relaxed);
        self.uploaded_bytes.inner().fetch_max(status.uploaded_bytes_total, Ordering::Relaxed);
        self.errors.inner().fetch_max(status.errors_total, Ordering::Relaxed);
    }
}
