//! Test fixtures for the checker: valid histories, and the same histories with one anomaly injected.

#![expect(clippy::unwrap_used, reason = "bugs in test fixtures must panic")]

mod generate;
mod mutate;

use verify::check::{Anomaly, Expectations};
use verify::history::History;

use self::generate::Rng;
use self::mutate::{MUTATORS, MutationTarget};

/// Generates a valid history of about `steps` steps, with its expectations. The history is determined by
/// `seed`.
pub(crate) fn clean(seed: u64, steps: u64) -> (History, Expectations) {
    generate::history(seed, steps)
}

/// Returns the description of every mutator and the anomaly that the checker must report for it.
pub(crate) fn mutators() -> Vec<(&'static str, Anomaly)> {
    MUTATORS.iter().map(|(name, anomaly, _)| (*name, *anomaly)).collect()
}

/// Generates the same history as [`clean`] and applies the mutator at the given index of [`mutators`].
/// Returns `None` if the history is not suitable for that mutator.
pub(crate) fn broken(mutator: usize, seed: u64, steps: u64) -> Option<(History, Expectations)> {
    let (mut history, expectations) = clean(seed, steps);
    let mut rng = Rng(seed);
    let (_, _, mutate_history) = MUTATORS[mutator];
    mutate_history(&mut MutationTarget { history: &mut history, expectations, rng: &mut rng })
        .then_some((history, expectations))
}
