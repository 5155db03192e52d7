//! Queue and delayed record metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::metrics::groups::FloatGauge;

/// Labels of the per-queue gauges.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct QueueLabel {
    pub(crate) group: String,
}

/// Queue and delayed record metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueMetrics {
    pub(crate) backlog: Family<QueueLabel, Gauge>,
    pub(crate) leased: Family<QueueLabel, Gauge>,
    pub(crate) oldest_age_seconds: Family<QueueLabel, FloatGauge>,
    pub(crate) dead_lettered: Family<QueueLabel, Gauge>,
    pub(crate) discarded: Family<QueueLabel, Counter>,
    pub(crate) lost: Family<QueueLabel, Gauge>,
    pub(crate) members: Family<QueueLabel, Gauge>,
    pub(crate) scheduled: Gauge,
}

impl QueueMetrics {
    /// Registers the metrics with `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "altair_queue_open",
            "Queue backlog: unacknowledged records in partitions that this broker leads",
            self.backlog.clone(),
        );
        registry.register(
            "altair_queue_leased",
            "In-flight records: the part of the backlog that is leased to workers",
            self.leased.clone(),
        );
        registry.register(
            "altair_queue_oldest_seconds",
            "Age of the oldest unacknowledged record, in partitions that this broker leads",
            self.oldest_age_seconds.clone(),
        );
        registry.register(
            "altair_queue_dead",
            "Records dead-lettered since this broker became the leader of their partitions",
            self.dead_lettered.clone(),
        );
        registry.register(
            "altair_queue_discarded",
            "Records that this broker discarded because their queue has no dead-letter topic",
            self.discarded.clone(),
        );
        registry.register("altair_queue_lost", "Unacknowledged records that were removed since this broker became the leader of their partitions", self.lost.clone());
        registry.register(
            "altair_queue_members",
            "Kafka share consumers of a queue, reported by the group coordinator",
            self.members.clone(),
        );
        registry.register(
            "altair_schedule_waiting",
            "Delayed records that are not due yet, in partitions that this broker leads",
            self.scheduled.clone(),
        );
    }
}
