//! Decides when a broker withdraws because of its links, and when it returns.

use std::time::Duration;

use mutant::Mutant;

use super::link_graph::NetworkPosition;
use super::state::WithdrawalCause;
use crate::raft::peer::link_direction::ONE_WAY_TIMEOUTS;

/// A broker withdraws once it has been excluded or cut off for this many failure timeouts. By then, all links that broke
/// together have been detected and reported, including the one-way links, so the right broker withdraws.
pub(super) const WITHDRAWAL_TIMEOUTS: u32 = ONE_WAY_TIMEOUTS + 1;
/// A return takes this many times as long as a withdrawal, unless the broker is needed.
const RETURN_FACTOR: u32 = 2;
/// A return takes this many times as long if that would have prevented the previous return.
const RELAPSE_FACTOR: u32 = 4;

/// The withdrawal state of the local broker.
#[derive(Debug)]
pub(super) struct WithdrawalPolicy {
    excluded: FaultAccumulator,
    cut_off: FaultAccumulator,
    needed_for: Duration,
    failure_timeout: Duration,
}

impl WithdrawalPolicy {
    pub(super) fn new(failure_timeout: Duration) -> Self {
        let limit = failure_timeout * WITHDRAWAL_TIMEOUTS * RETURN_FACTOR;
        Self {
            excluded: FaultAccumulator::new(limit),
            cut_off: FaultAccumulator::new(limit),
            needed_for: Duration::ZERO,
            failure_timeout,
        }
    }

    /// Records the broker's position during one `interval`, and returns why the broker is withdrawn, if it is.
    pub(super) fn record(
        &mut self,
        position: NetworkPosition,
        interval: Duration,
    ) -> Option<WithdrawalCause> {
        if position == NetworkPosition::Needed {
            self.needed_for += interval;
            self.cut_off.reset();
        } else {
            self.needed_for = Duration::ZERO;
        }
        // A starting peer that reaches this broker first makes its majority the largest for a moment.
        if self.needed_for >= self.failure_timeout {
            self.excluded.reset();
        }
        let is_excluded = self.excluded.record(position == NetworkPosition::Excluded, interval);
        let is_cut_off = self.cut_off.record(position == NetworkPosition::CutOff, interval);
        if is_excluded && !mutant::is_active(Mutant::ExcludedBrokerServes) {
            Some(WithdrawalCause::BrokenLink)
        } else {
            (is_cut_off && !mutant::is_active(Mutant::CutOffBrokerServes))
                .then_some(WithdrawalCause::NoQuorum)
        }
    }
}

/// A level that rises during a fault and falls more slowly afterwards, so that a flapping link causes one withdrawal.
#[derive(Debug)]
struct FaultAccumulator {
    level: Duration,
    limit: Duration,
    is_triggered: bool,
    /// The remaining time within which the next trigger is a relapse.
    probation: Duration,
}

impl FaultAccumulator {
    fn new(limit: Duration) -> Self {
        Self { level: Duration::ZERO, limit, is_triggered: false, probation: Duration::ZERO }
    }

    fn reset(&mut self) {
        *self = Self::new(self.limit);
    }

    /// Returns true from when the level reaches its limit until it is zero again.
    fn record(&mut self, is_faulty: bool, interval: Duration) -> bool {
        if !self.is_triggered {
            self.probation = self.probation.saturating_sub(interval);
        }
        if is_faulty {
            self.level += interval * RETURN_FACTOR;
            self.is_triggered |= self.level >= self.limit;
            if self.is_triggered {
                self.level = self.limit * if self.probation.is_zero() { 1 } else { RELAPSE_FACTOR };
            }
        } else {
            self.level = self.level.saturating_sub(interval);
            if self.is_triggered && self.level.is_zero() {
                (self.is_triggered, self.probation) = (false, self.limit * (RELAPSE_FACTOR - 1));
            }
        }
        self.is_triggered
    }
}

#[cfg(test)]
mod tests {
    use super::NetworkPosition::{CutOff, Excluded, Needed, Redundant};
    use super::WithdrawalCause::{BrokenLink, NoQuorum};
    use super::*;

    /// Returns each change within a minute, with its time in tenths of a second.
    fn changes(position: impl Fn(u32) -> NetworkPosition) -> Vec<(u32, Option<WithdrawalCause>)> {
        let (mut policy, mut previous) = (WithdrawalPolicy::new(Duration::from_millis(700)), None);
        let causes = (1..600).map(|tick| (tick, policy.record(position(tick), Duration::from_millis(100))));
        causes.filter(|(_, cause)| std::mem::replace(&mut previous, *cause) != *cause).collect()
    }

    #[test]
    fn broker_returns_after_a_delay_unless_it_is_needed() {
        let fault = |during, after| changes(|tick| if tick <= 100 { during } else { after });
        assert_eq!(fault(Excluded, Redundant), [(28, Some(BrokenLink)), (156, None)]);
        assert_eq!(fault(Excluded, Needed), [(28, Some(BrokenLink)), (107, None)]);
        assert_eq!(fault(CutOff, Needed), [(28, Some(NoQuorum)), (101, None)]);
        assert_eq!(fault(Excluded, CutOff), [(28, Some(BrokenLink)), (156, Some(NoQuorum))]);
    }

    #[test]
    fn broker_stays_withdrawn_after_a_relapse() {
        let flapping = |period| changes(|tick| if tick % period < 50 { Excluded } else { Redundant });
        assert_eq!(flapping(130), [(28, Some(BrokenLink)), (105, None), (157, Some(BrokenLink))]);
        assert_eq!(flapping(400)[2..], [(427, Some(BrokenLink)), (505, None)]);
    }

    #[test]
    fn rare_faults_cause_no_withdrawal_and_frequent_ones_cause_one() {
        let flapping = |period| changes(|tick| if tick % period < 10 { Excluded } else { Redundant });
        assert_eq!(flapping(100), []);
        assert_eq!(flapping(20).len(), 1);
    }
}
