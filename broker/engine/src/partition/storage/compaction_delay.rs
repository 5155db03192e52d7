//! Detects that a replica's compaction does not keep up with its writes.
//!
//! A broker runs one round at a time, with the disk capacity that clients leave. If that is too little, each round covers
//! more data than the last one, so the rounds get longer without bound.

use std::time::Duration;

use partition_log::CompactionBounds;
use tokio::time::Instant;
use wire::ids::Offset;

use super::compaction_scheduler::{CHECK_INTERVAL, MIN_EFFECTIVE_BYTES, fraction};
use super::compaction_state::CompactionState;
use crate::partition::replica::Replica;

/// A round is late once it has waited or run for this long, and the records that arrived meanwhile need another one.
const LATE_AFTER: Duration = Duration::from_secs(600);

/// The rounds of one replica, as the health checks have observed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CompactionDelay {
    round: Option<PendingRound>,
    /// True from a late round until a round finishes in time, or no further one follows.
    is_behind: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingRound {
    /// The replica's progress before the round, which identifies it even if the leader advances the target.
    completed: CompactionBounds,
    first_seen: Instant,
    last_seen: Instant,
    /// The end of the log at `first_seen`.
    log_end: Offset,
    is_late: bool,
}

impl CompactionDelay {
    /// Returns true if compaction is behind. `is_due_from` returns whether the records from an offset on need a round.
    fn observe(
        &mut self,
        state: CompactionState,
        now: Instant,
        log_end: Offset,
        is_due_from: impl FnOnce(Offset) -> bool,
    ) -> bool {
        let CompactionState { completed, target, .. } = state;
        if completed == target {
            // The leader takes a few seconds to request the next round.
            if self.round.is_none_or(|round| !round.is_late || now - round.last_seen > 3 * CHECK_INTERVAL) {
                *self = Self::default();
            }
            return self.is_behind;
        }
        if let Some(finished) = self.round.take_if(|round| round.completed != completed) {
            self.is_behind = finished.is_late;
        }
        let new = PendingRound { completed, first_seen: now, last_seen: now, log_end, is_late: false };
        let round = self.round.get_or_insert(new);
        round.last_seen = now;
        round.is_late |= now - round.first_seen >= LATE_AFTER && is_due_from(round.log_end);
        self.is_behind |= round.is_late;
        self.is_behind
    }
}

impl Replica {
    /// Returns true if this replica's compaction does not keep up with its writes. Call it every few seconds, because it
    /// measures the rounds between the calls.
    #[must_use]
    pub fn check_compaction_behind(&self) -> bool {
        let dirty_ratio = self.cleanup_policy().dirty_ratio;
        let mut inner = self.core().log.lock();
        let mut delay = inner.compaction_stats.delay;
        let is_due_from = |offset| {
            let (new_bytes, total_bytes) =
                (inner.log.bytes_from(offset), inner.log.bytes_from(inner.log.log_start()));
            new_bytes > 0 && fraction(new_bytes, total_bytes.max(MIN_EFFECTIVE_BYTES)) >= dirty_ratio
        };
        let is_behind = delay.observe(inner.compaction, Instant::now(), inner.stable_offset(), is_due_from);
        inner.compaction_stats.delay = delay;
        is_behind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has the minute, the completed and the target offset, and whether the new records need a round.
    fn observe_all<const N: usize>(steps: [(u64, u64, u64, bool); N]) -> [bool; N] {
        let (mut delay, start) = (CompactionDelay::default(), Instant::now());
        let bounds = |end| CompactionBounds { end: Offset(end), tombstone_end: Offset(0) };
        steps.map(|(minute, completed, target, is_due)| {
            let state = CompactionState {
                completed: bounds(completed),
                target: bounds(target),
                ..Default::default()
            };
            delay.observe(state, start + Duration::from_mins(minute), Offset(target), |_| is_due)
        })
    }

    #[test]
    fn short_rounds_and_long_rounds_with_few_writes_are_not_behind() {
        assert_eq!(
            observe_all([(0, 0, 1, true), (9, 0, 1, true), (10, 1, 2, true), (19, 1, 2, true)]),
            [false; 4]
        );
        assert_eq!(observe_all([(0, 0, 1, false), (600, 0, 1, false), (601, 1, 1, true)]), [false; 3]);
    }

    #[test]
    fn late_round_is_reported_until_one_finishes_in_time_or_none_follows() {
        let [requested, late] = [(0, 0, 1, false), (10, 0, 2, true)];
        let next_in_time = [requested, late, (10, 2, 2, false), (11, 2, 3, false), (12, 3, 4, false)];
        assert_eq!(observe_all(next_in_time), [false, true, true, true, false]);
        assert_eq!(observe_all([requested, late, (11, 2, 2, false)]), [false, true, false]);
    }
}
