//! Keeps the metadata log short: periodically takes a snapshot, records it in a WAL checkpoint, and purges
//! the log entries that it covers.
//!
//! The order of these steps is an invariant. The snapshot file is durable before the checkpoint refers to it,
//! and openraft purges only up to the *older* of the two retained snapshots, so that the state can be rebuilt
//! from the log if the newest snapshot is corrupt.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{LogPosition, ReplicaFlushPosition, Wal};
use tokio::time::Instant;
use wire::ids::RaftGroupId;

use crate::metadata::shared_context::SharedMetadataContext;
use crate::runtime::{TaskInterval, TaskScope, TaskSubject};

/// Minimum number of entries for a snapshot that is triggered by the size of the log.
const MIN_LOG_ENTRIES: u64 = 1_000;
/// Number of entries that triggers a snapshot of any size. It limits the time that a restart takes.
const MAX_LOG_ENTRIES: u64 = 50_000;
/// A change triggers a snapshot after `MIN_SNAPSHOT_DELAY` for every `BYTES_PER_DELAY` of the last snapshot, and
/// at the latest after `MAX_SNAPSHOT_DELAY`.
const MIN_SNAPSHOT_DELAY: Duration = Duration::from_secs(5);
const MAX_SNAPSHOT_DELAY: Duration = Duration::from_secs(30 * 60);
const BYTES_PER_DELAY: u64 = 16 << 10;
/// Interval between two checks of whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for building a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of the log that the newest snapshot does not cover.
#[derive(Debug, Clone, Copy)]
struct LogSinceSnapshot {
    entries: u64,
    bytes: u64,
    /// Time since the first entry was applied.
    age: Duration,
}

impl LogSinceSnapshot {
    /// Decides whether to take a snapshot. A snapshot rewrites the whole state, so a larger state waits for more
    /// changes. The bytes written per change then do not depend on the size of the state.
    fn needs_snapshot(self, snapshot_bytes: u64, wal_needs_space: impl FnOnce() -> bool) -> bool {
        let factor = u32::try_from(snapshot_bytes / BYTES_PER_DELAY).unwrap_or(u32::MAX).max(1);
        self.entries >= MAX_LOG_ENTRIES
            || self.entries >= MIN_LOG_ENTRIES && self.bytes >= snapshot_bytes
            || self.age >= MIN_SNAPSHOT_DELAY.saturating_mul(factor).min(MAX_SNAPSHOT_DELAY)
            || self.age >= MIN_SNAPSHOT_DELAY && (self.bytes >= snapshot_bytes || wal_needs_space())
    }
}

/// Spawns the task that takes snapshots when they are due.
pub(crate) fn spawn(core: Arc<SharedMetadataContext>, tasks: &TaskScope) {
    let (name, interval) = ("compacting the metadata log", TaskInterval::new(CHECK_INTERVAL));
    let state = (core, None::<Instant>, 0_u64, None);
    tasks.every(name, interval, state, |(core, first_change, covered_bytes, corrupt_reads)| {
        Box::pin(async move {
            let snapshot_index = core.shared.snapshot_position().map_or(0, |position| position.index);
            let (version, applied_bytes) = (core.image.borrow().version, core.shared.applied_bytes());
            let earlier_reads =
                std::mem::replace(corrupt_reads, core.wal.corrupt_reads().remove(&RaftGroupId::METADATA.0));
            let is_corrupt = *corrupt_reads != earlier_reads;
            if version <= snapshot_index && !is_corrupt {
                (*first_change, *covered_bytes) = (None, applied_bytes);
                return Ok(());
            }
            let log = LogSinceSnapshot {
                entries: version.saturating_sub(snapshot_index),
                bytes: applied_bytes - *covered_bytes,
                age: first_change.get_or_insert_with(Instant::now).elapsed(),
            };
            if is_corrupt || log.needs_snapshot(core.shared.snapshot_bytes(), || wal_needs_space(&core.wal)) {
                let started = Instant::now();
                let result = snapshot_and_purge(core, is_corrupt).await;
                // Recorded separately, because a pass in which no snapshot is due must not clear the failure.
                core.env.tasks.failures().record_slow(
                    "taking a metadata snapshot",
                    TaskSubject::Broker,
                    started.elapsed(),
                    &result,
                );
                match result {
                    Ok(()) => (*first_change, *covered_bytes) = (None, applied_bytes),
                    Err(reason) => tracing::warn!(reason, "failed to take a metadata snapshot, will retry"),
                }
            }
            Ok(())
        })
    });
}

/// Returns true if the WAL is half full or cannot grow. Old files alone are no reason for a snapshot, because
/// the WAL frees them by copying the few metadata entries that they hold.
fn wal_needs_space(wal: &Wal) -> bool {
    let pressure = wal.pressure();
    pressure.disk_full || pressure.outstanding > pressure.max / 2
}

/// Takes a snapshot, writes a checkpoint and purges the log. The entries after the previous snapshot stay as a
/// fallback, unless one of them `is_corrupt`.
async fn snapshot_and_purge(core: &SharedMetadataContext, is_corrupt: bool) -> Result<(), String> {
    let (mut newest, version) = (core.shared.snapshot_position(), core.image.borrow().version);
    if newest.is_none_or(|newest| newest.index < version) {
        core.group.trigger().snapshot().await.map_err(|error| error.to_string())?;
        newest = wait_for_snapshot(core, newest).await;
    }
    let Some(position) = newest else {
        return Err("timed out waiting for the snapshot to be written".to_owned());
    };
    let mark = ReplicaFlushPosition {
        group: RaftGroupId::METADATA.0,
        replica: core.replica().0,
        applied: position,
        next_offset: 0,
        segment_base: 0,
        synced_len: 0,
        state_index: position.index,
    };
    core.wal.checkpoint(vec![mark]).await.map_err(|error| error.to_string())?;
    let fallback = core.shared.fallback_index().map_err(|error| error.to_string())?;
    if let Some(upto) = if is_corrupt { Some(position.index) } else { fallback } {
        core.groups.purge_log(RaftGroupId::METADATA, upto).await;
    }
    Ok(())
}

/// Waits until a snapshot newer than `previous` is on disk and returns its position, or `None` on timeout.
async fn wait_for_snapshot(
    core: &SharedMetadataContext,
    previous: Option<LogPosition>,
) -> Option<LogPosition> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    while Instant::now() < deadline {
        let current = core.shared.snapshot_position();
        if current > previous {
            return current;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the snapshots in an hour with `rate` commits of 100 bytes per second.
    fn count_snapshots(snapshot_bytes: u64, rate: u64, wal_needs_space: bool) -> u64 {
        let (mut seconds, mut snapshots) = (0, 0);
        for _ in 0..3_600 {
            seconds += 1;
            let (entries, age) = (seconds * rate, Duration::from_secs(seconds));
            let log = LogSinceSnapshot { entries, bytes: entries * 100, age };
            if log.needs_snapshot(snapshot_bytes, || wal_needs_space) {
                (seconds, snapshots) = (0, snapshots + 1);
            }
        }
        snapshots
    }

    #[test]
    fn larger_state_is_rewritten_less_often() {
        let snapshots = [10 << 10, 1 << 20, 14 << 20].map(|bytes| count_snapshots(bytes, 1, false));
        assert_eq!(snapshots, [720, 11, 2]);
        assert_eq!(count_snapshots(1 << 20, 1_000, false), 327, "the log reaches the size of the snapshot");
        assert_eq!(count_snapshots(14 << 20, 1_000, false), 72, "the number of entries is limited");
        assert_eq!(count_snapshots(14 << 20, 1, true), 720, "the WAL needs the space");
    }
}
