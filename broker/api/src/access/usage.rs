//! Tracks the quota usage of users, clients and topics on this broker, with one token bucket for each.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::security::{Balance, Meter, QuotaKind};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Maximum number of tracked token buckets. At the limit, buckets that have refilled completely are evicted.
const KNOWN_MAX: usize = 100_000;
/// Maximum retry delay reported to clients, because the quota may be raised in the meantime.
const TOLD_MAX: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Identifies a token bucket: the entity type, the metric and the entity name.
pub(crate) type Key = (QuotaKind, Meter, String);

/// The token buckets that track recent quota usage.
pub(crate) struct Usage {
    inner: Mutex<Inner>,
    started: Instant,
}

#[derive(Default)]
struct Inner {
    balances: BTreeMap<Key, Balance>,
    /// Time of the last eviction scan, relative to `started`.
    looked: Duration,
}

impl Default for Usage {
    fn default() -> Self {
        Self { inner: Mutex::default(), started: Instant::now() }
    }
}

/// The delay that a request incurred by exceeding its quotas. The frontend holds back the response for this
/// long.
#[derive(Debug, Default)]
pub struct Debt(Mutex<Duration>);

impl Debt {
    pub(crate) fn of(&self) -> MutexGuard<'_, Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the delay and resets it to zero.
    pub fn settle(&self) -> Duration {
        std::mem::take(&mut *self.of())
    }
}

impl Usage {
    /// Charges `amount` to all buckets. If one is exhausted, charges none and returns the time to wait and
    /// that bucket's key.
    pub(crate) fn take(&self, of: &[(Key, u64)], amount: u64) -> Result<(), (Duration, Key)> {
        self.draw(of, amount, false).map(drop)
    }

    /// Charges `amount` even to exhausted buckets. If any is exhausted afterwards, returns the longest time
    /// to wait and that bucket's key.
    pub(crate) fn owe(&self, of: &[(Key, u64)], amount: u64) -> Option<(Duration, Key)> {
        self.draw(of, amount, true).unwrap_or_else(Some)
    }

    fn draw(
        &self,
        of: &[(Key, u64)],
        amount: u64,
        may_owe: bool,
    ) -> Result<Option<(Duration, Key)>, (Duration, Key)> {
        let now = self.started.elapsed();
        let mut usage = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let usage = &mut *usage;
        let balances = &mut usage.balances;
        if balances.len() >= KNOWN_MAX && now >= usage.looked + LOOK_AGAIN {
            usage.looked = now;
            balances.retain(|_, balance| !balance.is_full(now));
        }
        // If the table is still full, new names share one overflow bucket.
        let is_full = balances.len() >= KNOWN_MAX;
        let place = |key: &Key, balances: &BTreeMap<Key, Balance>| {
            if is_full && !balances.contains_key(key) { (key.0, key.1, String::new()) } else { key.clone() }
        };
        let places: Vec<(Key, u64)> = of.iter().map(|(key, rate)| (place(key, balances), *rate)).collect();
        for ((place, rate), (key, _)) in places.iter().zip(of) {
            let balance = balances.entry(place.clone()).or_insert_with(|| Balance::new(*rate, now));
            if let Err(wait) = balance.take(*rate, 0, now)
                && !may_owe
            {
                return Err((wait, key.clone()));
            }
        }
        let mut longest = None;
        for ((place, _), (key, _)) in places.iter().zip(of) {
            if let Some(balance) = balances.get_mut(place) {
                balance.charge(amount);
                let wait = balance.wait();
                if wait > longest.as_ref().map_or(Duration::ZERO, |(longest, _)| *longest) {
                    longest = Some((wait, key.clone()));
                }
            }
        }
        Ok(longest)
    }

    /// Charges for usage that has already occurred.
    pub(crate) fn charge(&self, of: &[(Key, u64)], amount: u64) {
        let mut usage = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        for (key, _) in of {
            // A name that did not fit into the table is charged to the shared overflow bucket.
            let shared = (key.0, key.1, String::new());
            let key = if usage.balances.contains_key(key) { key } else { &shared };
            if let Some(balance) = usage.balances.get_mut(key) {
                balance.charge(amount);
            }
        }
    }
}

pub(crate) fn exceeded(kind: QuotaKind, name: &str, what: &str, wait: Duration) -> ApiError {
    let wait_ms = u32::try_from(wait.min(TOLD_MAX).as_millis()).unwrap_or(u32::MAX).max(1);
    let message = format!("{} {name:?} has exceeded its quota for {what}", kind.name());
    ApiError::new(ErrorCode::QuotaExceeded, message).retry_after_ms(wait_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_charged_when_the_table_is_full() {
        let usage = Usage::default();
        let limit = |name: String| [((QuotaKind::Client, Meter::Fetched, name), 1)];
        for number in 0..KNOWN_MAX {
            usage.take(&limit(number.to_string()), 1_000_000).unwrap();
        }
        let late = limit("late".to_owned());
        usage.take(&late, 0).unwrap();
        usage.charge(&late, 1_000_000);
        assert!(usage.take(&late, 0).is_err());
    }
}
