//! State shared by the partition manager's background tasks: the open replicas and broker-wide resources.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use disk::locked;
use futures::StreamExt as _;
use partition_log::{LinkedWalFiles, LogConfig, OpenSegmentCache, TailCacheBudget};
use raft_store::{RecoveredGroup, Wal};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId, TopicId};

use super::apply::offset_gap::UnreportedGaps;
use super::apply::replica_log::ReplicaLog;
use super::fetch::read_ahead::ReadAhead;
use super::keys::broker_key_index::BrokerKeyIndex;
use super::lifecycle::unclean_start_state::UncleanStartState;
use super::produce::request_queue::BrokerProduceBudget;
use super::remote::connection::RemoteStorage;
use super::replica::Replica;
use super::replica_map::ReplicaMap;
use super::replication::isr_lag_calculation;
use super::replication::isr_lag_calculation::LagLimits;
use super::replication::manifest_transfer::ManifestTransfer;
use super::replication::segment_download::CopyResources;
use super::scrub::broker_state::BrokerScrubState;
use super::storage::disk_guard::{DiskGuard, FreeSpaceThresholds, WatchedVolume};
use super::storage::erasure_state::ErasureState;
use crate::config::{ReplicationConfig, StorageConfig};
use crate::metadata::{Metadata, feature_level};
use crate::raft::{ActiveGroups, DiskStatus, RaftGroups};
use crate::runtime::{DiskWork, Env, FileDescriptorBudget, TaskScope, memory_limit};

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
const MAX_CONCURRENT_LEADER_TASKS: usize = 256;

/// Dependencies and configuration for starting the partition manager.
pub struct PartitionManagerArgs {
    /// Injected dependencies, such as the disk, the clock and the task spawner.
    pub env: Env,
    /// The shared WAL.
    pub wal: Wal,
    /// Groups found by WAL recovery, by group id. The metadata group is ignored.
    pub recovered: BTreeMap<u64, RecoveredGroup>,
    /// Raft groups and peers.
    pub groups: RaftGroups,
    /// The metadata group.
    pub metadata: Metadata,
    /// This broker's id.
    pub broker: BrokerId,
    /// Storage settings.
    pub storage: StorageConfig,
    /// The handle to remote storage.
    pub remote: Arc<RemoteStorage>,
    /// Settings for in-sync replicas.
    pub replica: ReplicationConfig,
    /// Memory in bytes for caching the newest records of all partitions. 0 means a tenth of the broker's
    /// memory limit.
    pub tail_cache_bytes: u64,
    /// The data directory.
    pub root: PathBuf,
}

/// State shared by the partition manager's background tasks.
pub(crate) struct PartitionManagerContext {
    args: PartitionManagerArgs,
    pub(crate) tasks: TaskScope,
    pub(crate) disk_guard: DiskGuard,
    pub(crate) produce_budget: BrokerProduceBudget,
    pub(crate) copy_resources: Arc<CopyResources>,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) manifest_transfer: Arc<ManifestTransfer>,
    pub(crate) cache: OpenSegmentCache,
    /// Memory budget for caching the newest records of all partitions.
    pub(crate) tail_budget: TailCacheBudget,
    /// The WAL files that segments link to.
    pub(crate) wal_files: LinkedWalFiles,
    pub(crate) erasure: ErasureState,
    pub(crate) replicas: ReplicaMap,
    pub(crate) recovered: Mutex<BTreeMap<u64, RecoveredGroup>>,
    /// Replicas that were deleted from the WAL but still have files on disk.
    pub(crate) retired: Mutex<Vec<RetiredReplica>>,
    /// The retired replicas whose files wait for their deletion, which `obsolete_replica_added` starts.
    pub(crate) obsolete_replicas: Mutex<VecDeque<RetiredReplica>>,
    pub(crate) obsolete_replica_added: Notify,
    /// Why a replica could not be opened or is considered corrupt, for operators.
    pub(crate) failures: Mutex<BTreeMap<RaftGroupId, String>>,
    /// Set once the image contains everything that was committed before this broker started.
    pub(crate) image_refreshed: OnceCell<()>,
    pub(crate) leadership_changed: Notify,
    /// Groups whose leadership may have changed since the last report.
    changed_leaders: Mutex<BTreeSet<RaftGroupId>>,
    /// Notified when a replica's stored records turn out to be corrupt, or have been repaired.
    pub(crate) corruption_found: Arc<Notify>,
    /// Notified when a compaction round is requested.
    pub(crate) compaction_requested: Arc<Notify>,
    pub(crate) unreported_gaps: Arc<UnreportedGaps>,
    pub(crate) unclean_start: UncleanStartState,
    pub(crate) key_index: BrokerKeyIndex,
    pub(crate) scrub: BrokerScrubState,
    /// Bytes applied since the last flush.
    pub(crate) dirty: Arc<AtomicU64>,
    /// Two permits for each worker thread, so that they run out only if writes to segments stall.
    pub(crate) apply_permits: Arc<tokio::sync::Semaphore>,
    pub(crate) sequence_conflicts: Arc<AtomicU64>,
    /// The limit of each partition, which depends on the aborted transactions of all.
    pub(crate) max_aborted_transactions: Arc<AtomicUsize>,
    /// When the last non-empty flush finished.
    pub(crate) last_flush: Mutex<Option<Instant>>,
    /// False if the filesystem does not support hard links or holes.
    has_links_and_holes: AtomicBool,
    /// True once every replica of the first image has been opened or has failed to open.
    pub(crate) ready: watch::Sender<bool>,
}

/// A replica that will never run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetiredReplica {
    pub topic: TopicId,
    pub group: RaftGroupId,
    pub replica: ReplicaId,
    /// True if the replica ran since this broker started, which shows that the current metadata once listed it.
    pub was_open: bool,
}

impl std::ops::Deref for PartitionManagerContext {
    type Target = PartitionManagerArgs;
    fn deref(&self) -> &PartitionManagerArgs {
        &self.args
    }
}

impl PartitionManagerContext {
    /// Waits until `work` may transfer `bytes` under `replica.copy_bytes_per_second`. Cancel safe.
    pub(crate) async fn wait_for_copy_limit(&self, work: DiskWork, bytes: u64) {
        self.env.disk_scheduler.wait_for_limit(work, bytes, self.replica.copy_bytes_per_second).await;
    }

    pub(crate) fn new(args: PartitionManagerArgs, tasks: TaskScope) -> Self {
        let mut recovered = args.recovered.clone();
        recovered.remove(&RaftGroupId::METADATA.0);
        let memory = memory_limit();
        let tail_bytes = match args.tail_cache_bytes {
            0 => memory.fraction(10, usize::MAX),
            bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
        };
        let segments = memory.fraction(16, SEGMENTS_OPEN_MAX * SEGMENT_INDEX_BYTES) / SEGMENT_INDEX_BYTES;
        let broker_bytes = memory.fraction(8, BROKER_BYTES_MAX).max(BROKER_BYTES_MIN);
        Self {
            image_refreshed: OnceCell::new(),
            tasks,
            disk_guard: DiskGuard::new(),
            produce_budget: BrokerProduceBudget::new(broker_bytes),
            copy_resources: Arc::new(CopyResources {
                disk_scheduler: args.env.disk_scheduler.clone(),
                catch_up: Arc::default(),
                max_bytes_per_second: args.replica.copy_bytes_per_second,
            }),
            read_ahead: Arc::new(ReadAhead::new(args.env.disk_scheduler.clone(), memory.bytes / 4)),
            cache: OpenSegmentCache::new(
                segments.max(SEGMENTS_OPEN_MIN).min(FileDescriptorBudget::current().cached_segments()),
            ),
            manifest_transfer: Arc::new(ManifestTransfer::new(args.env.io.clone())),
            tail_budget: TailCacheBudget::new(tail_bytes),
            wal_files: LinkedWalFiles::new(FileDescriptorBudget::current().linked_wal_files()),
            erasure: ErasureState::default(),
            replicas: ReplicaMap::new(),
            recovered: Mutex::new(recovered),
            retired: Mutex::default(),
            obsolete_replicas: Mutex::default(),
            obsolete_replica_added: Notify::new(),
            failures: Mutex::default(),
            leadership_changed: Notify::new(),
            changed_leaders: Mutex::default(),
            corruption_found: Arc::default(),
            compaction_requested: Arc::default(),
            unreported_gaps: Arc::default(),
            unclean_start: UncleanStartState::default(),
            key_index: BrokerKeyIndex::default(),
            scrub: BrokerScrubState::default(),
            dirty: Arc::default(),
            sequence_conflicts: Arc::default(),
            max_aborted_transactions: Arc::new(super::limits::ABORTED_TRANSACTIONS.max.into()),
            apply_permits: Arc::new(tokio::sync::Semaphore::new(
                2 * tokio::runtime::Handle::current().metrics().num_workers(),
            )),
            last_flush: Mutex::default(),
            has_links_and_holes: AtomicBool::new(true),
            ready: watch::Sender::new(false),
            args,
        }
    }

    /// Returns why this broker rejects records for some or all partitions, or `None` if it accepts them.
    pub(crate) fn rejection_reason(&self) -> Option<String> {
        let reason = "the write-ahead log cannot allocate more files, and all existing files are in use";
        self.disk_guard.problem().or_else(|| self.is_wal_full().then(|| reason.to_owned()))
    }

    /// Returns the disk status that this broker has announced.
    pub(crate) fn disk_status(&self) -> DiskStatus {
        self.groups.peers().disk_status(self.broker)
    }

    /// Returns true if the write-ahead log is full and cannot grow.
    pub(crate) fn is_wal_full(&self) -> bool {
        let budget = self.wal.budget();
        budget.is_reduced() && budget.available() == 0
    }

    /// Log settings that do not depend on a topic.
    pub(crate) fn base_log_config(&self) -> LogConfig {
        // Segments can reference data in WAL files only if it is durable there.
        let write_once_bytes = if self.storage.fsync { self.min_extent_bytes() } else { u64::MAX };
        LogConfig {
            cache: self.cache.clone(),
            wal_files: self.wal_files.clone(),
            write_once_bytes: usize::try_from(write_once_bytes).unwrap_or(usize::MAX),
            tail_cache_bytes: TAIL_BYTES_MAX,
            tail_budget: self.tail_budget.clone(),
            rolls_by_retention_size: self.metadata.image().feature_level
                >= feature_level::RETENTION_SIZE_ROLLS,
            opens_with_damage: self.metadata.image().feature_level >= feature_level::SCRUB,
            ..LogConfig::default()
        }
    }

    /// Returns the size below which batches belong in the segment's own file instead of a WAL file.
    pub(crate) fn min_extent_bytes(&self) -> u64 {
        if self.has_links_and_holes() { self.storage.write_once_bytes } else { u64::MAX }
    }

    pub(crate) fn has_links_and_holes(&self) -> bool {
        self.has_links_and_holes.load(Ordering::Relaxed)
    }

    pub(crate) fn lag_limits(&self) -> LagLimits {
        isr_lag_calculation::lag_limits(&self.replica)
    }

    /// Runs `task` concurrently for every local leader replica. Leaders without a majority are skipped,
    /// because they cannot commit and would delay the others.
    pub(crate) async fn for_each_leader<F>(&self, task: impl Fn(Arc<Replica>) -> F)
    where
        F: Future<Output = ()>,
    {
        let can_write = |replica: &Arc<Replica>| replica.is_leader() && !replica.core().lacks_majority();
        let leaders = self.replicas.all_by_group().into_iter().filter(can_write);
        futures::stream::iter(leaders).for_each_concurrent(MAX_CONCURRENT_LEADER_TASKS, task).await;
    }

    /// Takes the active groups and returns each with its replica, or with `None` if it has no open replica.
    pub(crate) fn take_active(&self, active: &mut ActiveGroups) -> Vec<(RaftGroupId, Option<Arc<Replica>>)> {
        let groups = active.take().into_iter().filter(|group| *group != RaftGroupId::METADATA);
        groups.map(|group| (group, self.replicas.get_by_group(group))).collect()
    }

    /// Reports that the leadership of a replica may have changed.
    pub(crate) fn notify_leadership_change(&self, group: RaftGroupId) {
        locked(&self.changed_leaders).insert(group);
        self.leadership_changed.notify_one();
    }

    /// Groups whose leadership may have changed since the last call.
    pub(crate) fn take_changed_leaders(&self) -> BTreeSet<RaftGroupId> {
        std::mem::take(&mut *locked(&self.changed_leaders))
    }

    /// Records why a replica cannot serve, and logs it once.
    pub(crate) fn record_failure(&self, group: RaftGroupId, reason: &str) {
        let new = locked(&self.failures).insert(group, reason.to_owned()).as_deref() != Some(reason);
        if new {
            tracing::error!(raft_group = %group, reason, "replica is unavailable");
        }
    }

    /// Returns true if this broker lacks a replica whose removal the recovered metadata may have missed. An empty
    /// replica with its ID could help an outdated one to win an election (I4).
    pub(crate) fn may_have_removed(&self, group: RaftGroupId, replica: ReplicaId) -> bool {
        self.metadata.image().predates_recovery(replica)
            && self.wal.group_state(group.0).is_none_or(|stored| stored.replica != replica.0)
    }

    /// Closes an open replica.
    pub(crate) async fn close(&self, replica: &Replica) {
        self.replicas.remove(replica);
        replica.core().stop.cancel();
        self.groups.close(replica.group()).await;
        // After this no flush of the replica runs or starts, so its files may be removed.
        drop(replica.core().log.files.lock().await);
    }

    /// Returns the log of a replica that is open or waits for a repair before it opens.
    pub(crate) fn log(&self, group: RaftGroupId) -> Option<Arc<ReplicaLog>> {
        let open = self.replicas.get_by_group(group).map(|replica| replica.core().log.clone());
        open.or_else(|| locked(&self.scrub.unopened).get(&group).cloned())
    }

    /// Returns every [log](Self::log), except the open ones of deleted topics.
    pub(crate) fn logs(&self) -> Vec<Arc<ReplicaLog>> {
        let mut logs: Vec<_> =
            self.replicas.all_by_group().iter().map(|replica| replica.core().log.clone()).collect();
        let image = self.metadata.image();
        logs.retain(|log| image.group(log.group()).is_some_and(|(topic, _)| topic.deleted_ms.is_none()));
        logs.extend(locked(&self.scrub.unopened).values().cloned());
        logs
    }

    pub(crate) fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Waits until [`PartitionManagerContext::is_ready`] returns true. This method is cancel safe.
    pub(crate) async fn wait_until_ready(&self) {
        // Cannot fail: the sender lives as long as `self`.
        drop(self.ready.subscribe().wait_for(|ready| *ready).await);
    }

    /// Returns true until the replica is closed by [`PartitionManagerContext::close`].
    pub(crate) fn is_open(&self, replica: &Arc<Replica>) -> bool {
        self.replicas.get_by_group(replica.group()).is_some_and(|open| Arc::ptr_eq(&open, replica))
    }

    /// Detects whether the filesystem supports hard links and holes. Without the first, segments cannot share files with
    /// the WAL. Without the second, a shared file would keep the space of removed records.
    pub(crate) async fn detect_links_and_holes(&self) {
        let (disk, root) = (self.env.disk.clone(), self.root.clone());
        let found = self.env.io.run(move || disk::supports_links_and_holes(disk.as_ref(), &root)).await;
        let is_supported = found.unwrap_or(true);
        if !is_supported {
            let data_dir = self.root.display();
            tracing::warn!(%data_dir, "filesystem does not support hard links or holes: large batches are written twice");
        }
        self.has_links_and_holes.store(is_supported, Ordering::Relaxed);
    }

    pub(crate) fn watch_disk(&self) {
        let storage = &self.storage;
        let watermarks = FreeSpaceThresholds {
            reject_bytes: storage.reject_free_bytes,
            reject_percent: u64::from(storage.reject_free_percent),
        };
        let volume =
            WatchedVolume { disk: self.env.disk.clone(), io: self.env.io.clone(), path: self.root.clone() };
        self.disk_guard.set_volume(volume, watermarks);
        self.disk_guard.spawn_monitor(&self.tasks);
    }

    /// Signals that every replica of the first image has been opened or has failed to open.
    pub(crate) fn mark_ready(&self) {
        self.ready.send_if_modified(|ready| !std::mem::replace(ready, true));
    }
}
