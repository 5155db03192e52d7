//! Lets a replica wait for disk space and file descriptors instead of failing.
//!
//! A committed entry must be applied, and a full disk will have space again: records expire, topics are
//! deleted, the disk grows. Until then the entry stays in the WAL, and the replica accepts no more entries.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use wire::ids::RaftGroupId;

use super::storage_gate::{CopyRoom, Shortage, ShortageGuard, StorageGate};

/// Interval between attempts; there is no notification when space becomes available.
const TRY_EVERY: Duration = Duration::from_millis(250);

/// One replica's access to the broker's storage gate; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct StorageWait {
    gate: StorageGate,
    stop: CancellationToken,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    /// While a replica is being opened it must not wait, because that would delay all other replicas.
    is_open: AtomicBool,
    /// Opening the replica failed because of a shortage.
    is_short: AtomicBool,
    /// Opening was started again, this time without applying committed entries.
    puts_off: AtomicBool,
    waits: AtomicBool,
}

impl StorageWait {
    pub(crate) fn new(gate: StorageGate, stop: CancellationToken) -> Self {
        Self { gate, stop, state: Arc::default() }
    }

    /// Ends the opening. From now on entries wait; until now, a shortage made the opening fail.
    pub(crate) fn opened(&self) {
        self.state.is_open.store(true, Ordering::Relaxed);
    }

    /// True once after the opening failed because of a shortage: it should be retried without applying
    /// entries.
    pub(crate) fn puts_off(&self) -> bool {
        self.state.is_short.load(Ordering::Relaxed) && !self.state.puts_off.swap(true, Ordering::Relaxed)
    }

    /// Whether the replica can accept this many bytes of records from its leader.
    ///
    /// # Errors
    /// Why not, for the leader's log.
    pub(crate) fn admits(&self, bytes: usize) -> Result<(), String> {
        let is_opening = !self.state.is_open.load(Ordering::Relaxed);
        if self.waits() || (is_opening && self.state.puts_off.load(Ordering::Relaxed)) {
            return Err("the follower is waiting for disk space or file descriptors".to_owned());
        }
        self.gate.admits(bytes)
    }

    /// Reserves space for what is missing of a snapshot.
    ///
    /// # Errors
    /// `StorageFull` if there is not as much: it is offered again.
    pub(crate) async fn room_for_copy(&self, bytes: u64, is_newcomer: bool) -> io::Result<CopyRoom> {
        self.gate.look().await;
        let why = || format!("not enough disk space for {bytes} bytes of missing segments");
        self.gate.promise(bytes, is_newcomer).ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, why()))
    }

    /// Takes a part of that space.
    ///
    /// # Errors
    /// `StorageFull` if records took it meanwhile: what was offered may have shrunk when it is offered again.
    pub(crate) async fn take_for_copy(&self, room: &mut CopyRoom, bytes: u64) -> io::Result<()> {
        if room.take(bytes) {
            return Ok(());
        }
        self.gate.look().await;
        let why = "not enough disk space for the remaining segments";
        room.take(bytes).then_some(()).ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Reserves space for this many bytes of records. False if there is none.
    pub(crate) async fn take(&self, bytes: u64) -> bool {
        if self.gate.take(bytes) {
            return true;
        }
        self.gate.look().await;
        self.gate.take(bytes)
    }

    /// True while an entry waits.
    pub(crate) fn waits(&self) -> bool {
        self.state.waits.load(Ordering::Relaxed)
    }

    /// Sleeps until the next attempt after a shortage. The caller keeps `waiting` until the entry is applied.
    ///
    /// # Errors
    /// If the replica is being opened or stopped: then it must not wait.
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

    /// Like [`StorageWait::pause`], but also waits while the replica is being opened, for work that must not
    /// be started again.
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

/// Marks a replica that cannot store its next entry; dropped when it continues.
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
