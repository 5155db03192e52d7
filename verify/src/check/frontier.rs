//! Monotonicity checking: tracks the highest offset observed before a given point in a history.

use crate::history::Moment;

/// Tracks the highest offset observed so far and the call that observed it. Observations from other files
/// with exactly the same timestamp do not count yet, because their relative order is unknown. Timestamps
/// passed to this type must never decrease.
#[derive(Debug, Default)]
pub(super) struct Frontier {
    /// The highest offset observed before `now`.
    settled: Option<Known>,
    now: u64,
    /// The highest offset observed at exactly `now`, per file.
    fresh: Vec<(u16, Known)>,
}

/// An offset and the call that observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Known {
    pub(super) number: u64,
    pub(super) call: usize,
}

impl Frontier {
    /// Records an offset that a call observed at `at`.
    pub(super) fn tell(&mut self, at: Moment, known: Known) {
        self.advance(at.t);
        match self.fresh.iter_mut().find(|(file, _)| *file == at.file) {
            Some((_, most)) => *most = larger(*most, known),
            None => self.fresh.push((at.file, known)),
        }
    }

    /// Returns the highest offset that was definitely observed before `at`.
    pub(super) fn before(&mut self, at: Moment) -> Option<Known> {
        self.advance(at.t);
        let same_file = self.fresh.iter().find(|(file, _)| *file == at.file).map(|(_, known)| *known);
        match (self.settled, same_file) {
            (Some(one), Some(other)) => Some(larger(one, other)),
            (one, other) => one.or(other),
        }
    }

    fn advance(&mut self, t: u64) {
        if t > self.now {
            self.now = t;
            for (_, known) in self.fresh.drain(..) {
                self.settled = Some(self.settled.map_or(known, |most| larger(most, known)));
            }
        }
    }
}

/// Returns the observation with the higher offset, or `first` if they are equal.
fn larger(one: Known, other: Known) -> Known {
    if other.number > one.number { other } else { one }
}

/// An event in a monotonicity check: an offset is observed, or a call starts whose result must not be lower
/// than any offset observed earlier.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// The offset is known from this point on.
    Told(Known),
    /// A call starts that later returns this offset.
    Asked(Known),
}

/// Replays the events in time order. Returns each call whose offset is lower than one observed before the
/// call started, paired with the highest such offset.
pub(super) fn falls_behind(mut steps: Vec<(Moment, Step)>) -> Vec<(Known, Known)> {
    // The sort is stable, so events from the same history line keep their order.
    steps.sort_by_key(|(at, _)| *at);
    let mut frontier = Frontier::default();
    let mut behind = Vec::new();
    for (at, step) in steps {
        match step {
            Step::Told(known) => frontier.tell(at, known),
            Step::Asked(own) => {
                if let Some(most) = frontier.before(at)
                    && own.number < most.number
                {
                    behind.push((own, most));
                }
            }
        }
    }
    behind
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(t: u64, file: u16, line: u32) -> Moment {
        Moment { t, file, line }
    }

    fn known(number: u64) -> Known {
        Known { number, call: 0 }
    }

    #[test]
    fn another_file_at_the_same_time_is_not_before() {
        let mut frontier = Frontier::default();
        frontier.tell(at(5, 0, 1), known(10));
        frontier.tell(at(5, 1, 1), known(20));
        assert_eq!(frontier.before(at(5, 0, 2)), Some(known(10)));
        assert_eq!(frontier.before(at(5, 2, 1)), None);
        assert_eq!(frontier.before(at(6, 2, 2)), Some(known(20)));
        frontier.tell(at(7, 0, 3), known(15));
        assert_eq!(frontier.before(at(8, 0, 4)), Some(known(20)), "the maximum must never decrease");
    }
}
