//! Consumer group and transaction metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// A gauge with a floating-point value.
pub(crate) type FloatGauge = Gauge<f64, AtomicU64>;

/// Labels of the consumer lag gauges.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, EncodeLabelSet)]
pub(crate) struct GroupLabels {
    pub(crate) group: String,
    pub(crate) topic: String,
}

/// Consumer group and transaction metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupMetrics {
    pub(crate) groups: Gauge,
    pub(crate) members: Gauge,
    pub(crate) lag_messages: Family<GroupLabels, Gauge>,
    pub(crate) lag_seconds: Family<GroupLabels, FloatGauge>,
    pub(crate) lost_messages: Family<GroupLabels, Gauge>,
    /// Until this time, scrapes do not update the lag gauges.
    pub(crate) reuse_lag_until: std::sync::Arc<tokio::sync::Mutex<Option<tokio::time::Instant>>>,
    pub(crate) open_transactions: Gauge,
    pub(crate) transaction_seconds: FloatGauge,
}

impl GroupMetrics {
    /// Registers the metrics with `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("altair_groups", "Consumer groups (cluster-wide)", self.groups.clone());
        registry.register(
            "altair_group_members",
            "Members of all consumer groups (cluster-wide)",
            self.members.clone(),
        );
        registry.register(
            "altair_group_lag_messages",
            "Consumer lag: records that the group has not committed, in partitions that this broker \
                 leads",
            self.lag_messages.clone(),
        );
        registry.register(
            "altair_group_lag_seconds",
            "Age of the oldest record that the group has not committed, in partitions that this broker \
                 leads",
            self.lag_seconds.clone(),
        );
        registry.register(
            "altair_group_lost_messages",
            "Total records that retention removed before the group committed them, in partitions that \
                 this broker leads",
            self.lost_messages.clone(),
        );
        registry.register(
            "altair_transactions_open",
            "Open transactions (cluster-wide)",
            self.open_transactions.clone(),
        );
        registry.register(
            "altair_transaction_open_seconds",
            "Age of the oldest open transaction, which blocks read-committed consumers",
            self.transaction_seconds.clone(),
        );
    }
}
