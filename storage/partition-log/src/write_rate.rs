//! Decides whether a log is written fast enough to make hard links to WAL files worthwhile.

/// A log is busy if it receives `segment_bytes` divided by this number (1 MiB by default) per flush and per
/// [`BUSY_PERIOD_MS`]. This limits a segment to hard links to a few thousand WAL files.
const BUSY_SEGMENT_DIVISOR: u64 = 1024;
/// Without a period, a slow log would become busy when its flushes become rare.
const BUSY_PERIOD_MS: u64 = 30_000;

/// The appends since the last flush was planned.
#[derive(Debug, Default)]
pub(crate) struct UnflushedAppends {
    bytes: u64,
    first_ms: Option<i64>,
    duration_ms: u64,
}

impl UnflushedAppends {
    pub(crate) fn record(&mut self, bytes: u64, time_ms: i64) {
        self.bytes += bytes;
        self.duration_ms = self.first_ms.get_or_insert(time_ms).abs_diff(time_ms);
    }

    pub(crate) fn is_busy(&self, segment_bytes: u64) -> bool {
        let bytes_per_period =
            self.bytes.saturating_mul(BUSY_PERIOD_MS) / self.duration_ms.max(BUSY_PERIOD_MS);
        bytes_per_period >= segment_bytes / BUSY_SEGMENT_DIVISOR
    }
}
