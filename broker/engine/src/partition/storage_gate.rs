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
//! The last eighth is kept for checkpoints, state files and votes. They are small, and no space can be freed
//! without them.

use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use disk::{Disk, DiskError, Io, Reserve, Space, locked};

use crate::runtime::{Tasks, open_files_max};

/// Interval between queries of the free space. In between, applied bytes are subtracted.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Appends up to this size are accepted even on a full disk, because they may carry the command that deletes
/// old records.
const SMALL_BYTES: usize = 1 << 10;

/// State of the free space on the data directory's filesystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskRoom {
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
pub struct RoomMarks {
    /// Produce requests are rejected when fewer bytes are free.
    pub reject_bytes: u64,
    /// Produce requests are rejected when less than this percentage (0 to 100) of the filesystem is free.
    pub reject_percent: u64,
}

/// Upper bound of the critical threshold, below which followers accept no records.
const CRITICAL_BYTES: u64 = 256 * 1024 * 1024;

impl RoomMarks {
    fn reject(&self, total: u64) -> u64 {
        Reserve { bytes: self.reject_bytes, percent: self.reject_percent }.on(total)
    }

    fn critical(&self, total: u64) -> u64 {
        CRITICAL_BYTES.min(self.reject(total) / 4)
    }

    /// Returns the bytes that copies for new replicas must leave free, so that they never cause or prolong
    /// the rejection of produce requests.
    fn newcomers(&self, total: u64) -> u64 {
        let reject = self.reject(total);
        reject.saturating_add(reject / 8)
    }

    /// Returns the bytes that records may never use.
    fn last(&self, total: u64) -> u64 {
        self.critical(total) / 2
    }

    /// Classifies the free space. Retention is forced below twice the reject threshold. To prevent flapping,
    /// the state improves only when the free space is a sixteenth above a threshold.
    #[must_use]
    pub fn judge(&self, space: Space, before: DiskRoom) -> DiskRoom {
        let reject = self.reject(space.total);
        let low = reject.saturating_mul(2);
        let with_margin =
            |mark: u64, state: DiskRoom| if before >= state { mark.saturating_add(mark / 16) } else { mark };
        if space.free < with_margin(self.critical(space.total), DiskRoom::Critical) {
            DiskRoom::Critical
        } else if space.free < with_margin(reject, DiskRoom::Refusing) {
            DiskRoom::Refusing
        } else if space.free < with_margin(low, DiskRoom::Low) {
            DiskRoom::Low
        } else {
            DiskRoom::Ample
        }
    }
}

/// The filesystem to watch.
#[derive(Debug, Clone)]
pub struct Volume {
    /// Filesystem access.
    pub disk: Arc<dyn Disk>,
    /// Runs blocking `disk` calls for async code.
    pub io: Io,
    /// A path on the filesystem: the data directory.
    pub path: PathBuf,
}

/// Tracks free disk space and decides whether records may be written. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct StorageGate(Arc<State>);

#[derive(Debug, Default)]
struct State {
    room: AtomicU8,
    watched: OnceLock<(Volume, RoomMarks)>,
    /// Free space at the last query, minus what was applied since; `None` before the first query.
    space: Mutex<Option<Space>>,
    /// Bytes reserved for snapshot transfers in progress and not yet written. Modified only while `space` is
    /// locked.
    promised: AtomicU64,
    /// Number of replicas without disk space for their next entry.
    without_room: AtomicUsize,
    /// Number of replicas without a file descriptor for their next segment.
    without_descriptor: AtomicUsize,
}

/// The resource that a replica needs in order to store its next entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// Disk space, which all replicas share.
    Room,
    /// File descriptors. Replicas whose segment is already open are not affected.
    Descriptor,
}

impl Shortage {
    /// Determines the exhausted resource from the disk error in the error's source chain.
    pub(crate) fn of(shortage: &(dyn Error + 'static)) -> Self {
        let mut cause = Some(shortage);
        while let Some(error) = cause {
            if matches!(error.downcast_ref(), Some(DiskError::TooManyOpen { .. })) {
                return Self::Descriptor;
            }
            cause = error.source();
        }
        Self::Room
    }
}

/// Counts a replica as stalled on an exhausted resource until it is dropped.
#[derive(Debug)]
pub(crate) struct ShortageGuard(StorageGate, Shortage);

impl Drop for ShortageGuard {
    fn drop(&mut self) {
        self.0.count(self.1).fetch_sub(1, Ordering::Relaxed);
    }
}

/// Disk space reserved for the rest of a snapshot transfer, released on drop. Concurrent transfers cannot
/// reserve more than is available, so none of them stalls halfway because of another.
#[derive(Debug)]
pub(crate) struct CopyRoom {
    gate: StorageGate,
    mark: fn(&RoomMarks, u64) -> u64,
    left: u64,
}

impl CopyRoom {
    /// Consumes space for the next chunk. Returns false if appended records have used up the space in the
    /// meantime.
    pub(crate) fn take(&mut self, bytes: u64) -> bool {
        let taken = self.gate.take_above(self.mark, bytes);
        if taken {
            self.give_back(bytes.min(self.left));
        }
        taken
    }

    fn give_back(&mut self, bytes: u64) {
        let _space = locked(&self.gate.0.space);
        self.gate.0.promised.fetch_sub(bytes, Ordering::Relaxed);
        self.left -= bytes;
    }
}

impl Drop for CopyRoom {
    fn drop(&mut self) {
        self.give_back(self.left);
    }
}

impl StorageGate {
    /// Creates a guard that watches no disk yet and accepts everything.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the current disk space state.
    #[must_use]
    pub fn room(&self) -> DiskRoom {
        match self.0.room.load(Ordering::Relaxed) {
            0 => DiskRoom::Ample,
            1 => DiskRoom::Low,
            2 => DiskRoom::Refusing,
            _ => DiskRoom::Critical,
        }
    }

    /// Returns true if produce requests are rejected.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.room() >= DiskRoom::Refusing
    }

    /// Describes the current lack of disk space or file descriptors, or returns `None` if there is no
    /// problem.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let waiting = |lack| self.count(lack).load(Ordering::Relaxed);
        match self.room() {
            _ if waiting(Shortage::Room) > 0 => {
                Some(format!("{} replicas are waiting for disk space", waiting(Shortage::Room)))
            }
            _ if waiting(Shortage::Descriptor) > 0 => Some(format!(
                "too many open files: {} replicas are waiting for a file descriptor, the limit is {} \
                     (ulimit -n)",
                waiting(Shortage::Descriptor),
                open_files_max()
            )),
            DiskRoom::Ample | DiskRoom::Low => None,
            DiskRoom::Refusing => Some("disk space is low: produce requests are rejected".to_owned()),
            DiskRoom::Critical => Some(
                "disk space is critically low: produce requests are rejected and replication to this \
                     broker is paused"
                    .to_owned(),
            ),
        }
    }

    /// Sets the state; used by the monitor and by tests.
    pub fn set(&self, room: DiskRoom) {
        let value = match room {
            DiskRoom::Ample => 0,
            DiskRoom::Low => 1,
            DiskRoom::Refusing => 2,
            DiskRoom::Critical => 3,
        };
        self.0.room.store(value, Ordering::Relaxed);
    }

    /// Checks whether a follower can accept this many bytes of records from its leader.
    ///
    /// # Errors
    /// The reason for the rejection, which the leader logs.
    pub(crate) fn admits(&self, bytes: usize) -> Result<(), String> {
        let is_short = self.room() == DiskRoom::Critical || self.0.without_room.load(Ordering::Relaxed) > 0;
        if bytes <= SMALL_BYTES || !is_short {
            return Ok(());
        }
        Err("the follower's disk is full".to_owned())
    }

    /// Reserves space for a snapshot transfer, or returns `None` if there is not enough. A new replica must
    /// leave the whole reserve free, and an existing replica only the critical threshold.
    pub(crate) fn promise(&self, bytes: u64, is_newcomer: bool) -> Option<CopyRoom> {
        let mark = if is_newcomer { RoomMarks::newcomers } else { RoomMarks::critical };
        let space = locked(&self.0.space);
        let fits = self.left_above(mark, *space).is_none_or(|left| left >= bytes);
        fits.then(|| {
            self.0.promised.fetch_add(bytes, Ordering::Relaxed);
            CopyRoom { gate: self.clone(), mark, left: bytes }
        })
    }

    /// Returns the bytes available to new replicas, or `None` before the first query of the disk.
    #[must_use]
    pub fn room_for_newcomers(&self) -> Option<u64> {
        let space = *locked(&self.0.space);
        self.left_above(RoomMarks::newcomers, space)
    }

    fn left_above(&self, mark: fn(&RoomMarks, u64) -> u64, space: Option<Space>) -> Option<u64> {
        let ((_, marks), space) = (self.0.watched.get()?, space?);
        let taken = mark(marks, space.total).saturating_add(self.0.promised.load(Ordering::Relaxed));
        Some(space.free.saturating_sub(taken))
    }

    /// Accounts for records that are about to be applied. Returns false if they would use the hard reserve.
    pub(crate) fn take(&self, bytes: u64) -> bool {
        self.take_above(RoomMarks::last, bytes)
    }

    fn take_above(&self, mark: fn(&RoomMarks, u64) -> u64, bytes: u64) -> bool {
        let Some((_, marks)) = self.0.watched.get().filter(|_| bytes > 0) else { return true };
        let left = {
            let mut space = locked(&self.0.space);
            let Some(space) = space.as_mut() else { return true };
            if space.free < mark(marks, space.total).saturating_add(bytes) {
                return false;
            }
            space.free -= bytes;
            assert!(space.free >= marks.last(space.total), "records must not use the hard reserve");
            *space
        };
        self.note(marks.judge(left, self.room()), left);
        true
    }

    /// Counts a replica that cannot store its next entry.
    pub(crate) fn count_shortage(&self, lack: Shortage) -> ShortageGuard {
        self.count(lack).fetch_add(1, Ordering::Relaxed);
        ShortageGuard(self.clone(), lack)
    }

    /// Returns true if replicas are waiting for a file descriptor. No partition may open its first segment
    /// until they have one.
    pub(crate) fn lacks_descriptors(&self) -> bool {
        self.0.without_descriptor.load(Ordering::Relaxed) > 0
    }

    fn count(&self, lack: Shortage) -> &AtomicUsize {
        match lack {
            Shortage::Room => &self.0.without_room,
            Shortage::Descriptor => &self.0.without_descriptor,
        }
    }

    /// Sets the filesystem to watch. Until this is called, all writes are allowed.
    pub fn guard(&self, volume: Volume, marks: RoomMarks) {
        // The watched volume never changes while the broker runs.
        let _ = self.0.watched.set((volume, marks));
    }

    /// Queries the free space every second until the tasks' scope ends.
    pub fn watch(&self, tasks: &Tasks) {
        let gate = self.clone();
        let stop = tasks.token();
        tasks.spawn("disk-space", 0, async move {
            let mut ticks = tokio::time::interval(LOOK_EVERY);
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = ticks.tick() => {}
                }
                gate.look().await;
            }
        });
    }

    /// Queries the free space.
    pub(crate) async fn look(&self) {
        let Some((Volume { disk, io, path }, marks)) = self.0.watched.get() else { return };
        let (disk, path) = (disk.clone(), path.clone());
        match io.run(move || disk.space(&path)).await {
            Ok(space) => {
                *locked(&self.0.space) = Some(space);
                self.note(marks.judge(space, self.room()), space);
            }
            Err(error) => tracing::warn!(%error, "failed to query free disk space"),
        }
    }

    /// Returns the total size of the disk at the last query, or `None` before the first query.
    #[must_use]
    pub fn disk_bytes(&self) -> Option<u64> {
        locked(&self.0.space).map(|space| space.total)
    }

    fn note(&self, room: DiskRoom, space: Space) {
        let before = self.room();
        if room == before {
            return;
        }
        self.set(room);
        match room {
            DiskRoom::Critical => tracing::error!(
                free_bytes = space.free,
                "disk space is critically low: rejecting produce requests and pausing replication to \
                     this broker"
            ),
            DiskRoom::Refusing if before < room => {
                tracing::error!(free_bytes = space.free, "disk is almost full: rejecting produce requests");
            }
            _ => tracing::info!(free_bytes = space.free, state = ?room, "disk space state changed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const MARKS: RoomMarks = RoomMarks { reject_bytes: GIB, reject_percent: 5 };

    #[test]
    fn the_smaller_mark_counts() {
        let large = Space { free: GIB - 1, total: 1000 * GIB };
        assert_eq!(MARKS.judge(large, DiskRoom::Ample), DiskRoom::Refusing);
        let small = Space { free: GIB - 1, total: 10 * GIB };
        assert_eq!(MARKS.judge(small, DiskRoom::Ample), DiskRoom::Low);
        assert_eq!(
            MARKS.judge(Space { free: GIB / 4, total: 10 * GIB }, DiskRoom::Ample),
            DiskRoom::Refusing
        );
    }

    #[test]
    fn the_gate_opens_again_only_with_a_margin() {
        let at_mark = Space { free: GIB, total: 1000 * GIB };
        assert_eq!(MARKS.judge(at_mark, DiskRoom::Ample), DiskRoom::Low);
        assert_eq!(MARKS.judge(at_mark, DiskRoom::Refusing), DiskRoom::Refusing);
        assert_eq!(
            MARKS.judge(Space { free: GIB + GIB / 16, total: 1000 * GIB }, DiskRoom::Refusing),
            DiskRoom::Low
        );
    }

    #[test]
    fn almost_nothing_is_critical() {
        assert_eq!(MARKS.judge(Space { free: 1, total: 1000 * GIB }, DiskRoom::Ample), DiskRoom::Critical);
        assert_eq!(
            MARKS.judge(Space { free: 1000 * GIB, total: 1000 * GIB }, DiskRoom::Critical),
            DiskRoom::Ample
        );
    }

    #[tokio::test]
    async fn copies_that_begin_together_get_no_more_than_there_is() {
        let simulated = disk::faulty::FaultyDisk::new(1);
        simulated.set_capacity(1 << 20);
        let gate = StorageGate::new();
        let volume = Volume { disk: Arc::new(simulated), io: Io::inline(), path: "/".into() };
        gate.guard(volume, RoomMarks { reject_bytes: 256 << 10, reject_percent: 50 });
        gate.look().await;
        let room = gate.room_for_newcomers().unwrap();
        assert_eq!(room, (1 << 20) - (288 << 10), "new replicas leave the reserve plus one eighth free");
        let mut first = gate.promise(room / 2, true).unwrap();
        let second = gate.promise(room / 2, true).unwrap();
        assert!(gate.promise(1, true).is_none() && gate.promise(1, false).is_some());
        assert!(
            first.take(room / 4) && gate.promise(1, true).is_none(),
            "consuming a reservation frees no space"
        );
        drop(second);
        assert!(gate.promise(room / 2, true).is_some() && !gate.refuses());
        assert!(
            gate.take(room / 2) && gate.take(room / 4) && !first.take(1),
            "records take priority over copies"
        );
        drop(first);
        gate.look().await;
        assert_eq!(gate.room_for_newcomers(), Some(room));
    }

    #[tokio::test]
    async fn records_leave_the_last_part_of_the_reserve_alone() {
        let simulated = disk::faulty::FaultyDisk::new(1);
        simulated.set_capacity(1 << 20);
        let gate = StorageGate::new();
        assert!(gate.take(u64::MAX), "everything is allowed until a volume is set");
        let volume = Volume { disk: Arc::new(simulated), io: Io::inline(), path: "/".into() };
        gate.guard(volume, RoomMarks { reject_bytes: GIB, reject_percent: 50 });
        gate.look().await;
        assert_eq!(gate.room(), DiskRoom::Ample);
        assert!(gate.take(600 << 10) && gate.refuses(), "allocations count before the next refresh");
        assert!(gate.admits(SMALL_BYTES + 1).is_ok(), "followers still replicate accepted records");
        assert!(gate.take(300 << 10));
        assert!(gate.admits(SMALL_BYTES + 1).is_err() && gate.admits(SMALL_BYTES).is_ok());
        assert!(gate.promise(1, false).is_none(), "copies must leave more space free than committed records");
        assert!(gate.take(60 << 10) && !gate.take(1 << 10) && gate.take(0));
        let waits = gate.count_shortage(Shortage::Room);
        gate.look().await;
        assert_eq!(gate.room(), DiskRoom::Low);
        assert!(gate.admits(SMALL_BYTES + 1).is_err() && gate.trouble().is_some());
        drop(waits);
        assert!(gate.admits(SMALL_BYTES + 1).is_ok() && gate.trouble().is_none());
        let _waits = gate.count_shortage(Shortage::Descriptor);
        assert!(gate.admits(SMALL_BYTES + 1).is_ok(), "replicas with an open segment are not affected");
        assert!(gate.trouble().is_some_and(|words| words.starts_with("too many open files")));
    }
}
