//! Settings of the write-ahead log.

use disk::Reserve;

use super::error::WalError;
use super::frame;
use crate::observe::Observer;

/// Smallest WAL file: a few blocks must fit.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// Whether the WAL bypasses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DirectMode {
    /// Direct I/O where the filesystem offers it.
    #[default]
    Auto,
    /// Through the page cache.
    Never,
}

/// Settings of the WAL.
#[derive(Debug, Clone)]
pub struct WalConfig {
    /// Size of each file. Unit: bytes. Default 64 MiB. At least 64 KiB, a multiple of 4 KiB.
    pub file_bytes: u64,
    /// Maximum number of files kept ready. Default 8.
    pub pool_files: usize,
    /// Maximum size of all files that are not released. Unit: bytes. Default 1 GiB.
    pub outstanding_max: u64,
    /// Part of `outstanding_max` that only openraft's own votes and entries may use. Default 64 MiB.
    pub reserve: u64,
    /// Approximate maximum size of one write. Unit: bytes. Default 4 MiB.
    pub write_max: u64,
    /// Wait for the device before acknowledging anything. Default true.
    pub fsync: bool,
    /// Direct or buffered. Default automatic.
    pub direct: DirectMode,
    /// Bytes of entries kept in memory for replication and apply. Default 64 MiB.
    pub tail_cache_bytes: u64,
    /// A group whose oldest entry is this many files back is written again at the front. Default 8.
    pub relocate_after_files: u64,
    /// Half of this stays free on the disk when a file is created. Default nothing.
    pub keep_free: Reserve,
    /// Receives the WAL's events. Default none.
    pub observer: Observer,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            pool_files: 8,
            outstanding_max: 1 << 30,
            reserve: 64 << 20,
            write_max: 4 << 20,
            fsync: true,
            direct: DirectMode::Auto,
            tail_cache_bytes: 64 << 20,
            relocate_after_files: 8,
            keep_free: Reserve::default(),
            observer: Observer::default(),
        }
    }
}

impl WalConfig {
    pub(super) fn check(&self) -> Result<(), WalError> {
        let problem =
            if self.file_bytes < FILE_BYTES_MIN || !self.file_bytes.is_multiple_of(frame::BLOCK as u64) {
                "file_bytes must be a multiple of 4 KiB and at least 64 KiB"
            } else if self.file_bytes > 1 << 32 {
                "file_bytes must be at most 4 GiB"
            } else if self.reserve >= self.outstanding_max {
                "reserved_bytes must be smaller than max_outstanding_bytes"
            } else {
                return Ok(());
            };
        Err(WalError::Config { reason: problem })
    }

    /// Longest body of one frame.
    pub(crate) fn body_max(&self) -> u64 {
        (self.file_bytes / 2).min(u64::from(u32::MAX / 2))
    }

    /// Bytes of requests gathered for one write.
    pub(super) fn gather_max(&self) -> u64 {
        self.write_max.min(self.file_bytes / 2)
    }
}
