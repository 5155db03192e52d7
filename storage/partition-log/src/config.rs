//! Configuration of a partition log.

use crate::open_segment_cache::OpenSegmentCache;
use crate::tail_cache::TailCacheBudget;
use crate::wal_links::LinkedWalFiles;

/// Configuration of a partition log.
#[derive(Debug, Clone)]
pub struct LogConfig {
    /// Maximum segment size in bytes. A segment that would exceed it is rolled first. Default 1 GiB. At
    /// least 1. Larger values than 4 GiB − 1 are clamped, because index positions have 32 bits.
    pub segment_bytes: u64,
    /// Number of log bytes between two index entries. Default 4096.
    pub index_interval_bytes: u32,
    /// Maximum bytes of the newest batches to cache in memory. Default 1 MiB; 0 disables the cache.
    pub tail_cache_bytes: usize,
    /// Memory limit for the tail caches of all logs together. Clones share it, so a broker has one budget for
    /// all partitions.
    pub tail_budget: TailCacheBudget,
    /// Records older than this many milliseconds may be deleted. Default: no time limit.
    pub retention_ms: Option<u64>,
    /// The oldest segments may be deleted when the log exceeds this many bytes. Default: no size limit.
    pub retention_bytes: Option<u64>,
    /// How much of a tiered log stays on the local disk. Default `None`: no segments are uploaded.
    pub local_retention: Option<RetentionLimits>,
    /// Whether the retention sizes also limit the size of a segment. Default false.
    pub rolls_by_retention_size: bool,
    /// When the log is busy, batches of at least this size that are durable in a WAL file are referenced
    /// there instead of being written again. Default 128 KiB.
    pub write_once_bytes: usize,
    /// The WAL files that segments link to. Clones share it, so a broker has one for all partitions.
    pub wal_files: LinkedWalFiles,
    /// Cache of open files and indexes of sealed segments. Clones share it, so a broker has one for all
    /// partitions.
    pub cache: OpenSegmentCache,
    /// Whether the log opens although segment files are missing or corrupt, so that they can be repaired.
    /// Default false.
    pub opens_with_damage: bool,
}

/// The limits beyond which the oldest segments may be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionLimits {
    /// Maximum age of a segment's newest record, or `None` for no limit.
    pub age_ms: Option<u64>,
    /// The size to retain, or `None` for no limit.
    pub size_bytes: Option<u64>,
}

impl LogConfig {
    /// Returns the limits for the whole log, including its remote segments.
    #[must_use]
    pub fn retention(&self) -> RetentionLimits {
        RetentionLimits { age_ms: self.retention_ms, size_bytes: self.retention_bytes }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            index_interval_bytes: 4096,
            tail_cache_bytes: 1 << 20,
            tail_budget: TailCacheBudget::default(),
            retention_ms: None,
            retention_bytes: None,
            local_retention: None,
            rolls_by_retention_size: false,
            write_once_bytes: 128 << 10,
            wal_files: LinkedWalFiles::default(),
            cache: OpenSegmentCache::default(),
            opens_with_damage: false,
        }
    }
}
