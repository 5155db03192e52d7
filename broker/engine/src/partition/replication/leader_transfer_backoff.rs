//! Exponential backoff for leadership transfers to a replica that keeps giving leadership back.
//!
//! A replica steps down when its disk is full or its records are corrupt. Without a backoff it would regain
//! leadership every few seconds, and the partition would keep changing leaders until the problem is fixed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::RaftGroupId;

/// Minimum time that a replica is leader before it transfers leadership to the preferred replica.
const MIN_BACKOFF: Duration = Duration::from_secs(3);
/// Upper bound of the backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// A demoted leader makes this many attempts without a backoff, because its own slowness can make them fail.
const IMMEDIATE_ATTEMPTS: u32 = 3;
/// The backoff resets after this long without a transfer.
const RESET_AFTER: Duration = Duration::from_secs(900);

/// For each group, the time of this broker's last transfer and the number of consecutive transfers.
#[derive(Debug, Default)]
pub(crate) struct LeaderTransferBackoff(BTreeMap<RaftGroupId, (Instant, u32)>);

impl LeaderTransferBackoff {
    /// Returns how long this broker must lead a group before it transfers leadership to the preferred
    /// replica.
    pub(crate) fn delay(&self, group: RaftGroupId, now: Instant) -> Duration {
        let attempts = self.consecutive_attempts(group, now);
        MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(attempts)).min(MAX_BACKOFF)
    }

    /// Records an attempt of a demoted leader and returns true, unless the group is backing off.
    pub(crate) fn try_urgent_attempt(&mut self, group: RaftGroupId, now: Instant) -> bool {
        let is_due = self.0.get(&group).is_none_or(|(at, attempts)| {
            *attempts < IMMEDIATE_ATTEMPTS || now >= *at + self.delay(group, now) / (1 << IMMEDIATE_ATTEMPTS)
        });
        if is_due {
            self.record_attempt(group, now);
        }
        is_due
    }

    /// Records an attempt to transfer leadership.
    pub(crate) fn record_attempt(&mut self, group: RaftGroupId, now: Instant) {
        self.0.retain(|_, (at, _)| now.saturating_duration_since(*at) < RESET_AFTER);
        let attempts = self.consecutive_attempts(group, now);
        self.0.insert(group, (now, attempts + 1));
    }

    fn consecutive_attempts(&self, group: RaftGroupId, now: Instant) -> u32 {
        let recent = self.0.get(&group).filter(|(at, _)| now.saturating_duration_since(*at) < RESET_AFTER);
        recent.map_or(0, |(_, attempts)| *attempts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_attempts_back_off_after_the_immediate_ones() {
        let (mut backoff, start) = (LeaderTransferBackoff::default(), Instant::now());
        let allowed = (0..30).filter(|second| {
            backoff.try_urgent_attempt(RaftGroupId(7), start + Duration::from_secs(*second))
        });
        assert_eq!(Vec::from_iter(allowed), [0, 1, 2, 5, 11, 23]);
    }

    #[test]
    fn backoff_doubles_per_attempt_and_eventually_resets() {
        let (mut backoff, group, mut now) =
            (LeaderTransferBackoff::default(), RaftGroupId(7), Instant::now());
        let mut delays = Vec::new();
        for _ in 0..10 {
            delays.push(backoff.delay(group, now).as_secs());
            backoff.record_attempt(group, now);
            now += Duration::from_secs(5);
        }
        assert_eq!(delays, [3, 6, 12, 24, 48, 96, 192, 384, 600, 600]);
        assert_eq!(backoff.delay(RaftGroupId(8), now), MIN_BACKOFF);
        assert_eq!(backoff.delay(group, now + RESET_AFTER), MIN_BACKOFF);
    }
}
