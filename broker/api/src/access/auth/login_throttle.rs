//! Throttles failed password logins, to slow down brute-force attacks without delaying other clients.
//!
//! Each failure is counted against three keys: the address and user together, the address, and the user
//! across all addresses. Failures expire at a fixed rate (a leaky bucket). Once a key has used up its burst
//! allowance, further attempts must wait.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::access::connection_limits::address_limit_key;

/// Maximum number of throttle entries, and of remembered successful (address, user) pairs.
const MAX_ENTRIES: usize = 10_000;
/// Number of shared counters for failed logins that do not fit into the table.
const OVERFLOW_SLOTS: u64 = 1 << 16;
/// Minimum time between two scans of a full table for expired entries.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before responding to the first failed login. It doubles with each further failure, up to
/// `MAX_FAILURE_DELAY`.
const INITIAL_FAILURE_DELAY: Duration = Duration::from_millis(50);
const MAX_FAILURE_DELAY: Duration = Duration::from_secs(5);
/// Maximum length of a user name, in characters.
const MAX_NAME_CHARS: usize = wire::limits::TOPIC_NAME_LEN_MAX;

/// A key that failed logins are counted against.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum FailedLoginKey {
    /// One user, from one address.
    AddressAndUser(IpAddr, String),
    Address(IpAddr),
    User(String),
}

impl FailedLoginKey {
    /// Returns the number of failures allowed without waiting, and the time it takes for one failure to
    /// expire.
    const fn allowance(&self) -> (u32, Duration) {
        match self {
            Self::AddressAndUser(..) => (10, Duration::from_secs(1)),
            Self::Address(_) => (100, Duration::from_millis(200)),
            Self::User(_) => (100, Duration::from_millis(100)),
        }
    }

    /// The shared counter that is used while the table is full.
    fn overflow_slot(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish() % OVERFLOW_SLOTS
    }
}

/// Tracks failed logins and computes how long further attempts must wait.
#[derive(Default)]
pub(crate) struct LoginThrottle(Mutex<LoginThrottleState>);

#[derive(Default)]
struct LoginThrottleState {
    /// For each key, the time at which all of its failures will have expired.
    expiries: BTreeMap<FailedLoginKey, Instant>,
    /// The (address, user) pairs with a successful login. They are exempt from the per-user limit, which
    /// other addresses can exhaust.
    succeeded: BTreeSet<(IpAddr, String)>,
    /// Entries that did not fit into `expiries`, by [`FailedLoginKey::overflow_slot`]. A collision can only
    /// throttle more, never less.
    overflow: BTreeMap<u64, Instant>,
    /// When `expiries` was last scanned for expired entries.
    purged_at: Option<Instant>,
}

impl LoginThrottleState {
    /// The time at which all failed logins of `key` have expired, at least `now`.
    fn expiry(&self, key: &FailedLoginKey, now: Instant) -> Instant {
        let recorded = [self.expiries.get(key), self.overflow.get(&key.overflow_slot())];
        recorded.into_iter().flatten().copied().fold(now, Instant::max)
    }

    /// Stores a new expiry. A full table neither drops it nor evicts another: either would let a flood of names disable the throttle.
    fn record(&mut self, key: FailedLoginKey, expiry: Instant, now: Instant) {
        if self.expiries.len() >= MAX_ENTRIES && self.purged_at.is_none_or(|at| now >= at + PURGE_INTERVAL) {
            self.purged_at = Some(now);
            self.expiries.retain(|_, until| *until > now);
        }
        if self.expiries.len() < MAX_ENTRIES || self.expiries.contains_key(&key) {
            self.expiries.insert(key, expiry);
            return;
        }
        // Capped, so that the other users of a slot are not delayed for long after the failures stop.
        let (burst, interval) = key.allowance();
        let slot = self.overflow.entry(key.overflow_slot()).or_insert(now);
        *slot = expiry.min(now + interval * burst).max(*slot);
    }
}

fn truncate_name(user: &str) -> String {
    user.chars().take(MAX_NAME_CHARS).collect()
}

impl LoginThrottle {
    fn state(&self) -> MutexGuard<'_, LoginThrottleState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long a login attempt for `user` from `host` must wait.
    pub(crate) fn required_wait(&self, host: Option<IpAddr>, user: &str, now: Instant) -> Duration {
        let Some(host) = host.map(address_limit_key) else { return Duration::ZERO };
        let (state, pair) = (self.state(), (host, truncate_name(user)));
        let mut keys =
            vec![FailedLoginKey::AddressAndUser(host, pair.1.clone()), FailedLoginKey::Address(host)];
        if !state.succeeded.contains(&pair) {
            keys.push(FailedLoginKey::User(pair.1));
        }
        let wait = |key: &FailedLoginKey| {
            let (burst, interval) = key.allowance();
            let backlog = state.expiry(key, now) - now;
            // The allowance must have capacity for one more failure.
            (backlog + interval).saturating_sub(interval * burst)
        };
        keys.iter().map(wait).max().unwrap_or_default()
    }

    /// Records a failed login and returns how long to delay the response. A failure without a user name is
    /// not counted against the address-wide or per-user limit.
    pub(crate) fn record_failure(&self, host: Option<IpAddr>, user: &str, now: Instant) -> Duration {
        let Some(host) = host.map(address_limit_key) else { return Duration::ZERO };
        let (user, mut state) = (truncate_name(user), self.state());
        let mut keys = vec![FailedLoginKey::AddressAndUser(host, user.clone())];
        if !user.is_empty() {
            keys.extend([FailedLoginKey::Address(host), FailedLoginKey::User(user)]);
        }
        let mut delay = INITIAL_FAILURE_DELAY;
        for key in keys {
            let (_, interval) = key.allowance();
            let is_pair_key = matches!(key, FailedLoginKey::AddressAndUser(..));
            let until = state.expiry(&key, now) + interval;
            if is_pair_key {
                let earlier_failures = (until - now - interval).as_millis().div_ceil(interval.as_millis());
                delay = INITIAL_FAILURE_DELAY
                    * 2_u32.saturating_pow(u32::try_from(earlier_failures).unwrap_or(u32::MAX).min(20));
            }
            state.record(key, until, now);
        }
        delay.min(MAX_FAILURE_DELAY)
    }

    /// Records a successful login.
    pub(crate) fn record_success(&self, host: Option<IpAddr>, user: &str) {
        let Some(host) = host.map(address_limit_key) else { return };
        let mut state = self.state();
        if state.succeeded.len() >= MAX_ENTRIES {
            state.succeeded.clear();
        }
        state.succeeded.insert((host, truncate_name(user)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_ADDRESS: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)));

    #[test]
    fn repeated_failures_throttle_only_that_address_and_user() {
        let (throttle, start) = (LoginThrottle::default(), Instant::now());
        let mut attempts = 0;
        for millis in 0..60_000 {
            let now = start + Duration::from_millis(millis);
            while throttle.required_wait(CLIENT_ADDRESS, "alice", now).is_zero() {
                throttle.record_failure(CLIENT_ADDRESS, "alice", now);
                attempts += 1;
            }
        }
        assert!((60..=70).contains(&attempts), "{attempts} attempts in one minute");
        let now = start + Duration::from_millis(59_500);
        assert!(!throttle.required_wait(CLIENT_ADDRESS, "alice", now).is_zero());
        assert!(throttle.required_wait(CLIENT_ADDRESS, "bob", now).is_zero());
        let other_address = Some(IpAddr::from([10, 0, 0, 2]));
        assert!(throttle.required_wait(other_address, "alice", now).is_zero());
    }

    #[test]
    fn sequential_failures_are_delayed_but_never_locked_out() {
        let (throttle, mut now) = (LoginThrottle::default(), Instant::now());
        let end = now + Duration::from_secs(300);
        let mut attempts = 0;
        while now < end {
            assert!(
                throttle.required_wait(CLIENT_ADDRESS, "shop", now).is_zero(),
                "throttled after {attempts} attempts"
            );
            now += throttle.record_failure(CLIENT_ADDRESS, "shop", now);
            attempts += 1;
        }
        assert!(attempts < 400, "{attempts}");
    }

    #[test]
    fn distributed_failures_do_not_throttle_a_previously_successful_address() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        throttle.record_success(CLIENT_ADDRESS, "alice");
        for number in 0..200_u8 {
            throttle.record_failure(Some(IpAddr::from([10, 0, 1, number])), "alice", now);
        }
        assert!(!throttle.required_wait(Some(IpAddr::from([10, 0, 2, 1])), "alice", now).is_zero());
        assert!(throttle.required_wait(CLIENT_ADDRESS, "alice", now).is_zero());
    }

    #[test]
    fn failed_logins_are_throttled_while_the_table_is_full() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        for number in 0..5_000_u32 {
            let host = std::net::Ipv4Addr::from_bits(0x0b00_0000 + number);
            throttle.record_failure(Some(host.into()), &format!("user-{number}"), now);
        }
        assert_eq!(throttle.state().expiries.len(), MAX_ENTRIES);
        for _ in 0..10 {
            throttle.record_failure(CLIENT_ADDRESS, "alice", now);
        }
        assert!(!throttle.required_wait(CLIENT_ADDRESS, "alice", now).is_zero());
        assert!(throttle.required_wait(CLIENT_ADDRESS, "bob", now).is_zero(), "other users still log in");

        // Free space in the table does not reset the count.
        let later = now + Duration::from_secs(2);
        for _ in 0..2 {
            throttle.record_failure(CLIENT_ADDRESS, "alice", later);
        }
        assert!(throttle.state().expiries.len() < MAX_ENTRIES);
        assert!(!throttle.required_wait(CLIENT_ADDRESS, "alice", later).is_zero());
    }
}
