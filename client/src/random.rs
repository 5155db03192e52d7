//! A seedable random number generator for jitter and initial choices. Not cryptographically secure.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::TryRng;
use rand::rngs::SysRng;
use uuid::Uuid;

/// A shared sequence of pseudo-random numbers (SplitMix64). The same seed gives the same sequence.
#[derive(Debug)]
pub(crate) struct Random(AtomicU64);

impl Random {
    /// Creates a generator from `seed`, or from a seed provided by the operating system.
    pub(crate) fn new(seed: Option<u64>) -> Self {
        // If the operating system provides no seed, use a fixed one. Jitter then still spreads calls over
        // time, but is the same in every run.
        let seed = seed.unwrap_or_else(|| SysRng.try_next_u64().unwrap_or(0x9e37_79b9_7f4a_7c15));
        Self(AtomicU64::new(seed))
    }

    /// Returns the next pseudo-random number.
    pub(crate) fn next(&self) -> u64 {
        let mut z =
            self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Generates a unique idempotency key. Its prefix tells the broker that it must not evict those of applications.
    pub(crate) fn new_idempotency_key(&self) -> String {
        format!("altair-sdk:{}", Uuid::from_u64_pair(self.next(), self.next()).simple())
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        self.next().checked_rem(bound).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_produces_same_sequence() {
        let (a, b) = (Random::new(Some(7)), Random::new(Some(7)));
        let numbers: Vec<u64> = (0..4).map(|_| a.next()).collect();
        assert_eq!(numbers, (0..4).map(|_| b.next()).collect::<Vec<_>>());
        assert_eq!(a.below(0), 0);
    }
}
