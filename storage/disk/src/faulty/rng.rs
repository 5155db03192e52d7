//! The deterministic random number generator of the simulated disk.

/// The SplitMix64 generator (Steele, Lea, Flood 2014). It is small, and a given seed always produces the same
/// sequence.
#[derive(Debug, Clone)]
pub(super) struct SplitMix64(u64);

impl SplitMix64 {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`. `bound` must not be 0. Modulo bias does not matter here.
    pub(super) fn next_below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}
