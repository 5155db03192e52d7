//! The write-ahead log that all Raft groups of a broker share.
//!
//! ```text
//! group logs ──requests──▶ Queue ──▶ WalWriter::step: encode → write → one fdatasync ──▶ callbacks, in order
//!     ▲                                   │
//!     └── Group: slots (term, place, payload) ◀── places
//! ```
//!
//! **Invariants**
//! - A request is completed only after the `fdatasync` of the write that holds it returned.
//! - Requests are written in the order in which they were submitted; votes and entries share that order. Only within one write may
//!   those of one group pass those of another.
//! - One error of a write or an fsync ends the WAL: nothing is retried, every waiter and every later request
//!   fails. Only a write that found no room or no descriptor waits, and everything with it: it had no effect
//!   that anyone could know of.
//! - A file is released only behind the older of the two kept checkpoints.

mod active;
mod budget;
mod config;
mod drive;
mod encoder;
mod error;
mod files;
pub(crate) mod frame;
mod gather_policy;
pub(crate) mod group;
mod group_replay;
mod kept_checkpoints;
pub(crate) mod queue;
mod read;
mod recovered;
mod recovery;
mod release;
mod relocate;
mod replay;
pub(crate) mod scan;
mod shared;
mod write_buffer;
mod writer;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use disk::{Disk, Io};
use tokio::sync::watch;
use uuid::Uuid;

use crate::layout;
use crate::log_store::GroupLog;
use crate::metrics::WalMetrics;
use crate::types::StoreConfig;

pub use budget::{BudgetPermit, ByteBudget};
pub use config::{DirectMode, WalConfig};
pub use drive::{WalThread, drive_in_task, drive_in_thread};
pub use error::WalError;
pub use recovered::{RecoveredGroup, Recovery, RecoveryReport};
pub use release::CheckpointReport;
pub(crate) use shared::Shared;
pub use writer::{Step, Wait, WalWriter};

use files::WalFiles;
use group::{Group, GroupState};
use queue::{Op, Queue};

/// Maximum number of groups listed in [`WalPressure`].
const OLDEST_GROUPS_MAX: usize = 16;

/// A group to be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupSpec {
    /// Group.
    pub group: u64,
    /// Replica of the group on this broker.
    pub replica: u64,
    /// Topic; nil for the metadata group.
    pub topic: Uuid,
    /// Partition of the topic.
    pub partition: u32,
}

/// How full the WAL is, and which groups keep files from being released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalPressure {
    /// Bytes in files that are not released.
    pub outstanding: u64,
    /// The bound on them for producers.
    pub max: u64,
    /// True while no other WAL file can be created: the disk has no space beyond its reserve, or descriptors
    /// ran out.
    pub disk_full: bool,
    /// Groups with entries in the oldest file.
    pub oldest_groups: Vec<u64>,
}

/// Where the body of an entry is stored durably.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryPlace {
    /// Number of the file; numbers are never reused.
    pub file: u64,
    /// Path of the file, valid as long as the WAL needs it. A second hard link keeps the file for longer.
    pub path: PathBuf,
    /// Offset of the body in the file, in bytes.
    pub offset: u64,
}

/// Handle to the WAL. Cheap to clone.
#[derive(Clone)]
pub struct Wal {
    pub(crate) shared: Arc<Shared>,
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").field("root", &self.shared.root).finish_non_exhaustive()
    }
}

impl Wal {
    /// Opens the WAL of a data directory, recovers its content, and starts a new file. Blocks.
    ///
    /// The caller holds the directory's lock and drives the [`WalWriter`]; until it does, nothing is written.
    ///
    /// # Errors
    /// [`WalError::Unrecoverable`] if votes would be lost, [`WalError::Config`], or [`WalError::Disk`].
    pub fn open(
        disk: Arc<dyn Disk>,
        io: Io,
        root: &Path,
        config: WalConfig,
        random: impl FnMut() -> u64 + Send + 'static,
    ) -> Result<(Self, WalWriter, Recovery), WalError> {
        config.check()?;
        let recovered = recovery::recover(&disk, root, &config)?;
        let files = WalFiles::new(Arc::clone(&disk), root.to_path_buf(), &config);
        let shared = Arc::new(Shared {
            root: root.to_path_buf(),
            disk,
            io,
            queue: Queue::default(),
            files,
            budget: ByteBudget::new(config.outstanding_max - config.reserve),
            metrics: WalMetrics::default(),
            cached: AtomicU64::new(0),
            failed: watch::Sender::new(None),
            tickets: AtomicU64::new(recovered.next_ticket),
            groups: Mutex::new(recovered.groups),
            checkpoints: tokio::sync::Mutex::new(recovered.checkpoints),
            config,
        });
        shared.note_recovered();
        let recovery = Recovery::of(&shared.lock_groups(), recovered.report);
        let writer = WalWriter::start(&shared, recovered.tail, Box::new(random))?;
        shared.make_files();
        Ok((Self { shared }, writer, recovery))
    }

    /// Creates a group's log, durably. Does nothing if this replica already has one.
    ///
    /// # Errors
    /// [`WalError::OtherReplica`], [`WalError::Damaged`], or that the WAL failed.
    pub async fn create_group(&self, spec: GroupSpec) -> Result<(), WalError> {
        let written = {
            let mut groups = self.shared.lock_groups();
            let op = match groups.get(&spec.group) {
                // Its creation may not be durable yet, so wait for it: the answer must still be true after a
                // power cut.
                Some(group) => check_replica(group, spec.replica).map(|_| Op::Barrier)?,
                None => {
                    let state = GroupState::default();
                    let group = Group::new(spec.group, spec.replica, spec.topic, spec.partition, state);
                    let group = Arc::new(group);
                    groups.insert(spec.group, Arc::clone(&group));
                    Op::Create { group }
                }
            };
            // Under the lock, so that creations and deletions of a group are queued in the order in which the
            // table changed.
            self.shared.submit(op)?
        };
        self.shared.outcome(written).await
    }

    /// Deletes a group's log, durably. Does nothing if there is none. The caller removes the replica's
    /// directory afterwards.
    ///
    /// # Errors
    /// [`WalError::OtherReplica`], or that the WAL failed.
    pub async fn delete_group(&self, group: u64, replica: u64) -> Result<(), WalError> {
        let written = {
            let mut groups = self.shared.lock_groups();
            let Some(found) = groups.get(&group) else { return Ok(()) };
            // If the frame that created a group was lost, its replica is unknown, and any replica may delete
            // it.
            if found.replica != replica && found.replica != 0 {
                return Err(WalError::OtherReplica { group, replica: found.replica });
            }
            let Some(removed) = groups.remove(&group) else { return Ok(()) };
            let freed = {
                let mut state = removed.lock();
                state.deleted = true;
                state.clear()
            };
            self.shared.uncache(freed);
            self.shared.submit(Op::Delete { group: removed })?
        };
        self.shared.outcome(written).await
    }

    /// The log of a group, for openraft.
    ///
    /// # Errors
    /// [`WalError::UnknownGroup`], [`WalError::OtherReplica`] or [`WalError::Damaged`].
    pub fn log<C: StoreConfig>(&self, group: u64, replica: u64) -> Result<GroupLog<C>, WalError> {
        self.any_log(group, replica)
    }

    /// As [`Wal::log`], also for whoever does not need openraft.
    pub(crate) fn any_log<C>(&self, group: u64, replica: u64) -> Result<GroupLog<C>, WalError> {
        let groups = self.shared.lock_groups();
        let found = groups.get(&group).ok_or(WalError::UnknownGroup { group })?;
        let found = check_replica(found, replica)?;
        Ok(GroupLog::new(Arc::clone(&self.shared), Arc::clone(found)))
    }

    /// The log of a group as a start would find it now; `None` if it has none here.
    #[must_use]
    pub fn found(&self, group: u64) -> Option<RecoveredGroup> {
        self.shared.lock_groups().get(&group).map(|group| RecoveredGroup::of(group))
    }

    /// The bound on outstanding bytes.
    #[must_use]
    pub fn budget(&self) -> &ByteBudget {
        &self.shared.budget
    }

    /// How full the WAL is.
    #[must_use]
    pub fn pressure(&self) -> WalPressure {
        let oldest = self.shared.files.oldest();
        let groups = self.shared.lock_groups();
        let holds = |group: &&Arc<Group>| {
            let file = group.lock().oldest_file();
            file.is_some() && file <= oldest
        };
        let oldest_groups = groups.values().filter(holds).map(|group| group.group);
        WalPressure {
            outstanding: self.shared.budget.outstanding(),
            max: self.shared.config.outstanding_max - self.shared.config.reserve,
            disk_full: self.shared.files.counts().full,
            oldest_groups: oldest_groups.take(OLDEST_GROUPS_MAX).collect(),
        }
    }

    /// Where an entry's body is durable; `None` until it is, and always without fsync.
    #[must_use]
    pub fn place_of(&self, group: u64, index: u64) -> Option<EntryPlace> {
        let shared = &self.shared;
        let group = shared.lock_groups().get(&group).filter(|_| shared.config.fsync)?.clone();
        let place = group.lock().slot(index)?.place?;
        Some(EntryPlace {
            file: place.file,
            path: layout::wal_file(&shared.root, place.file),
            offset: place.offset + frame::FRAME_HEADER as u64,
        })
    }

    /// Waits until everything submitted before is durable.
    ///
    /// # Errors
    /// That the WAL failed or is closed.
    pub async fn written(&self) -> Result<(), WalError> {
        self.shared.written().await
    }

    /// Size of each file in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.shared.config.file_bytes
    }

    /// Number of the oldest file that the WAL needs, or is about to release.
    #[must_use]
    pub fn oldest_named_file(&self) -> u64 {
        self.shared.files.oldest_named().unwrap_or(0)
    }

    /// Groups whose oldest entry is half as many files back as `relocate_after_files` allows.
    #[must_use]
    pub fn holders_of_old_files(&self) -> BTreeSet<u64> {
        let newest = self.shared.files.newest();
        let patience = (self.shared.config.relocate_after_files / 2).max(1);
        let holds = |group: &&Arc<Group>| {
            let oldest = group.lock().oldest_file();
            oldest.is_some_and(|file| newest.saturating_sub(file) >= patience)
        };
        self.shared.lock_groups().values().filter(holds).map(|group| group.group).collect()
    }

    /// Tries again to create files if the disk had no space for them at the last attempt. Checkpoints do so
    /// too, but while no bytes are accepted there may be no reason to write one.
    pub fn ask_for_files(&self) {
        if self.shared.files.counts().full {
            self.shared.make_files();
        }
    }

    /// Notes whether the disk is short of space. If so, ready files are removed except those needed next.
    ///
    /// # Errors
    /// The disk's; the files are removed at another attempt.
    pub async fn set_disk_short(&self, disk_short: bool) -> Result<(), WalError> {
        if !disk_short && !self.shared.files.is_disk_short() {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        self.shared.io.run(move || shared.files.set_disk_short(disk_short)).await?;
        self.shared.update_levels();
        Ok(())
    }

    /// The WAL's metrics.
    #[must_use]
    pub fn metrics(&self) -> WalMetrics {
        self.shared.metrics.clone()
    }

    /// Set to the reason when the WAL fails for good; the broker must then stop.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.shared.failed.subscribe()
    }

    /// Closes the WAL: what was submitted is still written, later requests fail.
    pub fn close(&self) {
        self.shared.queue.close();
    }
}

fn check_replica(group: &Arc<Group>, replica: u64) -> Result<&Arc<Group>, WalError> {
    if group.lock().damaged {
        return Err(WalError::Damaged { group: group.group });
    }
    if group.replica != replica {
        return Err(WalError::OtherReplica { group: group.group, replica: group.replica });
    }
    Ok(group)
}
