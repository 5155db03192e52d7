//! Decides when a slow broker gives up its leaderships, and when it takes them back.

use std::time::Duration;

/// A broker is demoted once it has been slow for this long, in total.
const DEMOTION_THRESHOLD: Duration = Duration::from_secs(3);
/// The total shrinks this many times more slowly than it grows, so that an intermittent fault accumulates.
const DECAY_DIVISOR: u32 = 8;
/// One sample counts for at most this long, so that a single pause demotes no broker.
const MAX_SAMPLE_WEIGHT: Duration = Duration::from_secs(1);
/// The minimum duration of a demotion. It doubles with each further demotion, up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_secs(20);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The backoff resets after this long without a demotion.
const BACKOFF_RESET: Duration = Duration::from_secs(1_800);
/// A returning broker accepts another `RETURN_STEP_PERCENT` of its leaderships at this interval.
const RETURN_STEP_INTERVAL: Duration = Duration::from_secs(5);
const RETURN_STEP_PERCENT: u64 = 25;

/// The demotion state of the local broker.
#[derive(Debug, Default)]
pub(super) struct DemotionPolicy {
    slow_total: Duration,
    is_demoted: bool,
    /// The time since the broker was demoted or began to return.
    in_state_for: Duration,
    /// The backoff of the latest demotion; zero if there was no recent one.
    backoff: Duration,
}

impl DemotionPolicy {
    /// Records whether the broker was slow during the last `elapsed`.
    pub(super) fn record(&mut self, is_slow: bool, elapsed: Duration) {
        let weight = elapsed.min(MAX_SAMPLE_WEIGHT);
        self.in_state_for += elapsed;
        self.slow_total = if is_slow {
            (self.slow_total + weight).min(DEMOTION_THRESHOLD)
        } else {
            self.slow_total.saturating_sub(weight / DECAY_DIVISOR)
        };
        if self.is_demoted {
            if self.slow_total.is_zero() && self.in_state_for >= self.backoff {
                (self.is_demoted, self.in_state_for) = (false, Duration::ZERO);
            }
        } else if self.slow_total == DEMOTION_THRESHOLD {
            (self.is_demoted, self.in_state_for) = (true, Duration::ZERO);
            self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        } else if self.in_state_for >= BACKOFF_RESET {
            self.backoff = Duration::ZERO;
        }
    }

    /// Returns the time for which a demotion lasts if the broker is fast from now on.
    pub(super) fn remaining_demotion(&self) -> Duration {
        (self.slow_total * DECAY_DIVISOR).max(self.backoff.saturating_sub(self.in_state_for))
    }

    /// Returns the percentage of its preferred leaderships that the broker accepts.
    pub(super) fn leadership_percent(&self) -> u32 {
        if self.is_demoted {
            return 0;
        }
        if self.backoff.is_zero() {
            return 100;
        }
        let steps = 1 + self.in_state_for.as_secs() / RETURN_STEP_INTERVAL.as_secs();
        (steps * RETURN_STEP_PERCENT).min(100) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds until the percentage changes, and the new percentage.
    fn next_change(policy: &mut DemotionPolicy, is_slow: impl Fn(u32) -> bool) -> Option<(u32, u32)> {
        let before = policy.leadership_percent();
        (1..4_000).find_map(|second| {
            policy.record(is_slow(second), SECOND);
            (policy.leadership_percent() != before).then(|| (second, policy.leadership_percent()))
        })
    }

    #[test]
    fn broker_returns_in_steps_after_the_fault_ends() {
        let policy = &mut DemotionPolicy::default();
        assert_eq!(next_change(policy, |_| true), Some((3, 0)));
        assert_eq!(next_change(policy, |_| true), None);
        let steps: Vec<_> = std::iter::from_fn(|| next_change(policy, |_| false)).collect();
        assert_eq!(steps, [(24, 25), (5, 50), (5, 75), (5, 100)]);
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_resets() {
        let policy = &mut DemotionPolicy::default();
        let demote = |policy: &mut DemotionPolicy| {
            next_change(policy, |_| true).unwrap();
            let (announced, seconds) =
                (policy.remaining_demotion(), next_change(policy, |_| false).unwrap().0);
            assert_eq!(announced, seconds * SECOND);
            seconds
        };
        assert_eq!([(); 7].map(|()| demote(policy)), [24, 40, 80, 160, 320, 600, 600]);
        policy.record(false, BACKOFF_RESET);
        assert_eq!(demote(policy), 24);
    }

    #[test]
    fn frequent_stalls_demote_but_rare_ones_do_not() {
        let policy = &mut DemotionPolicy::default();
        policy.record(true, 60 * SECOND);
        assert_eq!(policy.leadership_percent(), 100);
        assert_eq!(next_change(policy, |second| second % 10 == 0), None);
        assert_eq!(next_change(policy, |second| second % 4 == 0), Some((20, 0)));
        assert_eq!(next_change(policy, |second| second % 4 == 0), None);
    }
}
