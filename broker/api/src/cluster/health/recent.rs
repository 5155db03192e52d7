//! Health checks based on the broker's throughput and failure counts during the last minute.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::PushStanding;
use crate::cluster::health::component::{ComponentHealth, Health};

/// Interval between two snapshots of the counters.
pub(super) const EVERY: Duration = Duration::from_secs(5);
/// Number of snapshots retained (one minute).
const KEPT: usize = 12;
/// The broker is degraded if its write success rate falls below this fraction.
const SUCCESS_MIN: f64 = 0.95;
/// The success rate is evaluated only if at least this many records were attempted.
const JUDGED_MIN: u64 = 20;
/// The broker is degraded if its open connections exceed this percentage of the connection limit.
const OPEN_PERCENT: u64 = 90;

/// Number of failing webhook endpoints that is always tolerated, however few endpoints there are in total.
const FAILING_MIN: u64 = 2;

/// The current usage of the broker's caches.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CacheUse {
    /// Size in bytes of the tail cache, which holds the newest records of all partitions. The next field is
    /// its limit.
    pub(super) newest_bytes: u64,
    pub(super) newest_bytes_max: u64,
    /// Size in bytes of the cached write-ahead log entries.
    pub(super) log_bytes: u64,
    pub(super) open_segments: u64,
}

/// Cumulative counters since the broker started.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) wal_writes: u64,
    pub(super) wal_bytes: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) stored: u64,
    /// Records that were not stored for reasons other than a client error.
    pub(super) failed: u64,
    pub(super) connections: u64,
    pub(super) connection_errors: u64,
    pub(super) push_requests: u64,
    pub(super) push_done: u64,
    pub(super) cache_hits: u64,
    pub(super) cache_misses: u64,
}

impl Counts {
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
            push_requests: self.push_requests.saturating_sub(before.push_requests),
            push_done: self.push_done.saturating_sub(before.push_done),
            cache_hits: self.cache_hits.saturating_sub(before.cache_hits),
            cache_misses: self.cache_misses.saturating_sub(before.cache_misses),
        }
    }
}

/// The counter snapshots of the last minute, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Recent(Mutex<VecDeque<(Instant, Counts)>>);

impl Recent {
    pub(super) fn note(&self, counts: Counts) {
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if readings.len() == KEPT {
            readings.pop_front();
        }
        readings.push_back((Instant::now(), counts));
    }

    pub(super) fn oldest(&self) -> Option<(Instant, Counts)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).front().copied()
    }
}

/// The increase of the counters during the last minute, or since startup if that is shorter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lately {
    pub(super) counts: Counts,
    pub(super) seconds: f64,
}

impl Lately {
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
    pub(super) fn writes(self, operations: u64) -> ComponentHealth {
        let Counts { records, bytes, stored, failed, .. } = self.counts;
        let tried = stored + failed;
        #[expect(
            clippy::cast_precision_loss,
            reason = "a displayed ratio does not need more than 52 bits of precision"
        )]
        let success = if tried == 0 { 1.0 } else { stored as f64 / tried as f64 };
        ComponentHealth::new(json!({ "operation_count": operations, "success_rate": success }))
            .rates(json!({
                "records_per_second": self.per_second(records),
                "bytes_per_second": self.per_second(bytes),
            }))
            .thresholds(json!({ "success_rate": SUCCESS_MIN }))
            .worse(success < SUCCESS_MIN && tried >= JUDGED_MIN, Health::Degraded, || {
                format!("{failed} of {tried} records could not be stored during the last minute")
            })
    }

    /// Evaluates webhook delivery. A single failing endpoint is not the broker's fault, but if most of them
    /// fail, the broker's own connectivity may be the cause.
    pub(super) fn push(self, now: PushStanding) -> ComponentHealth {
        let Counts { push_requests: requests, push_done: done, .. } = self.counts;
        let many = (now.endpoints / 2).max(FAILING_MIN);
        let (failing, endpoints) = (now.failing, now.endpoints);
        ComponentHealth::new(
            json!({ "endpoints": endpoints, "failing": failing, "in_flight": now.in_flight }),
        )
        .rates(json!({
            "requests_per_second": self.per_second(requests),
            "failures_per_second": self.per_second(requests.saturating_sub(done)),
        }))
        .thresholds(json!({ "failing": many }))
        .worse(failing > many, Health::Degraded, || {
            format!(
                "{failing} of {endpoints} webhook endpoints are failing: check that this broker can reach \
                 them"
            )
        })
    }

    /// Evaluates the memory usage of the caches and reports their hit and miss rates.
    pub(super) fn caches(self, now: CacheUse) -> ComponentHealth {
        let CacheUse { newest_bytes, newest_bytes_max, log_bytes, open_segments } = now;
        let most = newest_bytes_max.saturating_add(newest_bytes_max / 8);
        let details = json!({
            "newest_records_bytes": newest_bytes,
            "log_entries_bytes": log_bytes,
            "open_segments": open_segments,
        });
        ComponentHealth::new(details)
            .rates(json!({
                "hits_per_second": self.per_second(self.counts.cache_hits),
                "misses_per_second": self.per_second(self.counts.cache_misses),
            }))
            .thresholds(json!({ "newest_records_bytes": most }))
            .worse(newest_bytes > most, Health::Degraded, || {
                "the tail cache uses more memory than limits.tail_cache_bytes allows".to_owned()
            })
    }

    /// Evaluates the number of open connections against the limit.
    pub(super) fn connections(self, open: u64, max: u64) -> ComponentHealth {
        let many = max.saturating_mul(OPEN_PERCENT) / 100;
        ComponentHealth::new(json!({ "open": open, "max": max }))
            .rates(json!({
                "opened_per_second": self.per_second(self.counts.connections),
                "errors_per_second": self.per_second(self.counts.connection_errors),
            }))
            .thresholds(json!({ "open": many }))
            .worse(open > many, Health::Degraded, || {
                format!("{open} connections are open, and limits.connections allows {max}")
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lately(stored: u64, failed: u64) -> Lately {
        let counts = Counts { records: stored + failed, stored, failed, ..Counts::default() };
        Lately { counts, seconds: 60.0 }
    }

    #[test]
    fn records_that_cannot_be_stored_degrade_the_broker() {
        let good = lately(95, 5).writes(1_000);
        assert_eq!((good.health, &good.details["success_rate"]), (Health::Healthy, &json!(0.95)));
        assert_eq!(good.rates["records_per_second"], json!(1.7));
        let bad = lately(90, 10).writes(1_000);
        assert_eq!(bad.health, Health::Degraded);
        assert!(bad.message.starts_with("10 of 100 records"), "{}", bad.message);
        assert_eq!(lately(0, 3).writes(3).health, Health::Healthy, "too few records to evaluate");
        assert_eq!(lately(0, 0).writes(0).details["success_rate"], json!(1.0));
    }

    #[test]
    fn one_dead_endpoint_is_no_fault_of_the_broker_and_many_are() {
        let judged = |endpoints, failing| {
            let standing = PushStanding { endpoints, failing, ..PushStanding::default() };
            lately(0, 0).push(standing).health
        };
        assert_eq!([judged(1, 1), judged(2, 2), judged(9, 4)], [Health::Healthy; 3]);
        assert_eq!([judged(3, 3), judged(9, 5)], [Health::Degraded; 2]);
    }

    #[test]
    fn caches_tell_how_often_they_help() {
        let counts = Counts { cache_hits: 600, cache_misses: 60, ..Counts::default() };
        let held = CacheUse { newest_bytes: 800, newest_bytes_max: 800, ..CacheUse::default() };
        let found = Lately { counts, seconds: 60.0 }.caches(held);
        assert_eq!((found.health, &found.rates["hits_per_second"]), (Health::Healthy, &json!(10.0)));
        let full = CacheUse { newest_bytes: 901, ..held };
        assert_eq!(lately(0, 0).caches(full).health, Health::Degraded);
    }

    #[test]
    fn connections_near_their_limit_degrade_the_broker() {
        assert_eq!(lately(0, 0).connections(90, 100).health, Health::Healthy);
        assert_eq!(lately(0, 0).connections(91, 100).health, Health::Degraded);
    }
}
