//! Tracks the quota usage of users, clients and topics on this broker, with one token bucket for each.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::security::{QuotaKind, QuotaMetric, TokenBucket};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Maximum number of tracked token buckets. At the limit, buckets that have refilled completely are evicted.
const MAX_BUCKETS: usize = 100_000;
/// Maximum retry delay reported to clients, because the quota may be raised in the meantime.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(10);
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a token bucket: the entity type, the metric and the entity name.
pub(crate) type QuotaBucketKey = (QuotaKind, QuotaMetric, String);

/// The token buckets that track recent quota usage.
pub(crate) struct QuotaUsageTracker {
    state: Mutex<QuotaBucketTable>,
    started: Instant,
}

#[derive(Default)]
struct QuotaBucketTable {
    buckets: BTreeMap<QuotaBucketKey, TokenBucket>,
    /// Time of the last eviction scan, relative to `started`.
    last_eviction: Duration,
}

impl Default for QuotaUsageTracker {
    fn default() -> Self {
        Self { state: Mutex::default(), started: Instant::now() }
    }
}

/// The delay that a request incurred by exceeding its quotas. The frontend holds back the response for this
/// long.
#[derive(Debug, Default)]
pub struct ThrottleDelay(Mutex<Duration>);

impl ThrottleDelay {
    /// Gives access to the delay.
    pub fn lock(&self) -> MutexGuard<'_, Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the delay and resets it to zero.
    pub fn take(&self) -> Duration {
        std::mem::take(&mut *self.lock())
    }
}

impl QuotaUsageTracker {
    /// Charges `amount` to all buckets. If one is exhausted, charges none and returns the time to wait and
    /// that bucket's key.
    pub(crate) fn try_consume(
        &self,
        limits: &[(QuotaBucketKey, u64)],
        amount: u64,
    ) -> Result<(), (Duration, QuotaBucketKey)> {
        self.consume(limits, amount, false).map(drop)
    }

    /// Charges `amount` even to exhausted buckets. If any is exhausted afterwards, returns the longest time
    /// to wait and that bucket's key.
    pub(crate) fn consume_with_overdraft(
        &self,
        limits: &[(QuotaBucketKey, u64)],
        amount: u64,
    ) -> Option<(Duration, QuotaBucketKey)> {
        self.consume(limits, amount, true).unwrap_or_else(Some)
    }

    fn consume(
        &self,
        limits: &[(QuotaBucketKey, u64)],
        amount: u64,
        allow_overdraft: bool,
    ) -> Result<Option<(Duration, QuotaBucketKey)>, (Duration, QuotaBucketKey)> {
        let now = self.started.elapsed();
        let mut usage = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let usage = &mut *usage;
        let buckets = &mut usage.buckets;
        if buckets.len() >= MAX_BUCKETS && now >= usage.last_eviction + EVICTION_INTERVAL {
            usage.last_eviction = now;
            buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        // If the table is still full, new names share one overflow bucket.
        let is_full = buckets.len() >= MAX_BUCKETS;
        let bucket_key = |key: &QuotaBucketKey, buckets: &BTreeMap<QuotaBucketKey, TokenBucket>| {
            if is_full && !buckets.contains_key(key) { (key.0, key.1, String::new()) } else { key.clone() }
        };
        let bucket_keys: Vec<(QuotaBucketKey, u64)> =
            limits.iter().map(|(key, rate)| (bucket_key(key, buckets), *rate)).collect();
        for ((bucket_key, rate), (key, _)) in bucket_keys.iter().zip(limits) {
            let bucket = buckets.entry(bucket_key.clone()).or_insert_with(|| TokenBucket::new(*rate, now));
            if let Err(wait) = bucket.try_consume(*rate, 0, now)
                && !allow_overdraft
            {
                return Err((wait, key.clone()));
            }
        }
        let mut longest = None;
        for ((bucket_key, _), (key, _)) in bucket_keys.iter().zip(limits) {
            if let Some(bucket) = buckets.get_mut(bucket_key) {
                bucket.charge(amount);
                let wait = bucket.wait_time();
                if wait > longest.as_ref().map_or(Duration::ZERO, |(longest, _)| *longest) {
                    longest = Some((wait, key.clone()));
                }
            }
        }
        Ok(longest)
    }

    /// Charges for usage that has already occurred.
    pub(crate) fn charge(&self, limits: &[(QuotaBucketKey, u64)], amount: u64) {
        let mut usage = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        for (key, _) in limits {
            // A name that did not fit into the table is charged to the shared overflow bucket.
            let shared = (key.0, key.1, String::new());
            let key = if usage.buckets.contains_key(key) { key } else { &shared };
            if let Some(bucket) = usage.buckets.get_mut(key) {
                bucket.charge(amount);
            }
        }
    }
}

pub(crate) fn quota_exceeded(kind: QuotaKind, name: &str, unit: &str, wait: Duration) -> ApiError {
    let wait_ms = u32::try_from(wait.min(MAX_RETRY_AFTER).as_millis()).unwrap_or(u32::MAX).max(1);
    let message = format!("{} {name:?} has exceeded its quota for {unit}", kind.name());
    ApiError::new(ErrorCode::QuotaExceeded, message).retry_after_ms(wait_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_charged_when_the_table_is_full() {
        let usage = QuotaUsageTracker::default();
        let limit = |name: String| [((QuotaKind::Client, QuotaMetric::Fetched, name), 1)];
        for number in 0..MAX_BUCKETS {
            usage.try_consume(&limit(number.to_string()), 1_000_000).unwrap();
        }
        let late = limit("late".to_owned());
        usage.try_consume(&late, 0).unwrap();
        usage.charge(&late, 1_000_000);
        assert!(usage.try_consume(&late, 0).is_err());
    }
}
