//! Random choices derived from the seed.

use engine::runtime::Random;

/// Picks a random element of `choices`, which must not be empty.
pub(super) fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    let index = usize::try_from(random.range(0..choices.len() as u64)).unwrap_or(0);
    choices[index]
}
