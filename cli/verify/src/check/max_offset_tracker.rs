//! Monotonicity checking: tracks the highest offset observed before a given point in a history.

use crate::history::HistoryPosition;

/// Tracks the highest offset observed so far and the call that observed it. Observations from other files
/// with exactly the same timestamp do not count yet, because their relative order is unknown. Timestamps
/// passed to this type must never decrease.
#[derive(Debug, Default)]
pub(super) struct MaxOffsetTracker {
    /// The highest offset observed before `now`.
    earlier_max: Option<ObservedOffset>,
    now: u64,
    /// The highest offset observed at exactly `now`, per file.
    current_by_file: Vec<(u16, ObservedOffset)>,
}

/// An offset and the call that observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObservedOffset {
    pub(super) offset: u64,
    pub(super) call: usize,
}

impl MaxOffsetTracker {
    /// Records an offset that a call observed at `at`.
    pub(super) fn observe(&mut self, at: HistoryPosition, observed: ObservedOffset) {
        self.advance(at.t);
        match self.current_by_file.iter_mut().find(|(file, _)| *file == at.file) {
            Some((_, highest)) => *highest = max_by_offset(*highest, observed),
            None => self.current_by_file.push((at.file, observed)),
        }
    }

    /// Returns the highest offset that was definitely observed before `at`.
    pub(super) fn max_before(&mut self, at: HistoryPosition) -> Option<ObservedOffset> {
        self.advance(at.t);
        let same_file =
            self.current_by_file.iter().find(|(file, _)| *file == at.file).map(|(_, observed)| *observed);
        match (self.earlier_max, same_file) {
            (Some(first), Some(second)) => Some(max_by_offset(first, second)),
            (first, second) => first.or(second),
        }
    }

    fn advance(&mut self, t: u64) {
        if t > self.now {
            self.now = t;
            for (_, observed) in self.current_by_file.drain(..) {
                self.earlier_max =
                    Some(self.earlier_max.map_or(observed, |highest| max_by_offset(highest, observed)));
            }
        }
    }
}

/// Returns the observation with the higher offset, or `first` if they are equal.
fn max_by_offset(first: ObservedOffset, second: ObservedOffset) -> ObservedOffset {
    if second.offset > first.offset { second } else { first }
}

/// An event in a monotonicity check: an offset is observed, or a call starts whose result must not be lower
/// than any offset observed earlier.
#[derive(Debug, Clone, Copy)]
pub(super) enum MonotonicityEvent {
    /// The offset is known from this point on.
    Observed(ObservedOffset),
    /// A call starts that later returns this offset.
    Invoked(ObservedOffset),
}

/// Replays the events in time order. Returns each call whose offset is lower than one observed before the
/// call started, paired with the highest such offset.
pub(super) fn find_regressions(
    mut events: Vec<(HistoryPosition, MonotonicityEvent)>,
) -> Vec<(ObservedOffset, ObservedOffset)> {
    // The sort is stable, so events from the same history line keep their order.
    events.sort_by_key(|(at, _)| *at);
    let mut tracker = MaxOffsetTracker::default();
    let mut regressions = Vec::new();
    for (at, event) in events {
        match event {
            MonotonicityEvent::Observed(observed) => tracker.observe(at, observed),
            MonotonicityEvent::Invoked(returned) => {
                if let Some(highest) = tracker.max_before(at)
                    && returned.offset < highest.offset
                {
                    regressions.push((returned, highest));
                }
            }
        }
    }
    regressions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(t: u64, file: u16, line: u32) -> HistoryPosition {
        HistoryPosition { t, file, line }
    }

    fn observed(offset: u64) -> ObservedOffset {
        ObservedOffset { offset, call: 0 }
    }

    #[test]
    fn simultaneous_observation_in_another_file_is_not_earlier() {
        let mut tracker = MaxOffsetTracker::default();
        tracker.observe(moment(5, 0, 1), observed(10));
        tracker.observe(moment(5, 1, 1), observed(20));
        assert_eq!(tracker.max_before(moment(5, 0, 2)), Some(observed(10)));
        assert_eq!(tracker.max_before(moment(5, 2, 1)), None);
        assert_eq!(tracker.max_before(moment(6, 2, 2)), Some(observed(20)));
        tracker.observe(moment(7, 0, 3), observed(15));
        assert_eq!(
            tracker.max_before(moment(8, 0, 4)),
            Some(observed(20)),
            "the maximum must never decrease"
        );
    }
}
