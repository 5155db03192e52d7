//! Health checks based on the broker's throughput and failure counts during the last minute.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use diagnostics::{Code, ConditionScope, HealthCondition};
use serde_json::json;
use tokio::time::Instant;

use crate::BrokerWebhookStats;
use crate::cluster::monitoring::health::component_status::ComponentHealth;

/// Interval between two snapshots of the counters.
pub(super) const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5);
/// Number of snapshots retained (one minute).
const MAX_SNAPSHOTS: usize = 12;
/// The broker is degraded if its write success rate falls below this fraction.
const MIN_SUCCESS_RATE: f64 = 0.95;
/// The success rate is evaluated only if at least this many records were attempted.
const MIN_EVALUATED_RECORDS: u64 = 20;
/// The broker is degraded if its open connections exceed this percentage of the connection limit.
const CONNECTION_WARNING_PERCENT: u64 = 90;
/// The broker is degraded if a read has waited this long for the memory of its response.
const LONG_MEMORY_WAIT: Duration = Duration::from_secs(5);

/// Number of failing webhook endpoints that is always tolerated, however few endpoints there are in total.
const TOLERATED_FAILING_ENDPOINTS: u64 = 2;

/// The current usage of the broker's caches.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CacheUsage {
    /// Size in bytes of the tail cache, which holds the newest records of all partitions. The next field is
    /// its limit.
    pub(super) tail_cache_bytes: u64,
    pub(super) tail_cache_limit: u64,
    /// Size in bytes of the cached write-ahead log entries.
    pub(super) wal_cache_bytes: u64,
    pub(super) open_segments: u64,
}

/// Cumulative counters since the broker started.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HealthCounters {
    pub(super) wal_writes: u64,
    pub(super) wal_bytes: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) stored: u64,
    /// Records that were not stored for reasons other than a client error.
    pub(super) failed: u64,
    pub(super) connections: u64,
    pub(super) connection_errors: u64,
    pub(super) slow_readers_closed: u64,
    pub(super) push_requests: u64,
    pub(super) push_succeeded: u64,
    pub(super) cache_hits: u64,
    pub(super) cache_misses: u64,
}

impl HealthCounters {
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            wal_writes: self.wal_writes.saturating_sub(before.wal_writes),
            wal_bytes: self.wal_bytes.saturating_sub(before.wal_bytes),
            records: self.records.saturating_sub(before.records),
            bytes: self.bytes.saturating_sub(before.bytes),
            stored: self.stored.saturating_sub(before.stored),
            failed: self.failed.saturating_sub(before.failed),
            connections: self.connections.saturating_sub(before.connections),
            connection_errors: self.connection_errors.saturating_sub(before.connection_errors),
            slow_readers_closed: self.slow_readers_closed.saturating_sub(before.slow_readers_closed),
            push_requests: self.push_requests.saturating_sub(before.push_requests),
            push_succeeded: self.push_succeeded.saturating_sub(before.push_succeeded),
            cache_hits: self.cache_hits.saturating_sub(before.cache_hits),
            cache_misses: self.cache_misses.saturating_sub(before.cache_misses),
        }
    }
}

/// The counter snapshots of the last minute, oldest first.
#[derive(Debug, Default)]
pub(crate) struct HealthCounterSnapshots(Mutex<VecDeque<(Instant, HealthCounters)>>);

impl HealthCounterSnapshots {
    pub(super) fn record(&self, counts: HealthCounters) {
        let mut snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if snapshots.len() == MAX_SNAPSHOTS {
            snapshots.pop_front();
        }
        snapshots.push_back((Instant::now(), counts));
    }

    /// Returns the newest snapshot that is at least one interval old.
    pub(super) fn previous(&self) -> HealthCounters {
        let snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        snapshots.iter().nth_back(1).map(|(_, counts)| *counts).unwrap_or_default()
    }

    pub(super) fn oldest(&self) -> Option<(Instant, HealthCounters)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).front().copied()
    }
}

/// The increase of the counters during the last minute, or since startup if that is shorter.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastMinuteCounterDeltas {
    pub(super) counts: HealthCounters,
    pub(super) seconds: f64,
    /// Whether a write has failed since [`HealthCounterSnapshots::previous`].
    pub(super) has_new_failures: bool,
}

impl LastMinuteCounterDeltas {
    /// Converts a count to a per-second rate, rounded to one decimal place.
    #[expect(
        clippy::cast_precision_loss,
        reason = "a displayed rate does not need more than 52 bits of precision"
    )]
    fn per_second(self, count: u64) -> f64 {
        (count as f64 / self.seconds * 10.0).round() / 10.0
    }

    pub(super) fn wal_rates(self) -> serde_json::Value {
        json!({
            "writes_per_second": self.per_second(self.counts.wal_writes),
            "bytes_per_second": self.per_second(self.counts.wal_bytes),
        })
    }

    /// Evaluates the write success rate. `operations` is the number of records received since startup.
    pub(super) fn evaluate_writes(self, operations: u64) -> ComponentHealth {
        let HealthCounters { records, bytes, stored, failed, .. } = self.counts;
        let attempted = stored + failed;
        #[expect(
            clippy::cast_precision_loss,
            reason = "a displayed ratio does not need more than 52 bits of precision"
        )]
        let success = if attempted == 0 { 1.0 } else { stored as f64 / attempted as f64 };
        ComponentHealth::new(json!({ "operation_count": operations, "success_rate": success }))
            .rates(json!({
                "records_per_second": self.per_second(records),
                "bytes_per_second": self.per_second(bytes),
            }))
            .thresholds(json!({ "success_rate": MIN_SUCCESS_RATE }))
            .report_if(
                self.has_new_failures && success < MIN_SUCCESS_RATE && attempted >= MIN_EVALUATED_RECORDS,
                || {
                    let message =
                        format!("{failed} of {attempted} records could not be stored during the last minute");
                    HealthCondition::degraded(Code::BrokerOverloaded, message)
                        .with_scope(ConditionScope::Local)
                },
            )
    }

    /// Evaluates webhook delivery. A single failing endpoint is not the broker's fault, but if most of them
    /// fail, the broker's own connectivity may be the cause.
    pub(super) fn evaluate_webhooks(self, current: BrokerWebhookStats) -> ComponentHealth {
        let HealthCounters { push_requests: requests, push_succeeded: succeeded, .. } = self.counts;
        let threshold = (current.endpoints / 2).max(TOLERATED_FAILING_ENDPOINTS);
        let (failing, endpoints) = (current.failing, current.endpoints);
        ComponentHealth::new(
            json!({ "endpoints": endpoints, "failing": failing, "in_flight": current.in_flight }),
        )
        .rates(json!({
            "requests_per_second": self.per_second(requests),
            "failures_per_second": self.per_second(requests.saturating_sub(succeeded)),
        }))
        .thresholds(json!({ "failing": threshold }))
        .report_if(failing > threshold, || {
            let message = format!(
                "{failing} of {endpoints} webhook endpoints are failing: check that this broker can reach \
                 them"
            );
            HealthCondition::degraded(Code::DeadEndpoint, message).with_scope(ConditionScope::Local)
        })
    }

    /// Evaluates the memory usage of the caches and reports their hit and miss rates.
    pub(super) fn evaluate_caches(self, current: CacheUsage) -> ComponentHealth {
        let CacheUsage { tail_cache_bytes, tail_cache_limit, wal_cache_bytes, open_segments } = current;
        let threshold = tail_cache_limit.saturating_add(tail_cache_limit / 8);
        let details = json!({
            "newest_records_bytes": tail_cache_bytes,
            "log_entries_bytes": wal_cache_bytes,
            "open_segments": open_segments,
        });
        ComponentHealth::new(details)
            .rates(json!({
                "hits_per_second": self.per_second(self.counts.cache_hits),
                "misses_per_second": self.per_second(self.counts.cache_misses),
            }))
            .thresholds(json!({ "newest_records_bytes": threshold }))
            .report_if(tail_cache_bytes > threshold, || {
                let message =
                    "the cache of recent records uses more memory than limits.tail_cache_bytes allows";
                HealthCondition::warning(Code::BrokerOverloaded, message)
            })
    }

    /// Evaluates the number of open connections against the limit, and the memory of their unread responses.
    pub(super) fn evaluate_connections(
        self,
        open: u64,
        max: u64,
        longest_memory_wait: Duration,
    ) -> ComponentHealth {
        let threshold = max.saturating_mul(CONNECTION_WARNING_PERCENT) / 100;
        ComponentHealth::new(json!({ "open": open, "max": max }))
            .rates(json!({
                "opened_per_second": self.per_second(self.counts.connections),
                "errors_per_second": self.per_second(self.counts.connection_errors),
            }))
            .thresholds(json!({ "open": threshold }))
            .report_if(open > threshold, || {
                let message = format!(
                    "{open} connections are open, and limits.connections and the open file limit allow {max}"
                );
                HealthCondition::warning(Code::BrokerOverloaded, message)
            })
            .report_if(self.counts.slow_readers_closed > 0 || longest_memory_wait >= LONG_MEMORY_WAIT, || {
                let message = "slow consumers hold the memory for responses, so they wait for each other or are \
                               disconnected: give this broker more memory";
                HealthCondition::warning(Code::BrokerOverloaded, message)
            })
    }
}

#[cfg(test)]
mod tests {
    use diagnostics::HealthLevel;

    use super::*;

    fn recent_counts(stored: u64, failed: u64) -> LastMinuteCounterDeltas {
        let counts = HealthCounters { records: stored + failed, stored, failed, ..HealthCounters::default() };
        LastMinuteCounterDeltas { counts, seconds: 60.0, has_new_failures: true }
    }

    #[test]
    fn failed_writes_degrade_the_broker() {
        let good = recent_counts(95, 5).evaluate_writes(1_000);
        assert_eq!((good.health, &good.details["success_rate"]), (HealthLevel::Healthy, &json!(0.95)));
        assert_eq!(good.rates["records_per_second"], json!(1.7));
        let bad = recent_counts(90, 10).evaluate_writes(1_000);
        assert_eq!(bad.health, HealthLevel::Degraded);
        assert!(bad.message.starts_with("10 of 100 records"), "{}", bad.message);
        assert_eq!(
            recent_counts(0, 3).evaluate_writes(3).health,
            HealthLevel::Healthy,
            "too few records to evaluate"
        );
        assert_eq!(recent_counts(0, 0).evaluate_writes(0).details["success_rate"], json!(1.0));
    }

    #[test]
    fn broker_is_degraded_only_if_most_webhook_endpoints_fail() {
        let health_with = |endpoints, failing| {
            let status = BrokerWebhookStats { endpoints, failing, ..BrokerWebhookStats::default() };
            recent_counts(0, 0).evaluate_webhooks(status).health
        };
        assert_eq!([health_with(1, 1), health_with(2, 2), health_with(9, 4)], [HealthLevel::Healthy; 3]);
        assert_eq!([health_with(3, 3), health_with(9, 5)], [HealthLevel::Degraded; 2]);
    }

    #[test]
    fn cache_health_reports_hit_rate_and_excess_memory() {
        let counts = HealthCounters { cache_hits: 600, cache_misses: 60, ..HealthCounters::default() };
        let usage = CacheUsage { tail_cache_bytes: 800, tail_cache_limit: 800, ..CacheUsage::default() };
        let component =
            LastMinuteCounterDeltas { counts, seconds: 60.0, has_new_failures: true }.evaluate_caches(usage);
        assert_eq!(
            (component.health, &component.rates["hits_per_second"]),
            (HealthLevel::Healthy, &json!(10.0))
        );
        let full = CacheUsage { tail_cache_bytes: 901, ..usage };
        assert_eq!(recent_counts(0, 0).evaluate_caches(full).health, HealthLevel::Degraded);
    }

    #[test]
    fn connections_near_their_limit_degrade_the_broker() {
        assert_eq!(
            recent_counts(0, 0).evaluate_connections(90, 100, Duration::ZERO).health,
            HealthLevel::Healthy
        );
        assert_eq!(
            recent_counts(0, 0).evaluate_connections(91, 100, Duration::ZERO).health,
            HealthLevel::Degraded
        );
    }

    #[test]
    fn long_wait_for_response_memory_degrades_the_broker() {
        let mut recent = recent_counts(0, 0);
        assert_eq!(recent.evaluate_connections(1, 100, LONG_MEMORY_WAIT / 2).health, HealthLevel::Healthy);
        assert_eq!(recent.evaluate_connections(1, 100, LONG_MEMORY_WAIT).health, HealthLevel::Degraded);
        recent.counts.slow_readers_closed = 1;
        assert_eq!(recent.evaluate_connections(1, 100, Duration::ZERO).health, HealthLevel::Degraded);
    }
}
