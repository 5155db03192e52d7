//! The `/metrics` output. Updates the gauges that are sampled on demand, and encodes all metrics.

use diagnostics::HealthLevel;
use engine::runtime::{memory_limit, memory_used};
use futures::future::BoxFuture;
use prometheus_client::encoding::text::encode;

use super::report::SAMPLE_TIMEOUT;
use crate::Api;

impl Api {
    /// Returns all metrics in the OpenMetrics text format.
    pub fn metrics_text(&self) -> BoxFuture<'_, String> {
        Box::pin(self.collect_metrics())
    }

    async fn collect_metrics(&self) -> String {
        let is_disk_responsive = self.sample_storage(SAMPLE_TIMEOUT).await;
        let report = self.health_report();
        let metrics = self.access.metrics();
        metrics.health_status.set(metric_value(report.overall()));
        metrics.set_conditions(&report.conditions());
        for (name, component) in report.components() {
            metrics.set_component_health(name, metric_value(component.health));
        }
        let detail = |component: &str, key: &str| {
            report
                .components()
                .get(component)
                .and_then(|entry| entry.details.get(key)?.as_i64())
                .unwrap_or_default()
        };
        metrics.disk_free_bytes.set(detail("disk", "free_bytes"));
        metrics.disk_total_bytes.set(detail("disk", "total_bytes"));
        metrics.segment_wal_bytes.set(detail("partition_logs", "wal_bytes"));
        let erased_until_ms = self.access.deps().partitions.erased_until_ms();
        metrics.erased_until_timestamp_seconds.set(erased_until_ms.unwrap_or(0) / 1000);
        metrics.raft_groups.set(detail("raft_groups", "groups"));
        metrics.raft_leaders.set(detail("raft_groups", "leaders"));
        metrics.raft_apply_lag.set(detail("raft_groups", "apply_lag"));
        metrics.uptime_seconds.set(i64::try_from(report.uptime.as_secs()).unwrap_or(i64::MAX));
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics.memory_bytes.set(bytes(memory_used()));
        metrics.memory_limit_bytes.set(bytes(memory_limit().bytes));
        if let Some(tiering) = &self.storage_sampler.latest.load().tiering {
            tiering.update_metrics(&metrics.remote_storage);
        }
        metrics.set_limit_usage(&self.storage_sampler.latest.load().limits.used_ratios);
        metrics.disk_scheduler.update(&self.access.deps().env.disk_scheduler);
        metrics.catch_up.update(self.access.deps().partitions.catch_up_progress().as_ref());
        metrics.scrub.update(&self.access.deps().partitions);
        let conflicts = self.access.deps().partitions.sequence_conflicts();
        metrics.sequence_conflicts.inner().fetch_max(conflicts, std::sync::atomic::Ordering::Relaxed);
        if let Some(tls) = &self.access.deps().tls {
            let count = tls.certificate_log().rejection_count();
            metrics.rejected_certificates.inner().fetch_max(count, std::sync::atomic::Ordering::Relaxed);
        }
        self.queues.update_cron_metrics();
        self.schemas.update_metrics();
        // These gauges need locks that a hung write may hold, and the alerts depend on a response.
        if is_disk_responsive {
            metrics.keys.set_index_stats(self.access.deps().partitions.key_index_stats());
            self.update_topic_metrics(&metrics.topics);
            self.update_memory_metrics();
            self.groups.update_group_metrics(&metrics.groups).await;
            self.queues.update_queue_metrics(&metrics.queues).await;
        }
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.access.deps().registry);
        text
    }
}

fn metric_value(level: HealthLevel) -> f64 {
    match level {
        HealthLevel::Healthy => 1.0,
        HealthLevel::Degraded => 0.5,
        HealthLevel::Unhealthy => 0.0,
    }
}
