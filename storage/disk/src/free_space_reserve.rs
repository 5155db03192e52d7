//! The free space reserve: disk space that records may not use, so that essential writes always succeed.

use crate::FilesystemSpace;

/// The amount of disk space to keep free: the *smaller* of a byte count and a percentage of the filesystem.
///
/// New records are accepted only while the reserve is intact. Checkpoints, state files and votes may use the
/// reserve, because they are small and no space can be freed without them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FreeSpaceReserve {
    /// The reserve as a number of bytes.
    pub bytes: u64,
    /// The reserve as a percentage of the filesystem, from 0 to 100.
    pub percent: u64,
}

impl FreeSpaceReserve {
    /// Returns the reserve in bytes for a filesystem of `total` bytes.
    #[must_use]
    pub fn bytes_for(&self, total: u64) -> u64 {
        let by_percent = u128::from(total) * u128::from(self.percent.min(100)) / 100;
        assert!(by_percent <= u128::from(total), "the reserve must not exceed the filesystem size");
        self.bytes.min(u64::try_from(by_percent).unwrap_or(u64::MAX))
    }

    /// Returns true if half of the reserve would remain after writing `bytes` more. Logs may use the other
    /// half: when free space drops to the reserve, the broker rejects new records but must still write those
    /// it has already accepted.
    #[must_use]
    pub fn allows_write(&self, space: FilesystemSpace, bytes: u64) -> bool {
        space.free >= (self.bytes_for(space.total) / 2).saturating_add(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_the_smaller_of_bytes_and_percent() {
        let reserve = FreeSpaceReserve { bytes: 1000, percent: 5 };
        assert_eq!(
            (reserve.bytes_for(1 << 40), reserve.bytes_for(2000), reserve.bytes_for(0)),
            (1000, 100, 0)
        );
        assert!(reserve.allows_write(FilesystemSpace { free: 150, total: 2000 }, 100));
        assert!(!reserve.allows_write(FilesystemSpace { free: 150, total: 2000 }, 101));
        assert!(
            FreeSpaceReserve::default().allows_write(FilesystemSpace { free: 1, total: 2000 }, 1),
            "the default reserve should be zero"
        );
    }
}
