//! Configuration of the write-ahead log.

use disk::FreeSpaceReserve;
use disk_scheduler::DiskScheduler;

use super::error::WalError;
use super::file_format;
use crate::wal_event_observer::WalEventObserver;

/// Minimum size of a WAL file in bytes. A file must hold at least a few blocks.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// Whether the WAL uses direct I/O to bypass the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DirectIoMode {
    /// Use direct I/O if the filesystem supports it.
    #[default]
    Auto,
    /// Always write through the page cache.
    Never,
}

/// Configuration of the WAL.
#[derive(Debug, Clone)]
pub struct WalConfig {
    /// Size of each WAL file in bytes. Must be a multiple of 4 KiB, at least 64 KiB and at most 4 GiB.
    /// Default: 64 MiB.
    pub file_bytes: u64,
    /// Maximum number of spare files kept for reuse. Two are kept even if this value is lower. Default: 8.
    pub pool_files: usize,
    /// Maximum total size in bytes of all files that have not been released. Default: 1 GiB.
    pub max_outstanding_bytes: u64,
    /// The part of `max_outstanding_bytes` that is kept for writes that need no permit, such as votes,
    /// openraft's internal entries and metadata entries. Default: 64 MiB.
    pub reserved_bytes: u64,
    /// Approximate maximum size of one write in bytes. Default: 4 MiB.
    pub max_write_bytes: u64,
    /// Whether to fsync each write before acknowledging it. Otherwise, a power failure can lose the newest data entries
    /// of partitions, but nothing else. Default: `true`.
    pub fsync: bool,
    /// Whether to use direct or buffered I/O. Default: direct I/O if supported.
    pub direct: DirectIoMode,
    /// Number of bytes of recent entries to cache in memory for replication and apply. Default: 64 MiB.
    pub tail_cache_bytes: u64,
    /// A group's entries are relocated to the active file once its oldest entry is this many files behind.
    /// Default: 8.
    pub relocate_after_files: u64,
    /// The free space reserve of the disk. A spare file is only created if half of the reserve stays free.
    /// Default: no reserve.
    pub disk_reserve: FreeSpaceReserve,
    /// Receives the events of the WAL. Default: no listener.
    pub observer: WalEventObserver,
    /// The scheduler that the WAL shares with the other users of its disk. Default: one of its own.
    pub scheduler: Option<DiskScheduler>,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            pool_files: 8,
            max_outstanding_bytes: 1 << 30,
            reserved_bytes: 64 << 20,
            max_write_bytes: 4 << 20,
            fsync: true,
            direct: DirectIoMode::Auto,
            tail_cache_bytes: 64 << 20,
            relocate_after_files: 8,
            disk_reserve: FreeSpaceReserve::default(),
            observer: WalEventObserver::default(),
            scheduler: None,
        }
    }
}

impl WalConfig {
    pub(super) fn validate(&self) -> Result<(), WalError> {
        let problem = if self.file_bytes < FILE_BYTES_MIN
            || !self.file_bytes.is_multiple_of(file_format::BLOCK_SIZE as u64)
        {
            "file_bytes must be a multiple of 4 KiB and at least 64 KiB"
        } else if self.file_bytes > 1 << 32 {
            "file_bytes must be at most 4 GiB"
        } else if self.reserved_bytes >= self.max_outstanding_bytes {
            "reserved_bytes must be smaller than max_outstanding_bytes"
        } else {
            return Ok(());
        };
        Err(WalError::Config { reason: problem })
    }

    /// Returns the maximum size of a frame body in bytes.
    pub(crate) fn max_body_bytes(&self) -> u64 {
        (self.file_bytes / 2).min(u64::from(u32::MAX / 2))
    }

    /// Returns the maximum number of request bytes that are batched into one write.
    pub(super) fn max_batch_bytes(&self) -> u64 {
        self.max_write_bytes.min(self.file_bytes / 2)
    }
}
