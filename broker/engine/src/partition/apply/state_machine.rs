//! A partition's openraft state machine: applies committed entries in order once there is disk space for them,
//! moves the high watermark, and provides and installs snapshots.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use disk::BlockingIoRunner;
use futures::{Stream, StreamExt};
use mutant::Mutant;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use raft_store::{CommittedLeaderId, EntryLocation, LogId, LogPosition, Membership, StoredMembership, Wal};
use tokio::time::{Instant, timeout};
use wire::ids::Offset;

use super::command::stored_bytes;
use super::command_effects::{ApplyError, apply_command};
use super::replica_log::{AppliedReplicaState, ReplicaLog, report_stored};
use crate::partition::leader_epoch::leader_epoch;
use crate::partition::produce::batch_result::EntryApplyReply;
use crate::partition::replication::snapshot_install::install;
use crate::partition::storage::disk_guard::ExhaustedResource;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::raft::{SnapshotMeta, TypeConfig, TypeErasedValue};
use crate::runtime::{InternalBrokerEvent, format_error_chain};

/// Maximum number of entries applied before the high watermark advances and responses are sent. Bounds
/// latency when many entries are applied in a row.
const MAX_APPLY_BATCH: usize = 64;

/// How long to wait for the local WAL to persist a committed entry. After a timeout, batches are written to
/// both the WAL and the segment for `DOUBLE_WRITE_PERIOD`, unless the disk is only saturated, which that would worsen.
const LOCAL_WAL_TIMEOUT: Duration = Duration::from_millis(500);
const DOUBLE_WRITE_PERIOD: Duration = Duration::from_secs(5);

/// An entry's reply, and the channel to its proposer.
type PendingReply = (ApplyResponder<TypeConfig>, EntryApplyReply);

/// The openraft state machine of a partition.
#[derive(Debug)]
pub struct PartitionStateMachine {
    log: Arc<ReplicaLog>,
    wal: Wal,
    io: BlockingIoRunner,
    disk_wait: DiskResourceWaiter,
    /// Set after the local disk was slow. Until this time, `apply` does not wait for the WAL and writes
    /// batches to the segment as well.
    double_write_until: Option<Instant>,
}

impl PartitionStateMachine {
    pub(crate) fn new(
        log: Arc<ReplicaLog>,
        wal: Wal,
        io: BlockingIoRunner,
        disk_wait: DiskResourceWaiter,
    ) -> Self {
        Self { log, wal, io, disk_wait, double_write_until: None }
    }

    /// Returns the entry's location in the WAL, if the segment can reference its batches there instead of
    /// writing them again. A majority may persist the entry before this broker does, in which case this waits
    /// briefly for the local WAL.
    async fn wal_location(&mut self, entry: &raft_store::Entry) -> Option<EntryLocation> {
        let EntryPayload::Normal(data) = &entry.payload else { return None };
        if !self.log.lock().log.prefers_wal_extent(data.body.len()) {
            return None;
        }
        let (group, index) = (self.log.group().0, entry.log_id.index);
        let location = self.wal.entry_location(group, index);
        if location.is_some() || self.double_write_until.is_some_and(|until| Instant::now() < until) {
            return location;
        }
        let mut durable = std::pin::pin!(self.wal.wait_group_durable(group));
        while timeout(LOCAL_WAL_TIMEOUT, &mut durable).await.is_err() {
            if !self.wal.is_saturated() {
                self.double_write_until = Some(Instant::now() + DOUBLE_WRITE_PERIOD);
                break;
            }
        }
        self.wal.entry_location(group, index)
    }

    /// Applies one entry as soon as there is disk space for it.
    async fn apply_when_space_available(
        &mut self,
        entry: &raft_store::Entry,
        is_proposer: bool,
        replies: &mut Vec<PendingReply>,
    ) -> io::Result<EntryApplyReply> {
        let needed_bytes = match &entry.payload {
            EntryPayload::Normal(data) => stored_bytes(&data.body),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        let mut stall_guard = None;
        loop {
            let location = self.wal_location(entry).await;
            let (resource, reason) =
                if self.disk_wait.try_allocate(u64::try_from(needed_bytes).unwrap_or(u64::MAX)).await {
                    let permits = &self.log.env.apply_permits;
                    let _permit = match permits.try_acquire() {
                        Ok(permit) => Ok(permit),
                        Err(_) => permits.acquire().await,
                    };
                    match self.apply_entry(entry, is_proposer, location.as_ref()) {
                        Ok(reply) => return Ok(reply),
                        Err(error) => match error.exhausted_resource() {
                            Some(resource) => (resource, format_error_chain(&error)),
                            None => return Err(self.stop_broker(&error)),
                        },
                    }
                } else {
                    (
                        ExhaustedResource::DiskSpace,
                        "free disk space has dropped to the configured minimum".to_owned(),
                    )
                };
            // Publish the entries applied so far, so that they do not wait for this one.
            self.publish(replies);
            self.disk_wait.wait_for_retry(self.log.group(), resource, &reason, &mut stall_guard).await?;
        }
    }

    /// Applies one entry. If an earlier attempt ran out of resources, resumes where that attempt stopped.
    fn apply_entry(
        &self,
        entry: &raft_store::Entry,
        is_proposer: bool,
        location: Option<&EntryLocation>,
    ) -> Result<EntryApplyReply, ApplyError> {
        let mut inner = self.log.lock();
        let (log_id, before) = (entry.log_id, inner.end());
        let next = inner.applied.map_or(0, |applied| applied.index + 1);
        assert!(
            log_id.index == next || mutant::is_active(Mutant::AppliedNotAtomic),
            "entries must be applied in index order"
        );
        let mut bytes = 0;
        let reply = match &entry.payload {
            EntryPayload::Blank => EntryApplyReply::default(),
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(log_id), membership.clone());
                EntryApplyReply::default()
            }
            EntryPayload::Normal(data) => {
                bytes = data.body.len();
                let term = match mutant::is_active(Mutant::EpochOfReplica) {
                    true => self.log.applied_term(),
                    false => log_id.leader_id.term,
                };
                apply_command(&mut inner, log_id.index, leader_epoch(term), &data.body, location)?
            }
        };
        assert!(inner.partial.is_none(), "entry must be fully applied");
        assert!(inner.end() >= before, "applying an entry must not decrease the log end offset");
        // Followers apply the same entry, and a restart can replay it.
        let conflicts = std::mem::take(&mut inner.sequence_conflicts);
        if is_proposer && conflicts > 0 {
            self.log.env.sequence_conflicts.fetch_add(conflicts, std::sync::atomic::Ordering::Relaxed);
        }
        if inner.applied_gaps.end() > Some(before) {
            self.log.env.unreported_gaps.add(
                self.log.group(),
                self.log.env.identity.replica,
                inner.applied_gaps.clone(),
            );
        }
        self.log.add_dirty_bytes(bytes);
        if !mutant::is_active(Mutant::AppliedNotAtomic) || log_id.index.is_multiple_of(2) {
            inner.applied = Some(log_id);
        }
        inner.record_unflushed(bytes);
        if inner.compaction.target != inner.compaction.completed {
            self.log.update_tombstone_end(&inner);
            self.log.env.compaction_requested.notify_one();
        }
        self.report_applied(&inner, &log_id, before);
        Ok(reply)
    }

    /// Reports the effect of an entry to the probe.
    fn report_applied(&self, inner: &AppliedReplicaState, log_id: &LogId, before: Offset) {
        let (probe, position) = (&self.log.env.probe, LogPosition::from_log_id(log_id));
        report_stored(probe, &inner.log, before, false);
        probe.emit(|of| InternalBrokerEvent::Applied {
            replica: of,
            position,
            end: inner.log.next_offset().0,
        });
        if !probe.is_enabled() {
            return;
        }
        let (log, index) = (&inner.log, position.index);
        let (log_start, local_start, remote) =
            (log.log_start().0, log.local_start().0, log.remote_segments());
        if remote.revision() > 0 || !remote.is_empty() || local_start > log_start {
            probe.emit(|replica| InternalBrokerEvent::RemoteLogApplied {
                replica,
                index,
                log_start,
                local_start,
                remote,
            });
        }
    }

    /// Makes the applied records readable before responding to their producers, so that a producer can read
    /// its own writes.
    fn publish(&self, replies: &mut Vec<PendingReply>) {
        self.log.publish();
        for (responder, reply) in replies.drain(..) {
            responder.send(TypeErasedValue::new(reply));
        }
    }

    /// Stops the broker when an entry cannot be applied. A stopped replica can be repaired, whereas a
    /// diverged one would spread its errors.
    fn stop_broker(&self, error: &dyn std::error::Error) -> io::Error {
        let reason = format_error_chain(error);
        self.log.stop_broker(&format!("failed to apply an entry of group {}: {reason}", self.log.group()));
        io::Error::other(reason)
    }
}

impl RaftStateMachine<TypeConfig> for PartitionStateMachine {
    type SnapshotData = Arc<ReplicaStateManifest>;
    type SnapshotBuilder = LastFlushedSnapshotProvider;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let inner = self.log.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut replies = Vec::new();
        let mut unpublished = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = self.apply_when_space_available(&entry, responder.is_some(), &mut replies).await?;
            replies.extend(responder.map(|responder| (responder, reply)));
            unpublished += 1;
            if unpublished == MAX_APPLY_BATCH {
                self.publish(&mut replies);
                unpublished = 0;
            }
        }
        self.publish(&mut replies);
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<LastFlushedSnapshotProvider> {
        (force || self.log.durable().is_some()).then(|| LastFlushedSnapshotProvider { log: self.log.clone() })
    }

    async fn get_snapshot_builder(&mut self) -> LastFlushedSnapshotProvider {
        LastFlushedSnapshotProvider { log: self.log.clone() }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: Arc<ReplicaStateManifest>,
    ) -> Result<(), io::Error> {
        let result = install(&self.log, &self.wal, &self.io, &self.disk_wait, snapshot).await;
        result.map_err(|error| match error.kind() {
            // The replica was stopped while it waited for disk space.
            io::ErrorKind::StorageFull => error,
            _ => self.stop_broker(&error),
        })
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<CommittedLeaderId, Membership, Arc<ReplicaStateManifest>>>, io::Error> {
        Ok(self.log.durable().map(to_snapshot))
    }
}

/// Returns the newest state on disk as a snapshot. Snapshots are never built separately: the flusher writes
/// state files, and the newest one is the snapshot, so it may lag behind what is applied.
#[derive(Debug)]
pub struct LastFlushedSnapshotProvider {
    log: Arc<ReplicaLog>,
}

impl RaftSnapshotBuilder<TypeConfig> for LastFlushedSnapshotProvider {
    type SnapshotData = Arc<ReplicaStateManifest>;

    async fn build_snapshot(
        &mut self,
    ) -> Result<Snapshot<CommittedLeaderId, Membership, Arc<ReplicaStateManifest>>, io::Error> {
        self.log.durable().map(to_snapshot).ok_or_else(|| {
            io::Error::other("cannot build a Raft snapshot: the replica has not saved a state file yet")
        })
    }
}

fn to_snapshot(
    manifest: Arc<ReplicaStateManifest>,
) -> Snapshot<CommittedLeaderId, Membership, Arc<ReplicaStateManifest>> {
    let meta =
        SnapshotMeta { last_log_id: manifest.last_applied, last_membership: manifest.membership.clone() };
    Snapshot { meta, snapshot: manifest }
}
