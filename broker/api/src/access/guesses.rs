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

use crate::access::connections::counted_as;

/// Maximum number of throttle entries, and of remembered successful (address, user) pairs.
const KNOWN_MAX: usize = 10_000;
/// Number of shared counters for failed logins that do not fit into the table.
const OVERFLOW_SLOTS: u64 = 1 << 16;
/// Minimum time between two scans of a full table for expired entries.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before responding to the first failed login. It doubles with each further failure, up to
/// `MAX_FAILURE_DELAY`.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Maximum length of a user name, in characters.
const NAME_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;

/// A key that failed logins are counted against.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Debtor {
    /// One user, from one address.
    AddressFor(IpAddr, String),
    Address(IpAddr),
    User(String),
}

impl Debtor {
    /// Returns the number of failures allowed without waiting, and the time it takes for one failure to
    /// expire.
    const fn allowance(&self) -> (u32, Duration) {
        match self {
            Self::AddressFor(..) => (10, Duration::from_secs(1)),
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
pub(crate) struct Guesses(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// For each key, the time at which all of its failures will have expired.
    debts: BTreeMap<Debtor, Instant>,
    /// The (address, user) pairs with a successful login. They are exempt from the per-user limit, which
    /// other addresses can exhaust.
    right: BTreeSet<(IpAddr, String)>,
    /// Entries that did not fit into `expiries`, by [`ThrottleKey::overflow_slot`]. A collision can only
    /// throttle more, never less.
    overflow: BTreeMap<u64, Instant>,
    /// When `expiries` was last scanned for expired entries.
    purged_at: Option<Instant>,
}

impl Inner {
    /// The time at which all failed logins of `key` have expired, at least `now`.
    fn expiry(&self, debtor: &Debtor, now: Instant) -> Instant {
        let recorded = [self.debts.get(debtor), self.overflow.get(&debtor.overflow_slot())];
        recorded.into_iter().flatten().copied().fold(now, Instant::max)
    }

    /// Stores a new expiry. A full table neither drops it nor evicts another: either would let a flood of names disable the throttle.
    fn record(&mut self, debtor: Debtor, expiry: Instant, now: Instant) {
        if self.debts.len() >= KNOWN_MAX && self.purged_at.is_none_or(|at| now >= at + PURGE_INTERVAL) {
            self.purged_at = Some(now);
            self.debts.retain(|_, until| *until > now);
        }
        if self.debts.len() < KNOWN_MAX || self.debts.contains_key(&debtor) {
            self.debts.insert(debtor, expiry);
            return;
        }
        // Capped, so that the other users of a slot are not delayed for long after the failures stop.
        let (free, each) = debtor.allowance();
        let slot = self.overflow.entry(debtor.overflow_slot()).or_insert(now);
        *slot = expiry.min(now + each * free).max(*slot);
    }
}

fn cut(user: &str) -> String {
    user.chars().take(NAME_MAX).collect()
}

impl Guesses {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long a login attempt for `user` from `host` must wait.
    pub(crate) fn wait(&self, host: Option<IpAddr>, user: &str, now: Instant) -> Duration {
        let Some(host) = host.map(counted_as) else { return Duration::ZERO };
        let (inner, at) = (self.inner(), (host, cut(user)));
        let mut debtors = vec![Debtor::AddressFor(host, at.1.clone()), Debtor::Address(host)];
        if !inner.right.contains(&at) {
            debtors.push(Debtor::User(at.1));
        }
        let wait = |debtor: &Debtor| {
            let (free, each) = debtor.allowance();
            let owed = inner.expiry(debtor, now) - now;
            // The allowance must have capacity for one more failure.
            (owed + each).saturating_sub(each * free)
        };
        debtors.iter().map(wait).max().unwrap_or_default()
    }

    /// Records a failed login and returns how long to delay the response. A failure without a user name is
    /// not counted against the address-wide or per-user limit.
    pub(crate) fn wrong(&self, host: Option<IpAddr>, user: &str, now: Instant) -> Duration {
        let Some(host) = host.map(counted_as) else { return Duration::ZERO };
        let (user, mut inner) = (cut(user), self.inner());
        let mut debtors = vec![Debtor::AddressFor(host, user.clone())];
        if !user.is_empty() {
            debtors.extend([Debtor::Address(host), Debtor::User(user)]);
        }
        let mut pause = PAUSE;
        for debtor in debtors {
            let (_, each) = debtor.allowance();
            let is_own = matches!(debtor, Debtor::AddressFor(..));
            let until = inner.expiry(&debtor, now) + each;
            if is_own {
                let before = (until - now - each).as_millis().div_ceil(each.as_millis());
                pause = PAUSE * 2_u32.saturating_pow(u32::try_from(before).unwrap_or(u32::MAX).min(20));
            }
            inner.record(debtor, until, now);
        }
        pause.min(PAUSE_MAX)
    }

    /// Records a successful login.
    pub(crate) fn right(&self, host: Option<IpAddr>, user: &str) {
        let Some(host) = host.map(counted_as) else { return };
        let mut inner = self.inner();
        if inner.right.len() >= KNOWN_MAX {
            inner.right.clear();
        }
        inner.right.insert((host, cut(user)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)));

    #[test]
    fn guesses_at_one_user_become_few_and_others_do_not_wait_for_them() {
        let (guesses, begun) = (Guesses::default(), Instant::now());
        let mut tried = 0;
        for millis in 0..60_000 {
            let now = begun + Duration::from_millis(millis);
            while guesses.wait(HERE, "alice", now).is_zero() {
                guesses.wrong(HERE, "alice", now);
                tried += 1;
            }
        }
        assert!((60..=70).contains(&tried), "{tried} attempts in one minute");
        let now = begun + Duration::from_millis(59_500);
        assert!(!guesses.wait(HERE, "alice", now).is_zero());
        assert!(guesses.wait(HERE, "bob", now).is_zero());
        let there = Some(IpAddr::from([10, 0, 0, 2]));
        assert!(guesses.wait(there, "alice", now).is_zero());
    }

    #[test]
    fn a_program_with_an_old_password_slows_only_itself() {
        let (guesses, mut now) = (Guesses::default(), Instant::now());
        let end = now + Duration::from_secs(300);
        let mut tried = 0;
        while now < end {
            assert!(guesses.wait(HERE, "shop", now).is_zero(), "throttled after {tried} attempts");
            now += guesses.wrong(HERE, "shop", now);
            tried += 1;
        }
        assert!(tried < 400, "{tried}");
    }

    #[test]
    fn whoever_guesses_from_everywhere_waits_and_the_user_where_it_was_right_does_not() {
        let (guesses, now) = (Guesses::default(), Instant::now());
        guesses.right(HERE, "alice");
        for number in 0..200_u8 {
            guesses.wrong(Some(IpAddr::from([10, 0, 1, number])), "alice", now);
        }
        assert!(!guesses.wait(Some(IpAddr::from([10, 0, 2, 1])), "alice", now).is_zero());
        assert!(guesses.wait(HERE, "alice", now).is_zero());
    }

    #[test]
    fn failed_logins_are_throttled_while_the_table_is_full() {
        let (guesses, now) = (Guesses::default(), Instant::now());
        for number in 0..5_000_u32 {
            let host = std::net::Ipv4Addr::from_bits(0x0b00_0000 + number);
            guesses.wrong(Some(host.into()), &format!("user-{number}"), now);
        }
        assert_eq!(guesses.inner().debts.len(), KNOWN_MAX);
        for _ in 0..10 {
            guesses.wrong(HERE, "alice", now);
        }
        assert!(!guesses.wait(HERE, "alice", now).is_zero());
        assert!(guesses.wait(HERE, "bob", now).is_zero(), "other users still log in");

        // Free space in the table does not reset the count.
        let later = now + Duration::from_secs(2);
        for _ in 0..2 {
            guesses.wrong(HERE, "alice", later);
        }
        assert!(guesses.inner().debts.len() < KNOWN_MAX);
        assert!(!guesses.wait(HERE, "alice", later).is_zero());
    }
}
