//! Prometheus metrics of the write-ahead log.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use crate::rolling_window::RollingMinuteCounters;

/// A gauge that counts bytes or files.
type U64Gauge = Gauge<u64, AtomicU64>;

/// Metrics of the WAL. Cheap to clone; all clones update the same values.
#[derive(Debug, Clone)]
pub struct WalMetrics {
    /// Duration of each `fdatasync` call, in seconds.
    pub sync_seconds: Histogram,
    /// Number and total duration (in microseconds) of the `fdatasync` calls in the last minute.
    pub recent_syncs: Arc<RollingMinuteCounters<2>>,
    /// Number of Raft group frames per write. Shows how effective group commit is.
    pub frames_per_write: Histogram,
    /// Number of writes. Each write has one `fdatasync`.
    pub writes: Counter,
    /// Number of entries written.
    pub entries: Counter,
    /// Number of bytes written, including headers and padding.
    pub written_bytes: Counter,
    /// Number of entries that were rewritten so that an old file could be released.
    pub relocated: Counter,
    /// Total bytes in WAL files that have not been released yet.
    pub outstanding_bytes: U64Gauge,
    /// Number of WAL files that have not been released yet.
    pub files: U64Gauge,
    /// Number of spare files that are ready for use.
    pub pool_files: U64Gauge,
    /// Total bytes of entries cached in memory.
    pub cached_bytes: U64Gauge,
    /// Size of the buffer in which writes are assembled. It is not registered under a name of its own.
    pub buffer_bytes: U64Gauge,
    /// Number of checkpoints written.
    pub checkpoints: Counter,
}

impl Default for WalMetrics {
    fn default() -> Self {
        Self {
            sync_seconds: Histogram::new(exponential_buckets(0.000_05, 2.0, 16)),
            recent_syncs: Arc::default(),
            frames_per_write: Histogram::new(exponential_buckets(1.0, 2.0, 14)),
            writes: Counter::default(),
            entries: Counter::default(),
            written_bytes: Counter::default(),
            relocated: Counter::default(),
            outstanding_bytes: U64Gauge::default(),
            files: U64Gauge::default(),
            pool_files: U64Gauge::default(),
            cached_bytes: U64Gauge::default(),
            buffer_bytes: U64Gauge::default(),
            checkpoints: Counter::default(),
        }
    }
}

impl WalMetrics {
    /// Registers all WAL metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let wal = registry.sub_registry_with_prefix("altair_wal");
        wal.register_with_unit(
            "sync",
            "Duration of WAL fdatasync calls",
            Unit::Seconds,
            self.sync_seconds.clone(),
        );
        wal.register(
            "write_frames",
            "Number of Raft group frames per WAL write (group commit batch size)",
            self.frames_per_write.clone(),
        );
        wal.register("writes", "Number of WAL writes, each with one fdatasync", self.writes.clone());
        wal.register("entries", "Number of Raft entries written to the WAL", self.entries.clone());
        wal.register_with_unit(
            "written",
            "Bytes written to the WAL",
            Unit::Bytes,
            self.written_bytes.clone(),
        );
        wal.register(
            "relocated_entries",
            "Number of entries rewritten so that old WAL files can be released",
            self.relocated.clone(),
        );
        wal.register_with_unit(
            "outstanding",
            "Bytes in WAL files that have not been released yet",
            Unit::Bytes,
            self.outstanding_bytes.clone(),
        );
        wal.register("files", "Number of WAL files that have not been released yet", self.files.clone());
        wal.register(
            "pool_files",
            "Number of spare WAL files that are ready for use",
            self.pool_files.clone(),
        );
        wal.register_with_unit(
            "cached",
            "Bytes of Raft entries cached in memory",
            Unit::Bytes,
            self.cached_bytes.clone(),
        );
        wal.register("checkpoints", "Number of WAL checkpoints written", self.checkpoints.clone());
    }
}
