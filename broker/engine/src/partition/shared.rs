//! State shared by the partition manager's background tasks: the open replicas and broker-wide resources.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use disk::locked;
use futures::StreamExt as _;
use partition_log::{LogConfig, SegmentCache, TailBudget, WalUsage};
use raft_store::{RecoveredGroup, Wal};
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId, TopicId};

use super::copy_pace::CopyPace;
use super::isr::{self, LagLimits};
use super::replica::Replica;
use super::storage_gate::{RoomMarks, StorageGate, Volume};
use super::table::Table;
use crate::config::{ReplicaConfig, StorageConfig};
use crate::metadata::Metadata;
use crate::raft::Groups;
use crate::runtime::{Seams, Tasks, memory_limit, open_files_max};

/// Upper and lower bound for the total size of pending produce requests on this broker. The lower bound fits
/// two maximum-size messages.
const BROKER_BYTES_MAX: usize = 256 << 20;
const BROKER_BYTES_MIN: usize = 32 << 20;
/// Index size of a full segment that is open for reading, and the limits for the number of open segments.
const SEGMENT_INDEX_BYTES: usize = 2 << 20;
const SEGMENTS_OPEN_MAX: usize = 256;
const SEGMENTS_OPEN_MIN: usize = 16;
/// Maximum size of the recent batches that one partition caches in memory. Larger than the usual lag of a
/// tailing consumer.
const TAIL_BYTES_MAX: usize = 4 << 20;
/// Maximum number of concurrent maintenance writes. High enough that replicas stuck on a not yet detected
/// loss of majority do not block the rest.
const ASKED_AT_ONCE: usize = 256;

/// Dependencies and configuration for starting the partition manager.
pub struct PartitionsArgs {
    /// Injected dependencies, such as the disk, the clock and the task spawner.
    pub seams: Seams,
    /// The shared WAL.
    pub wal: Wal,
    /// Groups found by WAL recovery, by group id. The metadata group is ignored.
    pub recovered: BTreeMap<u64, RecoveredGroup>,
    /// Raft groups and peers.
    pub groups: Groups,
    /// The metadata group.
    pub metadata: Metadata,
    /// This broker's id.
    pub broker: BrokerId,
    /// Storage settings.
    pub storage: StorageConfig,
    /// Settings for in-sync replicas.
    pub replica: ReplicaConfig,
    /// Memory in bytes for caching the newest records of all partitions. 0 means a tenth of the broker's
    /// memory limit.
    pub tail_cache_bytes: u64,
    /// The data directory.
    pub root: PathBuf,
}

/// State shared by the partition manager's background tasks.
pub(crate) struct Shared {
    args: PartitionsArgs,
    pub(super) tasks: Tasks,
    pub(super) gate: StorageGate,
    pub(super) broker_room: Arc<Semaphore>,
    pub(super) copy_pace: Arc<CopyPace>,
    pub(super) cache: SegmentCache,
    /// Memory budget for caching the newest records of all partitions.
    pub(super) tail_budget: TailBudget,
    /// Segment data that is stored in WAL files.
    pub(super) wal_usage: WalUsage,
    pub(super) table: Table,
    pub(crate) recovered: Mutex<BTreeMap<u64, RecoveredGroup>>,
    /// Replicas that were deleted from the WAL but still have files on disk.
    pub(crate) retired: Mutex<Vec<Retired>>,
    /// Why a replica could not be opened, for operators.
    pub(crate) failures: Mutex<BTreeMap<RaftGroupId, String>>,
    /// Set once the image contains everything that was committed before this broker started.
    pub(super) is_current: OnceCell<()>,
    pub(super) leadership: Notify,
    /// Groups whose leadership may have changed since the last report.
    leaders: Mutex<BTreeSet<RaftGroupId>>,
    /// Notified when a replica's stored records turn out to be corrupt.
    pub(super) damaged: Arc<Notify>,
    /// Notified when a compaction round is requested.
    pub(super) compact: Arc<Notify>,
    /// Bytes applied since the last flush.
    pub(super) dirty: Arc<AtomicU64>,
    /// When the last non-empty flush finished.
    pub(crate) flushed: Mutex<Option<Instant>>,
    /// False if the filesystem does not support hard links.
    has_links: AtomicBool,
    /// True once every replica of the first image has been opened or has failed to open.
    pub(super) ready: watch::Sender<bool>,
}

/// A replica that will never run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retired {
    pub topic: TopicId,
    pub group: RaftGroupId,
    pub replica: ReplicaId,
}

impl std::ops::Deref for Shared {
    type Target = PartitionsArgs;
    fn deref(&self) -> &PartitionsArgs {
        &self.args
    }
}

impl Shared {
    pub(super) fn new(args: PartitionsArgs, tasks: Tasks) -> Self {
        let mut recovered = args.recovered.clone();
        recovered.remove(&RaftGroupId::METADATA.0);
        let memory = memory_limit();
        let tail_bytes = match args.tail_cache_bytes {
            0 => memory.part(10, usize::MAX),
            bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
        };
        let segments = memory.part(16, SEGMENTS_OPEN_MAX * SEGMENT_INDEX_BYTES) / SEGMENT_INDEX_BYTES;
        let broker_bytes = memory.part(8, BROKER_BYTES_MAX).max(BROKER_BYTES_MIN);
        Self {
            is_current: OnceCell::new(),
            tasks,
            gate: StorageGate::new(),
            broker_room: Arc::new(Semaphore::new(broker_bytes)),
            copy_pace: Arc::new(CopyPace::new(args.replica.copy_bytes_per_second)),
            cache: SegmentCache::new(segments.max(SEGMENTS_OPEN_MIN).min(read_at_once())),
            tail_budget: TailBudget::new(tail_bytes),
            wal_usage: WalUsage::default(),
            table: Table::new(),
            recovered: Mutex::new(recovered),
            retired: Mutex::default(),
            failures: Mutex::default(),
            leadership: Notify::new(),
            leaders: Mutex::default(),
            damaged: Arc::default(),
            compact: Arc::default(),
            dirty: Arc::default(),
            flushed: Mutex::default(),
            has_links: AtomicBool::new(true),
            ready: watch::Sender::new(false),
            args,
        }
    }

    /// Returns why this broker rejects records for some or all partitions, or `None` if it accepts them.
    pub(crate) fn refusal(&self) -> Option<String> {
        let why = "the write-ahead log cannot allocate more files, and all existing files are in use";
        self.gate.trouble().or_else(|| self.log_is_full().then(|| why.to_owned()))
    }

    /// Returns true if the write-ahead log is full and cannot grow.
    pub(crate) fn log_is_full(&self) -> bool {
        let room = self.wal.budget();
        room.is_cut() && room.available() == 0
    }

    /// Log settings that do not depend on a topic.
    pub(crate) fn log_base(&self) -> LogConfig {
        let storage = &self.storage;
        // Segments can reference data in WAL files only if it is durable there.
        let is_lent = storage.fsync && self.has_links.load(Ordering::Relaxed);
        let write_once_bytes = if is_lent { storage.write_once_bytes } else { u64::MAX };
        LogConfig {
            cache: self.cache.clone(),
            wal_usage: self.wal_usage.clone(),
            write_once_bytes: usize::try_from(write_once_bytes).unwrap_or(usize::MAX),
            tail_cache_bytes: TAIL_BYTES_MAX,
            tail_budget: self.tail_budget.clone(),
            ..LogConfig::default()
        }
    }

    pub(crate) fn lag_limits(&self) -> LagLimits {
        isr::limits(&self.replica)
    }

    /// Runs `task` concurrently for every local leader replica. Leaders without a majority are skipped,
    /// because they cannot commit and would delay the others.
    pub(crate) async fn ask_leaders<F>(&self, ask: impl Fn(Arc<Replica>) -> F)
    where
        F: Future<Output = ()>,
    {
        let can_write = |replica: &Arc<Replica>| replica.is_leader() && !replica.core().lacks_majority();
        let leaders = self.table.by_group().into_iter().filter(can_write);
        futures::stream::iter(leaders).for_each_concurrent(ASKED_AT_ONCE, ask).await;
    }

    /// Reports that the leadership of a replica may have changed.
    pub(crate) fn note_leadership(&self, group: RaftGroupId) {
        locked(&self.leaders).insert(group);
        self.leadership.notify_one();
    }

    /// Groups whose leadership may have changed since the last call.
    pub(crate) fn take_leaders(&self) -> BTreeSet<RaftGroupId> {
        std::mem::take(&mut *locked(&self.leaders))
    }

    /// Records why a replica cannot serve, and logs it once.
    pub(crate) fn note_failure(&self, group: RaftGroupId, reason: &str) {
        let new = locked(&self.failures).insert(group, reason.to_owned()).as_deref() != Some(reason);
        if new {
            tracing::error!(raft_group = %group, reason, "replica is unavailable");
        }
    }

    /// Closes an open replica.
    pub(crate) async fn close(&self, replica: &Replica) {
        self.table.remove(replica);
        replica.core().stop.cancel();
        self.groups.close(replica.group()).await;
        // After this no flush of the replica runs or starts, so its files may be removed.
        drop(replica.core().log.files.lock().await);
    }

    pub(crate) fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Returns true until the replica is closed by [`SharedContext::close`].
    pub(crate) fn is_open(&self, replica: &Arc<Replica>) -> bool {
        self.table.of_group(replica.group()).is_some_and(|open| Arc::ptr_eq(&open, replica))
    }

    /// Detects whether the filesystem supports hard links. Without them, segments cannot share files with the
    /// WAL.
    pub(super) async fn learn_links(&self) {
        let (disk, root) = (self.seams.disk.clone(), self.root.clone());
        let found = self.seams.io.run(move || disk::has_links(disk.as_ref(), &root)).await;
        let has_links = found.unwrap_or(true);
        if !has_links {
            let data_dir = self.root.display();
            tracing::warn!(%data_dir, "filesystem does not support hard links: large batches are written twice");
        }
        self.has_links.store(has_links, Ordering::Relaxed);
    }

    pub(super) fn watch_disk(&self) {
        let storage = &self.storage;
        let marks = RoomMarks {
            reject_bytes: storage.reject_free_bytes,
            reject_percent: u64::from(storage.reject_free_percent),
        };
        let volume =
            Volume { disk: self.seams.disk.clone(), io: self.seams.io.clone(), path: self.root.clone() };
        self.gate.guard(volume, marks);
        self.gate.watch(&self.tasks);
    }

    /// Signals that every replica of the first image has been opened or has failed to open.
    pub(crate) fn note_ready(&self) {
        self.ready.send_if_modified(|ready| !std::mem::replace(ready, true));
    }
}

/// Maximum number of old segments kept open for readers: each may also hold a few WAL files open.
fn read_at_once() -> usize {
    usize::try_from(open_files_max() / 32).unwrap_or(usize::MAX).max(1)
}
