//! The random number generator of one worker, derived from the workload's seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// A per-worker random number generator. Each worker has its own sequence, so adding or removing other
/// workers does not affect it.
#[derive(Debug)]
pub(super) struct WorkerRng(StdRng);

impl WorkerRng {
    pub(super) fn new(seed: u64, worker: u32) -> Self {
        // Multiplying by a large odd constant spreads consecutive worker numbers across the seed space.
        let worker_hash = u64::from(worker).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(StdRng::seed_from_u64(seed ^ worker_hash))
    }

    /// Returns a random number in `0..bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.0.random_range(0..bound) }
    }

    /// Returns a random element, or `None` if the list is empty.
    pub(super) fn choose<'a, T>(&mut self, list: &'a [T]) -> Option<&'a T> {
        let index = self.below(list.len() as u64);
        list.get(usize::try_from(index).unwrap_or(0))
    }

    /// Returns a random duration between 0.5 and 1.5 times `mean`.
    pub(super) fn jitter(&mut self, mean: Duration) -> Duration {
        let mean_us = u64::try_from(mean.as_micros()).unwrap_or(u64::MAX / 2);
        Duration::from_micros(mean_us / 2 + self.below(mean_us + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_depends_only_on_seed_and_worker() {
        let numbers = |seed, worker| {
            let mut rng = WorkerRng::new(seed, worker);
            (0..8).map(|_| rng.below(1_000_000)).collect::<Vec<_>>()
        };
        assert_eq!(numbers(3, 1), numbers(3, 1));
        assert_ne!(numbers(3, 1), numbers(3, 2));
        assert_ne!(numbers(3, 1), numbers(4, 1));
    }

    #[test]
    fn jitter_stays_within_half_of_the_mean() {
        let mut rng = WorkerRng::new(1, 1);
        let mean = Duration::from_millis(100);
        for _ in 0..1_000 {
            let time = rng.jitter(mean);
            assert!(time >= mean / 2 && time <= mean * 3 / 2, "{time:?}");
        }
        assert_eq!(rng.jitter(Duration::ZERO), Duration::ZERO);
        assert_eq!(rng.choose::<u8>(&[]), None);
    }
}
