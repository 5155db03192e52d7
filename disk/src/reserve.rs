//! The part of a filesystem that is kept free of records, so that essential writes always find space.

use crate::Space;

/// How much is kept free: the *smaller* of a number of bytes and a share of the filesystem.
///
/// New records are accepted only as long as the reserve is untouched. Checkpoints, state files and votes may
/// use it: they are small, and without them no space can be freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reserve {
    /// Bytes.
    pub bytes: u64,
    /// Share of the filesystem; 0..=100.
    pub percent: u64,
}

impl Reserve {
    /// The reserve on a filesystem of `total` bytes.
    #[must_use]
    pub fn on(&self, total: u64) -> u64 {
        let by_percent = u128::from(total) * u128::from(self.percent.min(100)) / 100;
        assert!(by_percent <= u128::from(total), "the reserve must not exceed the filesystem size");
        self.bytes.min(u64::try_from(by_percent).unwrap_or(u64::MAX))
    }

    /// True if half of the reserve remains after writing `bytes` more. Logs may use the other half: when a
    /// broker stops accepting records at the full reserve, it still has to write those accepted before.
    #[must_use]
    pub fn allows(&self, space: Space, bytes: u64) -> bool {
        space.free >= (self.on(space.total) / 2).saturating_add(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smaller_of_both_is_kept() {
        let reserve = Reserve { bytes: 1000, percent: 5 };
        assert_eq!((reserve.on(1 << 40), reserve.on(2000), reserve.on(0)), (1000, 100, 0));
        assert!(reserve.allows(Space { free: 150, total: 2000 }, 100));
        assert!(!reserve.allows(Space { free: 150, total: 2000 }, 101));
        assert!(
            Reserve::default().allows(Space { free: 1, total: 2000 }, 1),
            "the default reserve should be zero"
        );
    }
}
