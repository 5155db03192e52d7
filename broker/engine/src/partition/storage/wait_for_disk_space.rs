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

use super::disk_guard::{DiskGuard, ExhaustedResource, SnapshotSpaceReservation, StalledReplicaCountGuard};

/// Interval between attempts; there is no notification when space becomes available.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// One replica's handle to the broker's [`DiskGuard`], with the ability to wait for space. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DiskResourceWaiter {
    disk_guard: DiskGuard,
    stop: CancellationToken,
    state: Arc<DiskResourceWaiterState>,
}

#[derive(Debug, Default)]
struct DiskResourceWaiterState {
    /// False while the replica is being opened. It must not wait then, because that would delay all other
    /// replicas.
    is_open: AtomicBool,
    /// Opening the replica failed because a resource was exhausted.
    open_failed: AtomicBool,
    /// The open is being retried without applying committed entries.
    defers_apply: AtomicBool,
    is_stalled: AtomicBool,
}

impl DiskResourceWaiter {
    pub(crate) fn new(disk_guard: DiskGuard, stop: CancellationToken) -> Self {
        Self { disk_guard, stop, state: Arc::default() }
    }

    /// Marks the replica as open. From this point, resource exhaustion makes entries wait instead of failing
    /// the open.
    pub(crate) fn mark_open(&self) {
        self.state.is_open.store(true, Ordering::Relaxed);
    }

    /// Returns true, at most once, if the open failed because of resource exhaustion and should be retried
    /// without applying entries.
    pub(crate) fn should_retry_open(&self) -> bool {
        self.state.open_failed.load(Ordering::Relaxed)
            && !self.state.defers_apply.swap(true, Ordering::Relaxed)
    }

    /// Checks whether the replica can accept this many bytes of records from its leader.
    ///
    /// # Errors
    /// The reason for the rejection, which the leader logs.
    pub(crate) fn check_append(&self, bytes: usize) -> Result<(), String> {
        let is_opening = !self.state.is_open.load(Ordering::Relaxed);
        if self.is_stalled() || (is_opening && self.state.defers_apply.load(Ordering::Relaxed)) {
            return Err("the follower is waiting for disk space or file descriptors".to_owned());
        }
        self.disk_guard.check_append(bytes)
    }

    /// Reserves space for the missing segments of a snapshot.
    ///
    /// # Errors
    /// `StorageFull` if there is not enough space. The leader will offer the snapshot again.
    pub(crate) async fn reserve_for_copy(
        &self,
        bytes: u64,
        is_new_replica: bool,
    ) -> io::Result<SnapshotSpaceReservation> {
        self.disk_guard.refresh().await;
        let reason = || format!("not enough disk space for {bytes} bytes of missing segments");
        self.disk_guard
            .reserve_for_copy(bytes, is_new_replica)
            .ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, reason()))
    }

    /// Consumes part of a snapshot transfer's reservation.
    ///
    /// # Errors
    /// `StorageFull` if appended records have used up the space. The next snapshot offer may be smaller.
    pub(crate) async fn consume_reservation(
        &self,
        reservation: &mut SnapshotSpaceReservation,
        bytes: u64,
    ) -> io::Result<()> {
        if reservation.consume(bytes) {
            return Ok(());
        }
        self.disk_guard.refresh().await;
        let reason = "not enough disk space for the remaining segments";
        reservation
            .consume(bytes)
            .then_some(())
            .ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Allocates space for this many bytes of records. Returns false if there is not enough.
    pub(crate) async fn try_allocate(&self, bytes: u64) -> bool {
        if self.disk_guard.try_allocate(bytes) {
            return true;
        }
        self.disk_guard.refresh().await;
        self.disk_guard.try_allocate(bytes)
    }

    /// Returns true while an entry is waiting for disk space or a file descriptor.
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.is_stalled.load(Ordering::Relaxed)
    }

    /// Sleeps until the next attempt after resource exhaustion. The caller keeps `stall_guard` until the
    /// entry is applied.
    ///
    /// # Errors
    /// `StorageFull` if the replica is being opened or stopped, because it must not wait then.
    pub(crate) async fn wait_for_retry(
        &self,
        group: RaftGroupId,
        resource: ExhaustedResource,
        reason: &str,
        stall_guard: &mut Option<ReplicaStallGuard>,
    ) -> io::Result<()> {
        if !self.state.is_open.load(Ordering::Relaxed) {
            self.state.open_failed.store(true, Ordering::Relaxed);
            return Err(storage_full_error(reason));
        }
        self.wait_even_if_opening(group, resource, reason, stall_guard).await
    }

    /// Like [`DiskResourceWaiter::wait_for_retry`], but also waits while the replica is being opened. For work that
    /// cannot be restarted.
    ///
    /// # Errors
    /// `StorageFull` if the replica is being stopped.
    pub(crate) async fn wait_even_if_opening(
        &self,
        group: RaftGroupId,
        resource: ExhaustedResource,
        reason: &str,
        stall_guard: &mut Option<ReplicaStallGuard>,
    ) -> io::Result<()> {
        stall_guard.get_or_insert_with(|| {
            tracing::error!(raft_group = %group, reason = reason, "replica is stalled until it can store its next entry");
            self.state.is_stalled.store(true, Ordering::Relaxed);
            ReplicaStallGuard { state: self.state.clone(), group, _counted: self.disk_guard.record_exhaustion(resource) }
        });
        tokio::select! {
            () = self.stop.cancelled() => Err(storage_full_error(reason)),
            () = tokio::time::sleep(RETRY_INTERVAL) => Ok(()),
        }
    }
}

fn storage_full_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, reason.to_owned())
}

/// Marks a replica as stalled until it is dropped.
#[derive(Debug)]
pub(crate) struct ReplicaStallGuard {
    state: Arc<DiskResourceWaiterState>,
    group: RaftGroupId,
    _counted: StalledReplicaCountGuard,
}

impl Drop for ReplicaStallGuard {
    fn drop(&mut self) {
        self.state.is_stalled.store(false, Ordering::Relaxed);
        tracing::info!(raft_group = %self.group, "replica is no longer stalled");
    }
}
