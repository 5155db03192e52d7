//! Seeded randomness: ids, jitter, election timeouts.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use disk::locked;
use rand::rngs::{StdRng, SysRng};
use rand::{Rng, RngExt, SeedableRng};
use uuid::Uuid;

/// Source of random numbers. Clones share one stream, so one seed determines a whole broker.
#[derive(Clone)]
pub struct Random(Arc<Mutex<StdRng>>);

impl Random {
    /// A stream determined by the seed alone.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// A stream seeded by the operating system.
    ///
    /// # Errors
    /// If the operating system gives no entropy.
    pub fn from_os() -> std::io::Result<Self> {
        let rng = StdRng::try_from_rng(&mut SysRng).map_err(std::io::Error::other)?;
        Ok(Self(Arc::new(Mutex::new(rng))))
    }

    /// Returns a uniformly distributed random number.
    #[must_use]
    pub fn u64(&self) -> u64 {
        locked(&self.0).next_u64()
    }

    /// Returns a uniformly distributed random number other than 0.
    #[must_use]
    pub fn nonzero_u64(&self) -> u64 {
        loop {
            let value = self.u64();
            if value != 0 {
                return value;
            }
        }
    }

    /// Returns a uniformly distributed random number in `range`, or the start of the range if it is empty.
    #[must_use]
    pub fn range(&self, range: Range<u64>) -> u64 {
        if range.is_empty() { range.start } else { locked(&self.0).random_range(range) }
    }

    /// Returns 32 random bytes, which are unpredictable as long as the seed is.
    #[must_use]
    pub fn bytes(&self) -> [u8; 32] {
        locked(&self.0).random()
    }

    /// A random (version 4) UUID.
    #[must_use]
    pub fn uuid(&self) -> Uuid {
        let mut bytes = [0_u8; 16];
        locked(&self.0).fill_bytes(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid()
    }
}

impl fmt::Debug for Random {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Random")
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn same_seed_gives_same_sequence() {
        let (a, b) = (Random::from_seed(7), Random::from_seed(7));
        assert_eq!(a.u64(), b.u64());
        assert_eq!(a.uuid(), b.uuid());
        assert_ne!(Random::from_seed(8).u64(), Random::from_seed(7).u64());
    }

    #[test]
    fn range_stays_in_bounds_and_accepts_empty_range() {
        let random = Random::from_os().unwrap();
        assert!((0..100).all(|_| (3..5).contains(&random.range(3..5))));
        assert_eq!(random.range(9..9), 9);
        assert_ne!(random.nonzero_u64(), 0);
    }
}
