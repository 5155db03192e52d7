//! Exponential backoff for leadership transfers to a preferred replica that keeps giving leadership back.
//!
//! A replica steps down when its disk is full or its records are corrupt. Without a backoff it would regain
//! leadership every few seconds, and the partition would keep changing leaders until the problem is fixed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::RaftGroupId;

/// Minimum time that a replica is leader before it transfers leadership to the preferred replica.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
/// Upper bound of the backoff.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The backoff resets after this long without a transfer.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(900);

/// For each group, the time of this broker's last transfer to the preferred replica and the number of
/// consecutive transfers.
#[derive(Debug, Default)]
pub(super) struct PreferredHandOvers(BTreeMap<RaftGroupId, (Instant, u32)>);

impl PreferredHandOvers {
    /// Returns how long this broker must lead a group before it transfers leadership to the preferred
    /// replica.
    pub(super) fn wait(&self, group: RaftGroupId, now: Instant) -> Duration {
        let times = self.in_a_row(group, now);
        SETTLED_AFTER.saturating_mul(2_u32.saturating_pow(times)).min(WAIT_MAX)
    }

    /// Records an attempt to transfer leadership to the preferred replica.
    pub(super) fn note(&mut self, group: RaftGroupId, now: Instant) {
        self.0.retain(|_, (at, _)| now.saturating_duration_since(*at) < FORGOTTEN_AFTER);
        let times = self.in_a_row(group, now);
        self.0.insert(group, (now, times + 1));
    }

    fn in_a_row(&self, group: RaftGroupId, now: Instant) -> u32 {
        let recent =
            self.0.get(&group).filter(|(at, _)| now.saturating_duration_since(*at) < FORGOTTEN_AFTER);
        recent.map_or(0, |(_, times)| *times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_that_comes_back_waits_longer_each_time_until_that_is_long_ago() {
        let (mut hand_overs, group, mut now) =
            (PreferredHandOvers::default(), RaftGroupId(7), Instant::now());
        let mut waits = Vec::new();
        for _ in 0..10 {
            waits.push(hand_overs.wait(group, now).as_secs());
            hand_overs.note(group, now);
            now += Duration::from_secs(5);
        }
        assert_eq!(waits, [3, 6, 12, 24, 48, 96, 192, 384, 600, 600]);
        assert_eq!(hand_overs.wait(RaftGroupId(8), now), SETTLED_AFTER);
        assert_eq!(hand_overs.wait(group, now + FORGOTTEN_AFTER), SETTLED_AFTER);
    }
}
