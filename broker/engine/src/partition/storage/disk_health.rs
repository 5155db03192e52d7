//! The evidence that the broker's disk is failing: writes that hang, and I/O errors on reads.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::RaftGroupId;

use crate::runtime::format_error_chain;

/// How long a replica's read errors count. A broker that leads nothing reads little, so this is also how long it
/// waits before it leads again.
const READ_FAILURE_WINDOW: Duration = Duration::from_secs(300);
/// The disk is unreadable after this many errors, unless all are in one replica.
const MIN_READ_FAILURES: u64 = 4;
const MAX_TRACKED_REPLICAS: usize = 64;

#[derive(Debug)]
struct ReadFailures {
    count: u64,
    last: Instant,
    error: String,
}

/// The hung writes and failed reads of a broker. No method touches the disk.
#[derive(Debug, Default)]
pub struct DiskHealth {
    read_failures: Mutex<BTreeMap<RaftGroupId, ReadFailures>>,
    pub(super) hung_for: Mutex<Option<Duration>>,
    started_flushes: AtomicU64,
    finished_flushes: AtomicU64,
}

/// Counts a replica's flush as pending until it is dropped.
pub(super) struct PendingFlushGuard<'a>(&'a DiskHealth);

impl Drop for PendingFlushGuard<'_> {
    fn drop(&mut self) {
        self.0.finished_flushes.fetch_add(1, Ordering::Relaxed);
    }
}

impl DiskHealth {
    /// Records a failed read of a replica. Only I/O errors count: a missing or corrupt file does not.
    pub fn record_read_failure(&self, group: RaftGroupId, error: &(dyn Error + 'static)) {
        let root_cause = std::iter::successors(Some(error), |&error| error.source()).last();
        let kind = root_cause.and_then(|cause| cause.downcast_ref()).map(io::Error::kind);
        if matches!(
            kind,
            None | Some(ErrorKind::NotFound | ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        ) {
            return;
        }
        let mut failures = locked(&self.read_failures);
        let count = failures.remove(&group).map_or(0, |earlier| earlier.count) + 1;
        if failures.len() < MAX_TRACKED_REPLICAS {
            failures.insert(
                group,
                ReadFailures { count, last: Instant::now(), error: format_error_chain(error) },
            );
        }
    }

    /// Returns the latest error if reads keep failing in several replicas.
    #[must_use]
    pub fn read_error(&self) -> Option<String> {
        let mut failures = locked(&self.read_failures);
        failures.retain(|_, replica| replica.last.elapsed() < READ_FAILURE_WINDOW);
        let count: u64 = failures.values().map(|replica| replica.count).sum();
        let latest = failures.values().max_by_key(|replica| replica.last)?;
        (failures.len() > 1 && count >= MIN_READ_FAILURES).then(|| latest.error.clone())
    }

    /// Returns how long a write has been pending, if that is long enough to call the disk hung.
    #[must_use]
    pub fn hung_for(&self) -> Option<Duration> {
        *locked(&self.hung_for)
    }

    pub(super) fn begin_flush(&self) -> PendingFlushGuard<'_> {
        self.started_flushes.fetch_add(1, Ordering::Relaxed);
        PendingFlushGuard(self)
    }

    /// While flushes are pending, returns a number that changes whenever one finishes.
    pub(super) fn pending_flush(&self) -> Option<u64> {
        let finished = self.finished_flushes.load(Ordering::Relaxed);
        (self.started_flushes.load(Ordering::Relaxed) > finished).then_some(finished)
    }
}

#[cfg(test)]
mod tests {
    use disk::DiskError;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_recent_io_errors_in_several_replicas_count() {
        let health = DiskHealth::default();
        let eio =
            DiskError::Io { operation: "read", path: "a".into(), source: io::Error::from_raw_os_error(5) };
        for group in 1..9 {
            health.record_read_failure(RaftGroupId(1), &eio);
            health.record_read_failure(RaftGroupId(group), &DiskError::NotFound { path: "b".into() });
        }
        assert_eq!(health.read_error(), None);
        health.record_read_failure(RaftGroupId(2), &eio);
        assert!(health.read_error().is_some());
        tokio::time::advance(READ_FAILURE_WINDOW).await;
        assert_eq!(health.read_error(), None);
    }
}
