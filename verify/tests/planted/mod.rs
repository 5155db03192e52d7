//! Histories of a correct cluster, and the same histories broken in one way: what a judge is tested with.

#![expect(clippy::unwrap_used, reason = "bugs in test fixtures must panic")]

mod generate;
mod mutate;

use verify::check::{Anomaly, Expectations};
use verify::history::History;

use self::generate::Rng;
use self::mutate::{MUTATORS, Plant};

/// A history without violations, of about `steps` steps, and its expectations. The seed decides the history.
pub(crate) fn clean(seed: u64, steps: u64) -> (History, Expectations) {
    generate::history(seed, steps)
}

/// All ways to break a history: a description, and the anomaly that must be found.
pub(crate) fn ways() -> Vec<(&'static str, Anomaly)> {
    MUTATORS.iter().map(|(name, anomaly, _)| (*name, *anomaly)).collect()
}

/// The history of [`clean`] broken in one of the [`ways`], by its index; `None` if this history is not suitable.
pub(crate) fn broken(way: usize, seed: u64, steps: u64) -> Option<(History, Expectations)> {
    let (mut history, expectations) = clean(seed, steps);
    let mut rng = Rng(seed);
    let (_, _, plant) = MUTATORS[way];
    plant(&mut Plant { history: &mut history, expectations, rng: &mut rng })
        .then_some((history, expectations))
}
