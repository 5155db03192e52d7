//! Lets a replica wait for disk space and file descriptors instead of failing.
//!
//! A committed entry must be applied, and a full disk eventually has space again: records expire, topics are
//! deleted, or the disk is enlarged. Until then the entry stays in the WAL, and the replica accepts no more
//! entries.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use wire::ids::RaftGroupId;

use super::storage_gate::{CopyRoom, Shortage, ShortageGuard, StorageGate};

/// Interval between attempts; there is no notification when space becomes available.
const TRY_EVERY: Duration = Duration::from_millis(250);

/// One replica's handle to the broker's [`DiskGuard`], with the ability to wait for space. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct StorageWait {
    gate: StorageGate,
    stop: CancellationToken,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    /// False while the replica is being opened. It must not wait then, because that would delay all other
    /// replicas.
    is_open: AtomicBool,
    /// Opening the replica failed because a resource was exhausted.
    is_short: AtomicBool,
    /// The open is being retried without applying committed entries.
    puts_off: AtomicBool,
    waits: AtomicBool,
}

impl StorageWait {
    pub(crate) fn new(gate: StorageGate, stop: CancellationToken) -> Self {
        Self { gate, stop, state: Arc::default() }
    }

    /// Marks the replica as open. From this point, resource exhaustion makes entries wait instead of failing
    /// the open.
    pub(crate) fn opened(&self) {
        self.state.is_open.store(true, Ordering::Relaxed);
    }

    /// Returns true, at most once, if the open failed because of resource exhaustion and should be retried
    /// without applying entries.
    pub(crate) fn puts_off(&self) -> bool {
        self.state.is_short.load(Ordering::Relaxed) && !self.state.puts_off.swap(true, Ordering::Relaxed)
    }

    /// Checks whether the replica can accept this many bytes of records from its leader.
    ///
    /// # Errors
    /// The reason for the rejection, which the leader logs.
    pub(crate) fn admits(&self, bytes: usize) -> Result<(), String> {
        let is_opening = !self.state.is_open.load(Ordering::Relaxed);
        if self.waits() || (is_opening && self.state.puts_off.load(Ordering::Relaxed)) {
            return Err("the follower is waiting for disk space or file descriptors".to_owned());
        }
        self.gate.admits(bytes)
    }

    /// Reserves space for the missing segments of a snapshot.
    ///
    /// # Errors
    /// `StorageFull` if there is not enough space. The leader will offer the snapshot again.
    pub(crate) async fn room_for_copy(&self, bytes: u64, is_newcomer: bool) -> io::Result<CopyRoom> {
        self.gate.look().await;
        let why = || format!("not enough disk space for {bytes} bytes of missing segments");
        self.gate.promise(bytes, is_newcomer).ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, why()))
    }

    /// Consumes part of a snapshot transfer's reservation.
    ///
    /// # Errors
    /// `StorageFull` if appended records have used up the space. The next snapshot offer may be smaller.
    pub(crate) async fn take_for_copy(&self, room: &mut CopyRoom, bytes: u64) -> io::Result<()> {
        if room.take(bytes) {
            return Ok(());
        }
        self.gate.look().await;
        let why = "not enough disk space for the remaining segments";
        room.take(bytes).then_some(()).ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Allocates space for this many bytes of records. Returns false if there is not enough.
    pub(crate) async fn take(&self, bytes: u64) -> bool {
        if self.gate.take(bytes) {
            return true;
        }
        self.gate.look().await;
        self.gate.take(bytes)
    }

    /// Returns true while an entry is waiting for disk space or a file descriptor.
    pub(crate) fn waits(&self) -> bool {
        self.state.waits.load(Ordering::Relaxed)
    }

    /// Sleeps until the next attempt after resource exhaustion. The caller keeps `stall_guard` until the
    /// entry is applied.
    ///
    /// # Errors
    /// `StorageFull` if the replica is being opened or stopped, because it must not wait then.
    pub(crate) async fn pause(
        &self,
        group: RaftGroupId,
        (lack, why): (Shortage, &str),
        waiting: &mut Option<Waiting>,
    ) -> io::Result<()> {
        if !self.state.is_open.load(Ordering::Relaxed) {
            self.state.is_short.store(true, Ordering::Relaxed);
            return Err(given_up(why));
        }
        self.pause_midway(group, (lack, why), waiting).await
    }

    /// Like [`DiskWaiter::wait_for_retry`], but also waits while the replica is being opened. For work that
    /// cannot be restarted.
    ///
    /// # Errors
    /// `StorageFull` if the replica is being stopped.
    pub(crate) async fn pause_midway(
        &self,
        group: RaftGroupId,
        (lack, why): (Shortage, &str),
        waiting: &mut Option<Waiting>,
    ) -> io::Result<()> {
        waiting.get_or_insert_with(|| {
            tracing::error!(raft_group = %group, reason = why, "replica is stalled until it can store its next entry");
            self.state.waits.store(true, Ordering::Relaxed);
            Waiting { state: self.state.clone(), group, _counted: self.gate.count_shortage(lack) }
        });
        tokio::select! {
            () = self.stop.cancelled() => Err(given_up(why)),
            () = tokio::time::sleep(TRY_EVERY) => Ok(()),
        }
    }
}

fn given_up(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, why.to_owned())
}

/// Marks a replica as stalled until it is dropped.
#[derive(Debug)]
pub(crate) struct Waiting {
    state: Arc<State>,
    group: RaftGroupId,
    _counted: ShortageGuard,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.state.waits.store(false, Ordering::Relaxed);
        tracing::info!(raft_group = %self.group, "replica is no longer stalled");
    }
}
