//! The Prometheus metrics served at `/metrics`: traffic, errors, latency and broker state.

mod catch_up;
mod crons;
mod disk_scheduler;
mod fetch_sessions;
mod groups;
mod keys;
mod queues;
mod remote_storage;
mod schemas;
mod scrub;
mod topics;

use diagnostics::{Cause, Code, HealthCondition};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use wire::error_code::ErrorCode;

use crate::metrics::schemas::SchemaMetrics;
pub use fetch_sessions::FetchSessionMetrics;
pub(crate) use groups::{FloatGauge, GroupLabels, GroupMetrics};
pub(crate) use queues::{QueueLabel, QueueMetrics};
pub(crate) use remote_storage::RemoteStorageMetrics;
pub(crate) use topics::{TopicCompactionStats, TopicMetrics};

/// Values of the `limit` label, which are the keys of the connection limits in the `limits` section.
pub(crate) const ALL_CONNECTIONS: &str = "connections";
pub(crate) const CONNECTIONS_PER_ADDRESS: &str = "connections_per_address";
pub(crate) const CONNECTIONS_BEFORE_LOGIN: &str = "connections_before_login";

/// Labels of the failed records counter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureReasonLabel {
    /// The error code's name. The set of values is bounded.
    reason: &'static str,
}

/// Labels of the produce latency histogram.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AcksLabel {
    acks: &'static str,
}

/// Labels of the gauges for the health and the memory of a component.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ComponentLabel {
    component: &'static str,
}

/// Labels of the health conditions gauge.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ConditionLabel {
    kind: &'static str,
}

/// The kinds of conditions that have their own alert. Their series exist even while they are zero.
const ALERTED_CONDITIONS: &[Code] = &[
    Code::DiskFull,
    Code::DiskFailing,
    Code::BrokerSlow,
    Code::LinkBroken,
    Code::ReplicaFailed,
    Code::RecordsLost,
    Code::ReplicasDiverged,
    Code::DataDamaged,
    Code::TaskFailing,
    Code::SizeLimit,
    Code::CronOverdue,
    Code::CronSkipped,
    Code::CronAhead,
    Code::WrongClock,
];

/// Labels of the rejected connections counter, and of the limit usage gauge.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LimitLabel {
    limit: &'static str,
}

/// All metrics that `api` and the frontends set. Handles are cheap to clone; each broker has its own registry.
#[derive(Debug, Clone)]
pub struct ApiMetrics {
    pub(crate) messages_received: Counter,
    pub(crate) messages_stored: Counter,
    pub(crate) sequence_conflicts: Counter,
    pub(crate) rejected_certificates: Counter,
    messages_failed: Family<FailureReasonLabel, Counter>,
    /// Records that failed because of overload or a server error, not because of the client. Not exported.
    pub(crate) messages_failed_by_broker: Counter,
    pub(crate) batch_size: Histogram,
    produce_seconds: [Histogram; 3],
    pub(crate) fetch_seconds: Histogram,
    pub(crate) fetched_bytes: Counter,
    pub(crate) messages_fetched: Counter,
    pub(crate) produced_bytes: Counter,
    /// Size of the acknowledged batches, used for the live traffic view. Not exported at `/metrics`.
    pub(crate) stored_bytes: Counter,
    pub(crate) health_status: FloatGauge,
    component_health: Family<ComponentLabel, FloatGauge>,
    conditions: Family<ConditionLabel, Gauge>,
    limit_usage: Family<LimitLabel, FloatGauge>,
    pub(crate) active_connections: Gauge,
    pub(crate) connections: Counter,
    pub(crate) connection_errors: Counter,
    pub(crate) slow_readers_closed: Counter,
    pub(crate) reads_waiting_for_memory: Gauge,
    connections_refused: Family<LimitLabel, Counter>,
    pub(crate) disk_free_bytes: Gauge,
    pub(crate) disk_total_bytes: Gauge,
    pub(crate) memory_bytes: Gauge,
    pub(crate) memory_limit_bytes: Gauge,
    component_memory: Family<ComponentLabel, Gauge>,
    pub(crate) segment_wal_bytes: Gauge,
    pub(crate) erased_until_timestamp_seconds: Gauge,
    pub(crate) raft_groups: Gauge,
    pub(crate) raft_leaders: Gauge,
    pub(crate) raft_apply_lag: Gauge,
    pub(crate) uptime_seconds: Gauge,
    /// Set by the Kafka frontend.
    pub fetch_sessions: FetchSessionMetrics,
    pub(crate) catch_up: catch_up::CatchUpMetrics,
    pub(crate) disk_scheduler: disk_scheduler::DiskSchedulerMetrics,
    pub(crate) scrub: scrub::ScrubMetrics,
    pub(crate) crons: crons::CronMetrics,
    pub(crate) groups: GroupMetrics,
    pub(crate) keys: keys::KeyMetrics,
    pub(crate) queues: QueueMetrics,
    pub(crate) remote_storage: RemoteStorageMetrics,
    pub(crate) schemas: SchemaMetrics,
    pub(crate) topics: TopicMetrics,
}

/// A latency histogram with buckets from 50 µs to about 26 s.
fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(50e-6, 2.0, 20))
}

impl ApiMetrics {
    /// Creates the metrics and registers them with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let by_acks: Family<AcksLabel, Histogram> = Family::new_with_constructor(latency_histogram);
        let acks = |acks| by_acks.get_or_create_owned(&AcksLabel { acks });
        let metrics = Self {
            messages_received: Counter::default(),
            messages_stored: Counter::default(),
            sequence_conflicts: Counter::default(),
            rejected_certificates: Counter::default(),
            messages_failed: Family::default(),
            messages_failed_by_broker: Counter::default(),
            batch_size: Histogram::new(exponential_buckets(1.0, 2.0, 16)),
            produce_seconds: [acks("0"), acks("leader"), acks("all")],
            fetch_seconds: latency_histogram(),
            fetched_bytes: Counter::default(),
            messages_fetched: Counter::default(),
            produced_bytes: Counter::default(),
            stored_bytes: Counter::default(),
            health_status: FloatGauge::default(),
            component_health: Family::default(),
            conditions: Family::default(),
            limit_usage: Family::default(),
            active_connections: Gauge::default(),
            connections: Counter::default(),
            connection_errors: Counter::default(),
            slow_readers_closed: Counter::default(),
            reads_waiting_for_memory: Gauge::default(),
            connections_refused: Family::default(),
            disk_free_bytes: Gauge::default(),
            disk_total_bytes: Gauge::default(),
            memory_bytes: Gauge::default(),
            memory_limit_bytes: Gauge::default(),
            component_memory: Family::default(),
            segment_wal_bytes: Gauge::default(),
            erased_until_timestamp_seconds: Gauge::default(),
            raft_groups: Gauge::default(),
            raft_leaders: Gauge::default(),
            raft_apply_lag: Gauge::default(),
            uptime_seconds: Gauge::default(),
            fetch_sessions: FetchSessionMetrics::default(),
            catch_up: catch_up::CatchUpMetrics::default(),
            disk_scheduler: disk_scheduler::DiskSchedulerMetrics::default(),
            scrub: scrub::ScrubMetrics::default(),
            crons: crons::CronMetrics::default(),
            groups: GroupMetrics::default(),
            keys: keys::KeyMetrics::new(latency_histogram()),
            queues: QueueMetrics::default(),
            remote_storage: RemoteStorageMetrics::default(),
            schemas: SchemaMetrics::default(),
            topics: TopicMetrics::default(),
        };
        registry.register("altair_produce_seconds", "Produce latency, from request to response", by_acks);
        // A metric family without series is not exported, so create the common series up front for
        // dashboards.
        for code in
            [ErrorCode::CorruptBatch, ErrorCode::NotLeader, ErrorCode::OutcomeUnknown, ErrorCode::Overloaded]
        {
            metrics.record_failed(code, 0);
        }
        for limit in [ALL_CONNECTIONS, CONNECTIONS_PER_ADDRESS, CONNECTIONS_BEFORE_LOGIN] {
            drop(metrics.connections_refused(limit));
        }
        metrics.register_traffic(registry);
        metrics.register_state(registry);
        metrics.fetch_sessions.register(registry);
        metrics.catch_up.register(registry);
        metrics.disk_scheduler.register(registry);
        metrics.scrub.register(registry);
        metrics.crons.register(registry);
        metrics.groups.register(registry);
        metrics.keys.register(registry);
        let help = "Estimated memory of a cache or table";
        registry.register("altair_memory_component_bytes", help, metrics.component_memory.clone());
        metrics.queues.register(registry);
        metrics.remote_storage.register(registry);
        metrics.schemas.register(registry);
        metrics.topics.register(registry);
        metrics
    }

    pub(crate) fn set_component_memory(&self, component: &'static str, bytes: u64) {
        self.component_memory
            .get_or_create(&ComponentLabel { component })
            .set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Registers the write-ahead log's metrics, plus aliases for the fsync latency that users of other
    /// brokers will recognize.
    pub fn register_wal(wal: &raft_store::WalMetrics, registry: &mut Registry) {
        wal.register(registry);
        let names = [
            ("altair_fsync_seconds", "Latency of each WAL fsync; alias of altair_wal_sync_seconds"),
            (
                "altair_flush_duration_seconds",
                "Time to flush a group of writes to disk; alias of altair_wal_sync_seconds",
            ),
        ];
        for (name, help) in names {
            registry.register(name, help, wal.sync_seconds.clone());
        }
    }

    fn register_traffic(&self, registry: &mut Registry) {
        let counters = [
            ("altair_messages_received", "Records received from producers", &self.messages_received),
            ("altair_messages_stored", "Records acknowledged to producers", &self.messages_stored),
            (
                "altair_producer_sequence_conflicts",
                "Producers that began to reuse sequence numbers in a replica",
                &self.sequence_conflicts,
            ),
            ("altair_produced_bytes", "Size of the batches received from producers", &self.produced_bytes),
            ("altair_fetched_bytes", "Size of the batches sent to consumers", &self.fetched_bytes),
            ("altair_messages_fetched", "Records sent to consumers", &self.messages_fetched),
            ("altair_connections", "Client connections opened", &self.connections),
            ("altair_connection_errors", "Connections that were rejected or failed", &self.connection_errors),
            (
                "altair_slow_readers_closed",
                "Connections closed because others needed the memory of their unread responses",
                &self.slow_readers_closed,
            ),
            (
                "altair_tls_rejected_certificates",
                "TLS handshakes in which the broker rejected a certificate",
                &self.rejected_certificates,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "altair_messages_failed",
            "Records that were not stored, by error name",
            self.messages_failed.clone(),
        );
        registry.register("altair_batch_size", "Records per produced batch", self.batch_size.clone());
        registry.register(
            "altair_fetch_seconds",
            "Fetch latency, including the wait for new records",
            self.fetch_seconds.clone(),
        );
        registry.register(
            "altair_connections_refused",
            "Connections rejected by a limit, by its key in the limits configuration section",
            self.connections_refused.clone(),
        );
        registry.register(
            "altair_active_connections",
            "Open client connections",
            self.active_connections.clone(),
        );
    }

    fn register_state(&self, registry: &mut Registry) {
        registry.register(
            "altair_health_status",
            "Broker health: 1 healthy, 0.5 degraded, 0 unhealthy",
            self.health_status.clone(),
        );
        registry.register(
            "altair_component_health",
            "Health of each broker component: 1 healthy, 0.5 degraded, 0 unhealthy",
            self.component_health.clone(),
        );
        registry.register(
            "altair_health_conditions",
            "Conditions that /health lists, by kind",
            self.conditions.clone(),
        );
        registry.register(
            "altair_limit_used_ratio",
            "Used share of each limit that fills over time",
            self.limit_usage.clone(),
        );
        let gauges = [
            ("altair_disk_free_bytes", "Free space on the data directory's disk", &self.disk_free_bytes),
            ("altair_disk_total_bytes", "Size of the data directory's disk", &self.disk_total_bytes),
            ("altair_memory_bytes", "Memory used by the broker", &self.memory_bytes),
            (
                "altair_reads_waiting_for_memory",
                "Reads that wait until other clients have read their responses",
                &self.reads_waiting_for_memory,
            ),
            (
                "altair_memory_limit_bytes",
                "Memory limit: the machine's memory or the lowest cgroup limit",
                &self.memory_limit_bytes,
            ),
            (
                "altair_segment_wal_bytes",
                "Segment data that is stored in write-ahead log (WAL) files",
                &self.segment_wal_bytes,
            ),
            (
                "altair_erased_until_timestamp_seconds",
                "Unix time up to which removed records have been erased from the data directory, or 0",
                &self.erased_until_timestamp_seconds,
            ),
            (
                "altair_raft_groups",
                "Raft groups on this broker: one per replica, plus the metadata group",
                &self.raft_groups,
            ),
            ("altair_raft_leader", "Raft groups that this broker leads", &self.raft_leaders),
            (
                "altair_raft_apply_lag",
                "Entries that are committed but not yet applied on this broker",
                &self.raft_apply_lag,
            ),
            ("altair_uptime_seconds", "Time since the broker started", &self.uptime_seconds),
        ];
        for (name, help, gauge) in gauges {
            registry.register(name, help, gauge.clone());
        }
    }

    pub(crate) fn connections_refused(&self, limit: &'static str) -> Counter {
        self.connections_refused.get_or_create_owned(&LimitLabel { limit })
    }

    pub(crate) fn record_failed(&self, code: ErrorCode, records: u64) {
        if code == ErrorCode::Overloaded || code.http_status() >= 500 {
            self.messages_failed_by_broker.inc_by(records);
        }
        self.messages_failed.get_or_create_owned(&FailureReasonLabel { reason: code.name() }).inc_by(records);
    }

    pub(crate) fn produce_seconds(&self, acks: engine::partition::Acks) -> &Histogram {
        use engine::partition::Acks;
        let [none, leader, all] = &self.produce_seconds;
        match acks {
            Acks::None => none,
            Acks::Leader => leader,
            Acks::All => all,
        }
    }

    pub(crate) fn set_conditions(&self, conditions: &[&HealthCondition]) {
        for code in Code::ALL {
            let label = ConditionLabel { kind: Cause::kind_for_code(code.name()) };
            let count = conditions.iter().map(|condition| i64::from(condition.is(*code))).sum();
            if count > 0 || ALERTED_CONDITIONS.contains(code) {
                self.conditions.get_or_create_owned(&label).set(count);
            } else {
                self.conditions.remove(&label);
            }
        }
    }

    pub(crate) fn set_limit_usage(&self, used_ratios: &std::collections::BTreeMap<&'static str, f64>) {
        for (limit, ratio) in used_ratios {
            self.limit_usage.get_or_create_owned(&LimitLabel { limit }).set(*ratio);
        }
    }

    pub(crate) fn set_component_health(&self, set_component_health: &'static str, health: f64) {
        self.component_health
            .get_or_create_owned(&ComponentLabel { component: set_component_health })
            .set(health);
    }
}
