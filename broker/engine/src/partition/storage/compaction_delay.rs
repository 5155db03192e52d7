//! Detects that a replica's compaction does not keep up with its writes.
//!
//! A broker runs one round at a time, with the disk capacity that clients leave. If that is too little, each round covers
//! more data than the last one, so the rounds get longer without bound.

use std::time::Duration;

use partition_log::CompactionBounds;
use tokio::time::Instant;
use wire::ids::Offset;

/// A round is late once it has waited or run for this long, and the records that arrived meanwhile need another one.
const LATE_AFTER: Duration = Duration::from_mins(10);
/// A round that the leader requests within this time follows the previous one directly.
const MAX_ROUND_GAP: Duration = Duration::from_secs(30);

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
    pub(super) fn observe(
        &mut self,
        completed: CompactionBounds,
        target: CompactionBounds,
        now: Instant,
        log_end: Offset,
        is_due_from: impl FnOnce(Offset) -> bool,
    ) -> bool {
        if completed == target {
            if self.round.is_none_or(|round| !round.is_late || now - round.last_seen > MAX_ROUND_GAP) {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has the minute, the completed and the target offset, and whether the new records need a round.
    fn observe_all<const N: usize>(steps: [(u64, u64, u64, bool); N]) -> [bool; N] {
        let (mut delay, start) = (CompactionDelay::default(), Instant::now());
        let bounds = |end| CompactionBounds { end: Offset(end), tombstone_end: Offset(0) };
        steps.map(|(minute, completed, target, is_due)| {
            delay.observe(
                bounds(completed),
                bounds(target),
                start + Duration::from_mins(minute),
                Offset(target),
                |_| is_due,
            )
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
