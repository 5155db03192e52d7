//! The write-ahead log that all Raft groups of a broker share.
//!
//! ```text
//! group logs ──requests──▶ RequestQueue ──▶ WalWriter::step: encode → write → one fdatasync ──▶ callbacks, in order
//!     ▲                                              │
//!     └── WalGroup: slots (term, location, payload) ◀── frame locations
//! ```
//!
//! **Invariants**
//! - A request is completed only after the `fdatasync` of the write that contains it has returned.
//! - Requests are written in submission order, which votes and entries share. Requests of different groups
//!   may be reordered, but only within a single write.
//! - Any write or fsync error is fatal to the WAL: nothing is retried, and all pending and later requests
//!   fail. The only exception is a write that runs out of disk space or file descriptors. It has had no
//!   observable effect, so it is retried while all other requests wait.
//! - A file is released only when the older of the two retained checkpoints no longer needs it.

mod active_file;
mod checkpoint_writer;
mod config;
mod conflict_marker;
mod cpu_pressure;
mod end_marker;
mod entry_reader;
mod entry_relocation;
mod erasure;
pub(crate) mod error;
mod fair_queue;
pub(crate) mod file_format;
mod file_manager;
mod frame_encoder;
pub(crate) mod frame_scanner;
mod frame_verifier;
mod group_commit_policy;
mod group_replay;
pub(crate) mod group_state;
mod proposal_window;
mod recovery;
mod recovery_result;
mod replay;
pub(crate) mod request;
mod request_queue;
mod retained_checkpoints;
pub(crate) mod shared_state;
mod space_budget;
mod verification;
mod write_buffer;
mod writer;
mod writer_loop;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use disk::{BlockingIoRunner, Disk, DiskError};
use disk_scheduler::DiskScheduler;
use tokio::sync::watch;
use uuid::Uuid;

use crate::data_dir_layout;
use crate::log_store::RaftGroupLogStore;
use crate::metrics::WalMetrics;
use crate::types::{ProposalWindowPermit, SupportedRaftTypeConfig};

pub use config::{DirectIoMode, WalConfig};
pub use error::WalError;
pub use fair_queue::LIGHT_WRITER_BYTES;
pub use recovery_result::{RecoveredGroup, RecoveryReport, WalRecoveryResult};
pub use request_queue::WriteLatencySample;
pub use retained_checkpoints::CheckpointReport;
pub(crate) use shared_state::WalShared;
pub use space_budget::{WalSpaceBudget, WalSpacePermit};
pub use writer::{WalWriter, WriterStepOutcome, WriterStepWaitMode};
pub use writer_loop::{WalThread, drive_in_task, drive_in_thread};

use file_manager::WalFiles;
use group_state::{WalGroup, WalGroupState};
use request::WalOp;
use request_queue::RequestQueue;

/// Maximum number of groups listed in [`WalPressure`].
const OLDEST_GROUPS_MAX: usize = 16;

/// The parameters for creating the log of a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupLogSpec {
    /// The Raft group ID.
    pub group: u64,
    /// The ID of the group's replica on this broker.
    pub replica: u64,
    /// The topic ID, or the nil UUID for the metadata group.
    pub topic: Uuid,
    /// The partition index within the topic.
    pub partition: u32,
}

/// Reports how full the WAL is and which groups prevent files from being released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalPressure {
    /// Total bytes in WAL files that have not been released yet.
    pub outstanding: u64,
    /// The limit on `outstanding` that applies to producers.
    pub max: u64,
    /// Whether new WAL files cannot be created, because only the reserved disk space is left or file
    /// descriptors are exhausted.
    pub disk_full: bool,
    /// Up to 16 of the groups that have entries in the oldest WAL file.
    pub oldest_groups: Vec<u64>,
}

/// The on-disk location of a durable entry's body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryLocation {
    /// The sequence number of the WAL file. Sequence numbers are never reused.
    pub file: u64,
    /// The path of the file, valid as long as the WAL needs the file. Create a hard link to keep the file for
    /// longer.
    pub path: PathBuf,
    /// The byte offset of the body in the file.
    pub offset: u64,
}

/// Handle to the WAL. Cheap to clone.
#[derive(Clone)]
pub struct Wal {
    pub(crate) shared: Arc<WalShared>,
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").field("root", &self.shared.root).finish_non_exhaustive()
    }
}

impl Wal {
    /// Opens the WAL of a data directory, recovers its contents and starts a new file. This call blocks.
    ///
    /// The caller must hold the directory lock and drive the [`WalWriter`]. Nothing is written until the
    /// writer is driven.
    ///
    /// # Errors
    /// [`WalError::Unrecoverable`] or [`WalError::MissingEnd`] if votes would be lost, [`WalError::Conflict`],
    /// [`WalError::Config`], or [`WalError::Disk`].
    pub fn open(
        disk: Arc<dyn Disk>,
        io: BlockingIoRunner,
        root: &Path,
        config: WalConfig,
        random: impl FnMut() -> u64 + Send + 'static,
    ) -> Result<(Self, WalWriter, WalRecoveryResult), WalError> {
        config.validate()?;
        conflict_marker::ensure_no_conflict(&*disk, root)?;
        let recovered = recovery::recover(&disk, root, &config)?;
        let files = WalFiles::new(Arc::clone(&disk), root.to_path_buf(), &config);
        let recovered_lsn = recovered.resume.next_lsn - 1;
        let queue = RequestQueue::default();
        let shared = Arc::new(WalShared {
            markers_enabled: AtomicBool::new(disk.exists(&data_dir_layout::wal_end_marker(root))),
            pending_commit_hints: Mutex::new(recovered.pending_commit_hints),
            roll_requested: AtomicBool::new(false),
            corrupt_reads: Mutex::default(),
            recovered_lsn,
            acknowledged_lsn: AtomicU64::new(if config.fsync { recovered_lsn } else { 0 }),
            root: root.to_path_buf(),
            disk,
            scheduler: config.scheduler.clone().unwrap_or_else(|| DiskScheduler::new(io.clone())),
            io,
            files,
            budget: WalSpaceBudget::new(config.max_outstanding_bytes - config.reserved_bytes)
                .with_queue_limit(queue.fill_level.subscribe()),
            queue,
            proposal_window: proposal_window::ProposalWindow::default(),
            metrics: WalMetrics::default(),
            cached_bytes: AtomicU64::new(0),
            failed: watch::Sender::new(None),
            append_id_counter: AtomicU64::new(recovered.next_append_id),
            groups: Mutex::new(recovered.groups),
            checkpoints: tokio::sync::Mutex::new(recovered.checkpoints),
            checkpoint_requests: AtomicU64::new(0),
            config,
        });
        shared.emit_recovered_events();
        let recovery = WalRecoveryResult::from_groups(&shared.lock_groups(), recovered.report);
        let writer = WalWriter::start(&shared, recovered.resume, Box::new(random))?;
        shared.replenish_spare_files();
        Ok((Self { shared }, writer, recovery))
    }

    /// Allows the end marker and the conflict marker to be written, which older versions do not maintain. A data
    /// directory that has an end marker needs no such call.
    pub fn enable_markers(&self) {
        if !self.shared.markers_enabled.swap(true, Ordering::Relaxed) {
            self.shared.wake_writer();
        }
    }

    /// Durably records a conflict, so that the WAL cannot be opened again until an operator removes the marker.
    /// Does nothing before [`Wal::enable_markers`].
    ///
    /// # Errors
    /// [`DiskError`] if the marker cannot be written.
    pub async fn record_conflict(&self, reason: String) -> Result<(), DiskError> {
        if !self.shared.has_markers() {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        self.shared.io.run(move || conflict_marker::write(&*shared.disk, &shared.root, &reason)).await
    }

    /// Returns the last LSN that recovery found.
    #[must_use]
    pub fn recovered_lsn(&self) -> u64 {
        self.shared.recovered_lsn
    }

    /// Returns an LSN that covers every completed request, and that every later recovery of an intact disk
    /// reaches. Returns 0 if fsync is disabled.
    #[must_use]
    pub fn acknowledged_lsn(&self) -> u64 {
        self.shared.acknowledged_lsn.load(Ordering::Relaxed)
    }

    /// Durably creates the log of a group. Does nothing if this replica already has a log.
    ///
    /// # Errors
    /// [`WalError::ReplicaMismatch`], [`WalError::Corrupt`], or [`WalError::Failed`] if the WAL has failed.
    pub async fn create_group(&self, spec: GroupLogSpec) -> Result<(), WalError> {
        let receiver = {
            let mut groups = self.shared.lock_groups();
            let op = match groups.get(&spec.group) {
                // The earlier creation may not be durable yet. Wait for it, so that a successful result still
                // holds after a power failure.
                Some(group) => check_replica(group, spec.replica).map(|_| WalOp::Barrier)?,
                None => {
                    let state = WalGroupState::default();
                    let group = WalGroup::new(spec.group, spec.replica, spec.topic, spec.partition, state);
                    let group = Arc::new(group);
                    groups.insert(spec.group, Arc::clone(&group));
                    WalOp::Create { group }
                }
            };
            // Submit while holding the lock, so that creations and deletions of a group are queued in the
            // same order as the changes to the group table.
            self.shared.submit(op)?
        };
        self.shared.wait_for_completion(receiver).await
    }

    /// Durably deletes the log of a group. Does nothing if the group has no log. The caller removes the
    /// replica's directory afterwards.
    ///
    /// # Errors
    /// [`WalError::ReplicaMismatch`], or [`WalError::Failed`] if the WAL has failed.
    pub async fn delete_group(&self, group: u64, replica: u64) -> Result<(), WalError> {
        let receiver = {
            let mut groups = self.shared.lock_groups();
            let Some(existing) = groups.get(&group) else { return Ok(()) };
            // If the frame that created the group was lost, its replica ID is unknown (0), and any replica
            // may delete it.
            if existing.replica != replica && existing.replica != 0 {
                return Err(WalError::ReplicaMismatch { group, replica: existing.replica });
            }
            let Some(removed) = groups.remove(&group) else { return Ok(()) };
            let freed = {
                let mut state = removed.lock();
                state.deleted = true;
                state.clear()
            };
            self.shared.release_cache_bytes(freed);
            disk::locked(&self.shared.corrupt_reads).remove(&group);
            self.shared.submit(WalOp::Delete { group: removed })?
        };
        self.shared.wait_for_completion(receiver).await
    }

    /// Returns the log of a group, for use as openraft's log storage.
    ///
    /// # Errors
    /// [`WalError::UnknownGroup`], [`WalError::ReplicaMismatch`] or [`WalError::Corrupt`].
    pub fn log<C: SupportedRaftTypeConfig>(
        &self,
        group: u64,
        replica: u64,
    ) -> Result<RaftGroupLogStore<C>, WalError> {
        self.untyped_log(group, replica)
    }

    /// Like [`Wal::log`], but does not require an openraft type configuration.
    pub(crate) fn untyped_log<C>(&self, group: u64, replica: u64) -> Result<RaftGroupLogStore<C>, WalError> {
        let groups = self.shared.lock_groups();
        let existing = groups.get(&group).ok_or(WalError::UnknownGroup { group })?;
        let existing = check_replica(existing, replica)?;
        Ok(RaftGroupLogStore::new(Arc::clone(&self.shared), Arc::clone(existing)))
    }

    /// Returns the current state of a group's log in the form that recovery reports it, or `None` if the
    /// group has no log on this broker.
    #[must_use]
    pub fn group_state(&self, group: u64) -> Option<RecoveredGroup> {
        self.shared.lock_groups().get(&group).map(|group| RecoveredGroup::from_group(group))
    }

    /// Returns the budget that limits outstanding WAL bytes.
    #[must_use]
    pub fn budget(&self) -> &WalSpaceBudget {
        &self.shared.budget
    }

    /// Returns the number of the write for which requests are waiting, if any are. It stays the same while the
    /// disk hangs.
    #[must_use]
    pub fn pending_write(&self) -> Option<u64> {
        self.shared.queue.pending_write()
    }

    /// Returns the mean duration of the writes since the previous call, including a pending one, or `None` if there
    /// were none. Each write is weighted by its duration, because a longer write delays more requests.
    #[must_use]
    pub fn sample_write_latency(&self) -> Option<WriteLatencySample> {
        self.shared.queue.sample_write_latency()
    }

    /// Reports how full the WAL is.
    #[must_use]
    pub fn pressure(&self) -> WalPressure {
        let oldest = self.shared.files.oldest();
        let groups = self.shared.lock_groups();
        let pins_old_file = |group: &&Arc<WalGroup>| {
            let file = group.lock().oldest_file();
            file.is_some() && file <= oldest
        };
        let oldest_groups = groups.values().filter(pins_old_file).map(|group| group.group);
        WalPressure {
            outstanding: self.shared.budget.outstanding(),
            max: self.shared.config.max_outstanding_bytes - self.shared.config.reserved_bytes,
            disk_full: self.shared.files.counts().exhausted,
            oldest_groups: oldest_groups.take(OLDEST_GROUPS_MAX).collect(),
        }
    }

    /// Returns the on-disk location of an entry's body. Returns `None` until the entry is durable, and always
    /// if fsync is disabled.
    #[must_use]
    pub fn entry_location(&self, group: u64, index: u64) -> Option<EntryLocation> {
        let shared = &self.shared;
        let group = shared.lock_groups().get(&group).filter(|_| shared.config.fsync)?.clone();
        let location = group.lock().slot(index)?.location?;
        Some(EntryLocation {
            file: location.file,
            path: data_dir_layout::wal_file(&shared.root, location.file),
            offset: location.offset + file_format::FRAME_HEADER_LEN as u64,
        })
    }

    /// Waits until all previously submitted requests are durable.
    ///
    /// # Errors
    /// Fails if the WAL has failed or is closed.
    pub async fn wait_durable(&self) -> Result<(), WalError> {
        self.shared.wait_durable().await
    }

    /// Like [`Wal::wait_durable`], but does not wait for the backlog of other groups.
    ///
    /// # Errors
    /// As [`Wal::wait_durable`].
    pub async fn wait_group_durable(&self, group: u64) -> Result<(), WalError> {
        self.shared.submit_and_wait(WalOp::GroupBarrier { group }).await
    }

    /// Returns `Pending` while the disk is saturated and the group has much queued, so that the heaviest writers wait
    /// in front of the queue instead of in it. If the disk hangs, only another call notices that the wait has ended.
    pub fn poll_room_for_proposal(&self, group: u64, context: &Context<'_>) -> Poll<()> {
        self.shared.queue.poll_room_for_proposal(group, context)
    }

    /// Waits for a place for an entry of up to `bytes`. It does not wait for a faulty disk, because the followers commit
    /// without it, nor for long behind entries that do not reach the WAL. Cancel safe.
    pub async fn reserve_proposal(&self, bytes: usize) -> ProposalWindowPermit {
        self.shared.proposal_window.reserve(&self.shared.queue, bytes).await
    }

    /// Returns true if the disk responds, but so much is queued that the heaviest writers should wait.
    #[must_use]
    pub fn is_saturated(&self) -> bool {
        self.shared.queue.is_saturated()
    }

    /// Returns the scheduler of the WAL's disk.
    #[must_use]
    pub fn disk_scheduler(&self) -> &DiskScheduler {
        &self.shared.scheduler
    }

    /// Returns false if a power failure can lose the acknowledged data entries of partitions.
    #[must_use]
    pub fn syncs_every_write(&self) -> bool {
        self.shared.config.fsync
    }

    /// Returns the sequence number of the oldest WAL file that is still in use or about to be released.
    #[must_use]
    pub fn oldest_existing_file(&self) -> u64 {
        self.shared.files.oldest_existing().unwrap_or(0)
    }

    /// Returns the groups whose oldest unflushed entry is at least `relocate_after_files / 2` files behind the newest
    /// file. Flushing a group that only keeps flushed entries for a follower would release nothing.
    #[must_use]
    pub fn groups_pinning_old_files(&self) -> BTreeSet<u64> {
        let newest = self.shared.files.newest();
        let min_files_behind = (self.shared.config.relocate_after_files / 2).max(1);
        let pins_old_file = |group: &&Arc<WalGroup>| {
            let state = group.lock();
            let oldest = state.slot(state.first_unflushed_index()).and_then(|slot| slot.location);
            oldest.is_some_and(|location| newest.saturating_sub(location.file) >= min_files_behind)
        };
        self.shared.lock_groups().values().filter(pins_old_file).map(|group| group.group).collect()
    }

    /// Retries creating spare files if the last attempt ran out of disk space. Checkpoints also retry, but
    /// while the WAL rejects new data there may be nothing to trigger a checkpoint.
    pub fn retry_file_creation(&self) {
        if self.shared.files.counts().exhausted {
            self.shared.replenish_spare_files();
        }
    }

    /// Sets whether the disk is low on space. If it is, all spare files except the minimum are removed.
    ///
    /// # Errors
    /// [`WalError::Disk`]. The remaining files are removed by a later call.
    pub async fn set_low_disk_space(&self, low_space: bool) -> Result<(), WalError> {
        if !low_space && !self.shared.files.is_low_on_space() {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        self.shared.io.run(move || shared.files.set_low_disk_space(low_space)).await?;
        self.shared.update_metrics_and_budget();
        Ok(())
    }

    /// Gives up a spare file, unless it is the last, so that a disk without any free space can store the small files
    /// that a removal of records needs. The WAL replaces it once the disk has space beyond its reserve.
    ///
    /// # Errors
    /// [`WalError::Disk`].
    pub async fn remove_spare_file(&self) -> Result<(), WalError> {
        let shared = Arc::clone(&self.shared);
        self.shared.io.run(move || shared.files.remove_spare()).await?;
        self.shared.update_metrics_and_budget();
        Ok(())
    }

    /// Returns the metrics of the WAL.
    #[must_use]
    pub fn metrics(&self) -> WalMetrics {
        self.shared.metrics.clone()
    }

    /// Returns a watch channel that receives the reason when the WAL fails permanently. The broker must then
    /// stop.
    #[must_use]
    pub fn watch_failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.failed.subscribe()
    }

    /// Closes the WAL. Requests that were already submitted are still written, and later requests fail.
    pub fn close(&self) {
        self.shared.queue.close();
    }
}

fn check_replica(group: &Arc<WalGroup>, replica: u64) -> Result<&Arc<WalGroup>, WalError> {
    if group.lock().corrupt {
        return Err(WalError::Corrupt { group: group.group });
    }
    if group.replica != replica {
        return Err(WalError::ReplicaMismatch { group: group.group, replica: group.replica });
    }
    Ok(group)
}
