//! Decides when a broker withdraws because of its links, and when it returns.

use std::time::Duration;

use mutant::Mutant;

use super::link_graph::NetworkPosition;
use super::state::WithdrawalCause;

/// A broker withdraws once it has been excluded for this many failure timeouts. By then, all brokers have detected the
/// fault and exchanged their reports, so a dying peer is not mistaken for a broken link.
pub(super) const EXCLUSION_TIMEOUTS: u32 = 2;
/// The same for a broker that is cut off. It waits longer, because its peers may only have paused.
const CUT_OFF_TIMEOUTS: u32 = 4;
/// A broker returns after this many failure timeouts without the fault, unless it is needed earlier.
const RETURN_TIMEOUTS: u32 = 8;

/// The withdrawal state of the local broker.
#[derive(Debug)]
pub(super) struct WithdrawalPolicy {
    excluded: FaultAccumulator,
    cut_off: FaultAccumulator,
}

impl WithdrawalPolicy {
    pub(super) fn new(failure_timeout: Duration) -> Self {
        let accumulator = |timeouts| FaultAccumulator {
            level: Duration::ZERO,
            limit: failure_timeout * RETURN_TIMEOUTS,
            growth_factor: RETURN_TIMEOUTS / timeouts,
            is_triggered: false,
        };
        Self { excluded: accumulator(EXCLUSION_TIMEOUTS), cut_off: accumulator(CUT_OFF_TIMEOUTS) }
    }

    /// Records the broker's position during one `interval`, and returns why the broker is withdrawn, if it is.
    pub(super) fn record(
        &mut self,
        position: NetworkPosition,
        interval: Duration,
    ) -> Option<WithdrawalCause> {
        let interval = if position == NetworkPosition::Needed { Duration::MAX } else { interval };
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
    growth_factor: u32,
    is_triggered: bool,
}

impl FaultAccumulator {
    /// Returns true from when the level reaches its limit until it is zero again.
    fn record(&mut self, is_faulty: bool, interval: Duration) -> bool {
        self.level = if is_faulty {
            (self.level + interval * self.growth_factor).min(self.limit)
        } else {
            self.level.saturating_sub(interval)
        };
        self.is_triggered = self.level == self.limit || self.is_triggered && !self.level.is_zero();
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
        assert_eq!(fault(Excluded, Redundant), [(14, Some(BrokenLink)), (156, None)]);
        assert_eq!(fault(CutOff, Needed), [(28, Some(NoQuorum)), (101, None)]);
        assert_eq!(fault(Excluded, CutOff), [(14, Some(BrokenLink)), (156, Some(NoQuorum))]);
    }

    #[test]
    fn rare_faults_cause_no_withdrawal_and_frequent_ones_cause_one() {
        let flapping = |period| changes(|tick| if tick % period < 10 { Excluded } else { Redundant });
        assert_eq!(flapping(100), []);
        assert_eq!(flapping(30).len(), 1);
    }
}
