//! Tracks the highest number that was known before a moment.

use crate::history::Moment;

/// Keeps the highest number reported so far, and who reported it. Reports in other files at exactly the same
/// time do not count yet, because their order is unknown. The moments passed to it must never go back.
#[derive(Debug, Default)]
pub(super) struct Frontier {
    /// Numbers reported before `now`.
    settled: Option<Known>,
    now: u64,
    /// Numbers reported at the time `now`, the highest of each file.
    fresh: Vec<(u16, Known)>,
}

/// A number, and the call that reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Known {
    pub(super) number: u64,
    pub(super) call: usize,
}

impl Frontier {
    /// Adds a number that a call reported at `at`.
    pub(super) fn tell(&mut self, at: Moment, known: Known) {
        self.advance(at.t);
        match self.fresh.iter_mut().find(|(file, _)| *file == at.file) {
            Some((_, most)) => *most = larger(*most, known),
            None => self.fresh.push((at.file, known)),
        }
    }

    /// The highest number that was certainly reported before `at`.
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

/// If two calls reported the same number, the first one is kept.
fn larger(one: Known, other: Known) -> Known {
    if other.number > one.number { other } else { one }
}

/// A reported number, or a call whose answer must not be lower than numbers reported before.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// A number is known from here on.
    Told(Known),
    /// A call begins that returns this number.
    Asked(Known),
}

/// Goes through the steps in order of time. Returns each call whose number is lower than one reported before
/// it began, with the highest such number.
pub(super) fn falls_behind(mut steps: Vec<(Moment, Step)>) -> Vec<(Known, Known)> {
    // Stable, so that steps of one line stay in order.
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
