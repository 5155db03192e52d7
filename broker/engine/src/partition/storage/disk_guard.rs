//! Keeps the disk from filling up. As free space shrinks toward and into a reserve, the broker first rejects
//! records and then stops applying them.
//!
//! | free space | effect |
//! |---|---|
//! | less than twice the reserve | expired records and files of deleted topics are removed immediately |
//! | less than the reserve | leaders reject produce requests and transfer leadership; followers keep replicating accepted records |
//! | less than a quarter of the reserve, at most 256 MiB | followers accept no more records |
//! | less than an eighth of the reserve | nothing more is written to segments, and entries wait in the WAL |
//!
//! The last eighth, at most 128 MiB, is kept for checkpoints, state files and votes. They are small, and no
//! space can be freed without them.

use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use disk::{BlockingIoRunner, Disk, DiskError, FilesystemSpace, FreeSpaceReserve, locked};

use super::disk_health::DiskHealth;
use crate::runtime::{TaskScope, open_files_max};

/// Interval between queries of the free space. In between, applied bytes are subtracted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Appends up to this size are accepted even on a full disk, because they may carry the command that deletes
/// old records.
const ALWAYS_ACCEPTED_BYTES: usize = 1 << 10;

/// State of the free space on the data directory's filesystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpaceState {
    /// There is enough free space.
    Ample,
    /// Space is low, so retention runs immediately.
    Low,
    /// Produce requests are rejected and leadership moves to other brokers. Reads are still served.
    Refusing,
    /// The disk is almost full, so followers on this broker also stop accepting records.
    Critical,
}

/// Free space thresholds. Produce requests are rejected below the *smaller* of `reject_bytes` and
/// `reject_percent` of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpaceThresholds {
    /// The reject threshold in bytes. Applies if it is smaller than `reject_percent` of the filesystem.
    pub reject_bytes: u64,
    /// The reject threshold as a percentage (0 to 100) of the filesystem. Applies if it is smaller than
    /// `reject_bytes`.
    pub reject_percent: u64,
}

/// Upper bound of the critical threshold, below which followers accept no records.
const MAX_CRITICAL_BYTES: u64 = 256 * 1024 * 1024;

impl FreeSpaceThresholds {
    fn reject_threshold(&self, total: u64) -> u64 {
        FreeSpaceReserve { bytes: self.reject_bytes, percent: self.reject_percent }.bytes_for(total)
    }

    fn critical_threshold(&self, total: u64) -> u64 {
        MAX_CRITICAL_BYTES.min(self.reject_threshold(total) / 4)
    }

    /// Returns the bytes that copies for new replicas must leave free, so that they never cause or prolong
    /// the rejection of produce requests.
    fn new_replica_threshold(&self, total: u64) -> u64 {
        let reject = self.reject_threshold(total);
        reject.saturating_add(reject / 8)
    }

    /// Returns the bytes that records may never use.
    fn hard_reserve(&self, total: u64) -> u64 {
        self.critical_threshold(total) / 2
    }

    /// Classifies the free space. Retention is forced below twice the reject threshold. To prevent flapping,
    /// the state improves only when the free space is a sixteenth above a threshold.
    #[must_use]
    pub fn classify(&self, space: FilesystemSpace, previous: DiskSpaceState) -> DiskSpaceState {
        let reject = self.reject_threshold(space.total);
        let low = reject.saturating_mul(2);
        let with_margin = |threshold: u64, state: DiskSpaceState| {
            if previous >= state { threshold.saturating_add(threshold / 16) } else { threshold }
        };
        if space.free < with_margin(self.critical_threshold(space.total), DiskSpaceState::Critical) {
            DiskSpaceState::Critical
        } else if space.free < with_margin(reject, DiskSpaceState::Refusing) {
            DiskSpaceState::Refusing
        } else if space.free < with_margin(low, DiskSpaceState::Low) {
            DiskSpaceState::Low
        } else {
            DiskSpaceState::Ample
        }
    }
}

/// The filesystem to watch.
#[derive(Debug, Clone)]
pub struct WatchedVolume {
    /// Filesystem access.
    pub disk: Arc<dyn Disk>,
    /// Runs blocking `disk` calls for async code.
    pub io: BlockingIoRunner,
    /// A path on the filesystem: the data directory.
    pub path: PathBuf,
}

/// Tracks free disk space and decides whether records may be written. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DiskGuard(Arc<DiskGuardState>);

#[derive(Debug, Default)]
struct DiskGuardState {
    health: DiskHealth,
    space_state: AtomicU8,
    watched: OnceLock<(WatchedVolume, FreeSpaceThresholds)>,
    /// Free space at the last query, minus what was applied since; `None` before the first query.
    space: Mutex<Option<FilesystemSpace>>,
    /// Bytes reserved for snapshot transfers in progress and not yet written. Modified only while `space` is
    /// locked.
    reserved: AtomicU64,
    /// Number of replicas without disk space for their next entry.
    waiting_for_space: AtomicUsize,
    /// Number of replicas without a file descriptor for their next segment.
    waiting_for_descriptor: AtomicUsize,
}

/// The resource that a replica needs in order to store its next entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExhaustedResource {
    /// Disk space, which all replicas share.
    DiskSpace,
    /// File descriptors. Replicas whose segment is already open are not affected.
    FileDescriptor,
}

impl ExhaustedResource {
    /// Determines the exhausted resource from the disk error in the error's source chain.
    pub(crate) fn from_error(root: &(dyn Error + 'static)) -> Self {
        let mut cause = Some(root);
        while let Some(error) = cause {
            if matches!(error.downcast_ref(), Some(DiskError::TooManyOpenFiles { .. })) {
                return Self::FileDescriptor;
            }
            cause = error.source();
        }
        Self::DiskSpace
    }
}

/// Counts a replica as stalled on an exhausted resource until it is dropped.
#[derive(Debug)]
pub(crate) struct StalledReplicaCountGuard(DiskGuard, ExhaustedResource);

impl Drop for StalledReplicaCountGuard {
    fn drop(&mut self) {
        self.0.waiter_count(self.1).fetch_sub(1, Ordering::Relaxed);
    }
}

/// Disk space reserved for the rest of a snapshot transfer, released on drop. Concurrent transfers cannot
/// reserve more than is available, so none of them stalls halfway because of another.
#[derive(Debug)]
pub(crate) struct SnapshotSpaceReservation {
    guard: DiskGuard,
    threshold: fn(&FreeSpaceThresholds, u64) -> u64,
    remaining: u64,
}

impl SnapshotSpaceReservation {
    /// Consumes space for the next chunk. Returns false if appended records have used up the space in the
    /// meantime.
    pub(crate) fn consume(&mut self, bytes: u64) -> bool {
        let allocated = self.guard.allocate_above(self.threshold, bytes);
        if allocated {
            self.release(bytes.min(self.remaining));
        }
        allocated
    }

    fn release(&mut self, bytes: u64) {
        let _space = locked(&self.guard.0.space);
        self.guard.0.reserved.fetch_sub(bytes, Ordering::Relaxed);
        self.remaining -= bytes;
    }
}

impl Drop for SnapshotSpaceReservation {
    fn drop(&mut self) {
        self.release(self.remaining);
    }
}

impl DiskGuard {
    /// Creates a guard that watches no disk yet and accepts everything.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the record of hung writes and failed reads.
    #[must_use]
    pub fn health(&self) -> &DiskHealth {
        &self.0.health
    }

    /// Returns the current disk space state.
    #[must_use]
    pub fn space_state(&self) -> DiskSpaceState {
        match self.0.space_state.load(Ordering::Relaxed) {
            0 => DiskSpaceState::Ample,
            1 => DiskSpaceState::Low,
            2 => DiskSpaceState::Refusing,
            _ => DiskSpaceState::Critical,
        }
    }

    /// Returns true if produce requests are rejected.
    #[must_use]
    pub fn rejects_produce(&self) -> bool {
        self.space_state() >= DiskSpaceState::Refusing
    }

    /// Describes the current lack of disk space or file descriptors, or returns `None` if there is no
    /// problem.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let waiting = |resource| self.waiter_count(resource).load(Ordering::Relaxed);
        match self.space_state() {
            _ if waiting(ExhaustedResource::DiskSpace) > 0 => {
                Some(format!("{} replicas are waiting for disk space", waiting(ExhaustedResource::DiskSpace)))
            }
            _ if waiting(ExhaustedResource::FileDescriptor) > 0 => Some(format!(
                "too many open files: {} replicas are waiting for a file descriptor, the limit is {} \
                     (ulimit -n)",
                waiting(ExhaustedResource::FileDescriptor),
                open_files_max()
            )),
            DiskSpaceState::Ample | DiskSpaceState::Low => None,
            DiskSpaceState::Refusing => Some("disk space is low: produce requests are rejected".to_owned()),
            DiskSpaceState::Critical => Some(
                "disk space is critically low: produce requests are rejected and replication to this \
                     broker is paused"
                    .to_owned(),
            ),
        }
    }

    /// Sets the state; used by the monitor and by tests.
    pub fn set(&self, state: DiskSpaceState) {
        let value = match state {
            DiskSpaceState::Ample => 0,
            DiskSpaceState::Low => 1,
            DiskSpaceState::Refusing => 2,
            DiskSpaceState::Critical => 3,
        };
        self.0.space_state.store(value, Ordering::Relaxed);
    }

    /// Checks whether a follower can accept this many bytes of records from its leader.
    ///
    /// # Errors
    /// The reason for the rejection, which the leader logs.
    pub(crate) fn check_append(&self, bytes: usize) -> Result<(), String> {
        let is_full = self.space_state() == DiskSpaceState::Critical
            || self.0.waiting_for_space.load(Ordering::Relaxed) > 0;
        if bytes <= ALWAYS_ACCEPTED_BYTES || !is_full {
            return Ok(());
        }
        Err("the follower's disk is full".to_owned())
    }

    /// Reserves space for a snapshot transfer, or returns `None` if there is not enough. A new replica must
    /// leave the whole reserve plus an eighth free, and an existing replica only the critical threshold.
    pub(crate) fn reserve_for_copy(
        &self,
        bytes: u64,
        is_new_replica: bool,
    ) -> Option<SnapshotSpaceReservation> {
        let threshold = if is_new_replica {
            FreeSpaceThresholds::new_replica_threshold
        } else {
            FreeSpaceThresholds::critical_threshold
        };
        let space = locked(&self.0.space);
        let fits = self.available_above(threshold, *space).is_none_or(|remaining| remaining >= bytes);
        fits.then(|| {
            self.0.reserved.fetch_add(bytes, Ordering::Relaxed);
            SnapshotSpaceReservation { guard: self.clone(), threshold, remaining: bytes }
        })
    }

    /// Returns the bytes available to new replicas, or `None` before the first query of the disk.
    #[must_use]
    pub fn space_for_new_replicas(&self) -> Option<u64> {
        let space = *locked(&self.0.space);
        self.available_above(FreeSpaceThresholds::new_replica_threshold, space)
    }

    fn available_above(
        &self,
        threshold: fn(&FreeSpaceThresholds, u64) -> u64,
        space: Option<FilesystemSpace>,
    ) -> Option<u64> {
        let ((_, watermarks), space) = (self.0.watched.get()?, space?);
        let unavailable =
            threshold(watermarks, space.total).saturating_add(self.0.reserved.load(Ordering::Relaxed));
        Some(space.free.saturating_sub(unavailable))
    }

    /// Accounts for records that are about to be applied. Returns false if they would use the hard reserve.
    pub(crate) fn try_allocate(&self, bytes: u64) -> bool {
        self.allocate_above(FreeSpaceThresholds::hard_reserve, bytes)
    }

    fn allocate_above(&self, threshold: fn(&FreeSpaceThresholds, u64) -> u64, bytes: u64) -> bool {
        let Some((_, watermarks)) = self.0.watched.get().filter(|_| bytes > 0) else { return true };
        let remaining = {
            let mut space = locked(&self.0.space);
            let Some(space) = space.as_mut() else { return true };
            if space.free < threshold(watermarks, space.total).saturating_add(bytes) {
                return false;
            }
            space.free -= bytes;
            assert!(
                space.free >= watermarks.hard_reserve(space.total),
                "records must not use the hard reserve"
            );
            *space
        };
        self.update_state(watermarks.classify(remaining, self.space_state()), remaining);
        true
    }

    /// Counts a replica that cannot store its next entry.
    pub(crate) fn record_exhaustion(&self, resource: ExhaustedResource) -> StalledReplicaCountGuard {
        self.waiter_count(resource).fetch_add(1, Ordering::Relaxed);
        StalledReplicaCountGuard(self.clone(), resource)
    }

    /// Returns true if replicas are waiting for a file descriptor. No partition may open its first segment
    /// until they have one.
    pub(crate) fn lacks_descriptors(&self) -> bool {
        self.0.waiting_for_descriptor.load(Ordering::Relaxed) > 0
    }

    fn waiter_count(&self, resource: ExhaustedResource) -> &AtomicUsize {
        match resource {
            ExhaustedResource::DiskSpace => &self.0.waiting_for_space,
            ExhaustedResource::FileDescriptor => &self.0.waiting_for_descriptor,
        }
    }

    /// Sets the filesystem to watch. Until this is called, all writes are allowed.
    pub fn set_volume(&self, volume: WatchedVolume, watermarks: FreeSpaceThresholds) {
        // The watched volume never changes while the broker runs.
        let _ = self.0.watched.set((volume, watermarks));
    }

    /// Queries the free space every second until the tasks' scope ends.
    pub fn spawn_monitor(&self, tasks: &TaskScope) {
        let guard = self.clone();
        let stop = tasks.token();
        tasks.spawn("disk-space", async move {
            let mut ticks = tokio::time::interval(POLL_INTERVAL);
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = ticks.tick() => {}
                }
                guard.refresh().await;
            }
        });
    }

    /// Queries the free space.
    pub(crate) async fn refresh(&self) {
        let Some((WatchedVolume { disk, io, path }, watermarks)) = self.0.watched.get() else { return };
        let (disk, path) = (disk.clone(), path.clone());
        match io.run(move || disk.space(&path)).await {
            Ok(space) => {
                *locked(&self.0.space) = Some(space);
                self.update_state(watermarks.classify(space, self.space_state()), space);
            }
            Err(error) => tracing::warn!(%error, "failed to query free disk space"),
        }
    }

    /// Returns the total size of the disk at the last query, or `None` before the first query.
    #[must_use]
    pub fn disk_bytes(&self) -> Option<u64> {
        locked(&self.0.space).map(|space| space.total)
    }

    fn update_state(&self, state: DiskSpaceState, space: FilesystemSpace) {
        let previous = self.space_state();
        if state == previous {
            return;
        }
        self.set(state);
        match state {
            DiskSpaceState::Critical => tracing::error!(
                free_bytes = space.free,
                "disk space is critically low: rejecting produce requests and pausing replication to \
                     this broker"
            ),
            DiskSpaceState::Refusing if previous < state => {
                tracing::error!(free_bytes = space.free, "disk is almost full: rejecting produce requests");
            }
            _ => tracing::info!(free_bytes = space.free, state = ?state, "disk space state changed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const WATERMARKS: FreeSpaceThresholds = FreeSpaceThresholds { reject_bytes: GIB, reject_percent: 5 };

    #[test]
    fn smaller_of_byte_and_percent_threshold_applies() {
        let large = FilesystemSpace { free: GIB - 1, total: 1000 * GIB };
        assert_eq!(WATERMARKS.classify(large, DiskSpaceState::Ample), DiskSpaceState::Refusing);
        let small = FilesystemSpace { free: GIB - 1, total: 10 * GIB };
        assert_eq!(WATERMARKS.classify(small, DiskSpaceState::Ample), DiskSpaceState::Low);
        assert_eq!(
            WATERMARKS.classify(FilesystemSpace { free: GIB / 4, total: 10 * GIB }, DiskSpaceState::Ample),
            DiskSpaceState::Refusing
        );
    }

    #[test]
    fn state_recovers_only_above_hysteresis_margin() {
        let at_threshold = FilesystemSpace { free: GIB, total: 1000 * GIB };
        assert_eq!(WATERMARKS.classify(at_threshold, DiskSpaceState::Ample), DiskSpaceState::Low);
        assert_eq!(WATERMARKS.classify(at_threshold, DiskSpaceState::Refusing), DiskSpaceState::Refusing);
        assert_eq!(
            WATERMARKS.classify(
                FilesystemSpace { free: GIB + GIB / 16, total: 1000 * GIB },
                DiskSpaceState::Refusing
            ),
            DiskSpaceState::Low
        );
    }

    #[test]
    fn nearly_full_disk_is_critical() {
        assert_eq!(
            WATERMARKS.classify(FilesystemSpace { free: 1, total: 1000 * GIB }, DiskSpaceState::Ample),
            DiskSpaceState::Critical
        );
        assert_eq!(
            WATERMARKS
                .classify(FilesystemSpace { free: 1000 * GIB, total: 1000 * GIB }, DiskSpaceState::Critical),
            DiskSpaceState::Ample
        );
    }

    #[tokio::test]
    async fn concurrent_copies_cannot_overcommit_space() {
        let simulated = disk::faulty::FaultyDisk::new(1);
        simulated.set_capacity(1 << 20);
        let guard = DiskGuard::new();
        let volume =
            WatchedVolume { disk: Arc::new(simulated), io: BlockingIoRunner::inline(), path: "/".into() };
        guard.set_volume(volume, FreeSpaceThresholds { reject_bytes: 256 << 10, reject_percent: 50 });
        guard.refresh().await;
        let available = guard.space_for_new_replicas().unwrap();
        assert_eq!(available, (1 << 20) - (288 << 10), "new replicas leave the reserve plus one eighth free");
        let mut first = guard.reserve_for_copy(available / 2, true).unwrap();
        let second = guard.reserve_for_copy(available / 2, true).unwrap();
        assert!(guard.reserve_for_copy(1, true).is_none() && guard.reserve_for_copy(1, false).is_some());
        assert!(
            first.consume(available / 4) && guard.reserve_for_copy(1, true).is_none(),
            "consuming a reservation frees no space"
        );
        drop(second);
        assert!(guard.reserve_for_copy(available / 2, true).is_some() && !guard.rejects_produce());
        assert!(
            guard.try_allocate(available / 2) && guard.try_allocate(available / 4) && !first.consume(1),
            "records take priority over copies"
        );
        drop(first);
        guard.refresh().await;
        assert_eq!(guard.space_for_new_replicas(), Some(available));
    }

    #[tokio::test]
    async fn records_never_use_hard_reserve() {
        let simulated = disk::faulty::FaultyDisk::new(1);
        simulated.set_capacity(1 << 20);
        let guard = DiskGuard::new();
        assert!(guard.try_allocate(u64::MAX), "everything is allowed until a volume is set");
        let volume =
            WatchedVolume { disk: Arc::new(simulated), io: BlockingIoRunner::inline(), path: "/".into() };
        guard.set_volume(volume, FreeSpaceThresholds { reject_bytes: GIB, reject_percent: 50 });
        guard.refresh().await;
        assert_eq!(guard.space_state(), DiskSpaceState::Ample);
        assert!(
            guard.try_allocate(600 << 10) && guard.rejects_produce(),
            "allocations count before the next refresh"
        );
        assert!(
            guard.check_append(ALWAYS_ACCEPTED_BYTES + 1).is_ok(),
            "followers still replicate accepted records"
        );
        assert!(guard.try_allocate(300 << 10));
        assert!(
            guard.check_append(ALWAYS_ACCEPTED_BYTES + 1).is_err()
                && guard.check_append(ALWAYS_ACCEPTED_BYTES).is_ok()
        );
        assert!(
            guard.reserve_for_copy(1, false).is_none(),
            "copies must leave more space free than committed records"
        );
        assert!(guard.try_allocate(60 << 10) && !guard.try_allocate(1 << 10) && guard.try_allocate(0));
        let stalled = guard.record_exhaustion(ExhaustedResource::DiskSpace);
        guard.refresh().await;
        assert_eq!(guard.space_state(), DiskSpaceState::Low);
        assert!(guard.check_append(ALWAYS_ACCEPTED_BYTES + 1).is_err() && guard.problem().is_some());
        drop(stalled);
        assert!(guard.check_append(ALWAYS_ACCEPTED_BYTES + 1).is_ok() && guard.problem().is_none());
        let _stalled = guard.record_exhaustion(ExhaustedResource::FileDescriptor);
        assert!(
            guard.check_append(ALWAYS_ACCEPTED_BYTES + 1).is_ok(),
            "replicas with an open segment are not affected"
        );
        assert!(guard.problem().is_some_and(|message| message.starts_with("too many open files")));
    }
}
