//! The partition manager: runs the maintenance tasks for this broker's replicas and looks replicas up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use partition_log::TailCacheBudget;
use tokio::time::Instant;
use wire::ids::{PartitionIndex, RaftGroupId, ReplicaId, TopicId};

use super::keys::index_state::{KeyIndexBuild, KeyIndexStats};
use super::keys::{index_files, index_readiness, indexer};
use super::lifecycle::{gap_report, reconcile, retired_replica_cleanup, unclean_start};
use super::manager_context::{PartitionManagerArgs, PartitionManagerContext};
use super::mirror::write_mode_sync;
use super::produce::producer_expiry;
use super::remote::connection::RemoteStorage;
use super::remote::{leader_tasks, purged_topics, read_retry};
use super::replica::Replica;
use super::replica_status::ReplicaStatus;
use super::replication::{group_reconfiguration, isr_report, leader_report, leader_transfer};
use super::scrub;
use super::storage::disk_guard::DiskGuard;
use super::storage::flush::FlushScope;
use super::storage::{
    compaction_scheduler, deleted_prefix, disk_watchdog, erasure, flush, retention, wal_file_cleaner,
    write_back,
};
use super::transaction::{aborted_limit, marker_writer};
use crate::runtime::{FileDescriptorBudget, MemoryBudget};

/// Maximum number of concurrent leadership transfers during shutdown.
const MAX_CONCURRENT_TRANSFERS: usize = 32;

/// Manages the partition replicas on this broker. Cheap to clone.
#[derive(Clone)]
pub struct PartitionManager(pub(super) Arc<PartitionManagerContext>);

impl PartitionManager {
    /// Starts to run the replicas that the metadata image assigns to this broker.
    #[must_use]
    pub fn start(args: PartitionManagerArgs) -> Self {
        let tasks = args.env.tasks.child("partitions");
        let shared = Arc::new(PartitionManagerContext::new(args, tasks.clone()));
        shared.watch_disk();
        let stop = tasks.token();
        tasks.spawn("partition-registry", reconcile::run(shared.clone(), stop.clone()));
        tasks.spawn("partition-flush", flush::run(shared.clone(), stop.clone()));
        tasks.spawn("segment-write-back", write_back::run(shared.clone(), stop.clone()));
        disk_watchdog::spawn(&shared);
        tasks.spawn("replica-removal", retired_replica_cleanup::run(shared.clone(), stop.clone()));
        tasks.spawn("wal-file-cleaner", wal_file_cleaner::run(shared.clone(), stop.clone()));
        tasks.spawn("deleted-prefix-cleaner", deleted_prefix::run(shared.clone(), stop.clone()));
        tasks.spawn("record-erasure", erasure::run(shared.clone(), stop.clone()));
        tasks.spawn("leader-report", leader_report::run(shared.clone(), stop.clone()));
        tasks.spawn("isr-report", isr_report::run(shared.clone(), stop.clone()));
        tasks.spawn("partition-moves", group_reconfiguration::run(shared.clone(), stop.clone()));
        tasks.spawn("partition-compaction", compaction_scheduler::run(shared.clone(), stop.clone()));
        tasks.spawn("key-indexer", indexer::run(shared.clone(), stop.clone()));
        tasks.spawn_until_stopped("key-index-readiness", index_readiness::run(shared.clone()));
        tasks.spawn("transaction-ends", marker_writer::run(shared.clone(), stop.clone()));
        tasks.spawn("write-mode-sync", write_mode_sync::run(shared.clone(), stop.clone()));
        tasks.spawn("partition-retention", retention::run(shared.clone(), stop.clone()));
        scrub::peer_service::register(&shared);
        tasks.spawn("scrub", scrub::background::run(shared.clone(), stop));
        producer_expiry::spawn(&shared);
        aborted_limit::spawn(&shared);
        tasks.spawn_until_stopped("gap-report", gap_report::run(shared.clone()));
        if shared.remote.is_configured() {
            shared.remote.spawn_probes(&tasks);
            tasks.spawn_until_stopped("remote-leaders", leader_tasks::start(shared.clone()));
            read_retry::spawn(&shared);
            purged_topics::spawn(shared.remote.clone(), &tasks);
        }
        Self(shared)
    }

    /// This broker's handle to remote storage.
    #[must_use]
    pub fn remote_storage(&self) -> &Arc<RemoteStorage> {
        &self.0.remote
    }

    /// This broker's replica of a partition.
    #[must_use]
    pub fn get(&self, topic: TopicId, partition: PartitionIndex) -> Option<Arc<Replica>> {
        self.0.replicas.get(topic, partition)
    }

    /// This broker's replica of a Raft group.
    #[must_use]
    pub fn by_group(&self, group: RaftGroupId) -> Option<Arc<Replica>> {
        self.0.replicas.get_by_group(group)
    }

    /// All open replicas, by topic and partition.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.0.replicas.all_by_partition()
    }

    /// State of all open replicas.
    #[must_use]
    pub fn statuses(&self) -> Vec<ReplicaStatus> {
        self.all().iter().map(|replica| replica.status()).collect()
    }

    /// Replicas that could not be opened or have corrupt records, and why.
    #[must_use]
    pub fn failures(&self) -> BTreeMap<RaftGroupId, String> {
        locked(&self.0.failures).clone()
    }

    /// Why a replica could not be opened, or why it is considered corrupt.
    pub fn failure(&self, group: RaftGroupId) -> Option<String> {
        locked(&self.0.failures).get(&group).cloned()
    }

    /// Returns true if a replica has lost votes, entries or its state, and will never run again.
    #[must_use]
    pub fn is_lost(&self, group: RaftGroupId, replica: ReplicaId) -> bool {
        locked(&self.0.recovered)
            .get(&group.0)
            .is_some_and(|found| found.replica == replica.0 && found.corrupt)
            || self.0.may_have_removed(group, replica)
    }

    /// Returns true if a replica can lack entries that it has acknowledged: without fsync, or in a restored directory.
    #[must_use]
    pub fn may_lack_acknowledged_entries(&self) -> bool {
        !self.0.wal.syncs_every_write() || !self.0.unclean_start.is_resolved()
    }

    /// When segments were last flushed; `None` if there has been no flush since startup.
    #[must_use]
    pub fn last_flush(&self) -> Option<Instant> {
        *locked(&self.0.last_flush)
    }

    /// Bytes of segment data that are stored in WAL files.
    #[must_use]
    pub fn wal_bytes(&self) -> u64 {
        self.0.wal_files.referenced_bytes()
    }

    /// The time, in Unix milliseconds, up to which removed records have been erased; `None` before the first erasure
    /// since startup.
    #[must_use]
    pub fn erased_until_ms(&self) -> Option<i64> {
        self.0.erasure.erased_until_ms()
    }

    /// The size and progress of this broker's key index.
    #[must_use]
    pub fn key_index_stats(&self) -> KeyIndexStats {
        indexer::collect_stats(&self.0)
    }

    /// Returns the replicas whose key index has been unable to serve lookups for some time, if there are any.
    #[must_use]
    pub fn key_index_build(&self) -> Option<KeyIndexBuild> {
        index_readiness::lasting_build(&self.0)
    }

    /// The memory budget for caching the newest records of all partitions.
    #[must_use]
    pub fn tail_cache_budget(&self) -> &TailCacheBudget {
        &self.0.tail_budget
    }

    /// Returns the broker's budget for requests, responses and queues.
    #[must_use]
    pub fn memory_budget(&self) -> &MemoryBudget {
        &self.0.env.memory
    }

    /// The number of client connections for which the replicas and peers leave file descriptors.
    #[must_use]
    pub fn connection_budget(&self) -> usize {
        let peers = self.0.metadata.image().brokers.len().saturating_sub(1);
        FileDescriptorBudget::current().connections(self.0.replicas.len(), peers)
    }

    /// Number of segments that are open for reading.
    #[must_use]
    pub fn open_segments(&self) -> usize {
        self.0.cache.len()
    }

    /// The guard that rejects produce requests when the disk is almost full.
    #[must_use]
    pub fn disk_guard(&self) -> &DiskGuard {
        &self.0.disk_guard
    }

    /// Returns why this broker rejects records for some or all partitions, or `None` if it accepts them.
    #[must_use]
    pub fn rejection_reason(&self) -> Option<String> {
        self.0.rejection_reason()
    }

    /// True once every replica of the first image has been opened or has failed to open.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    /// Waits until [`PartitionManager::is_ready`] returns true.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        self.0.wait_until_ready().await;
    }

    /// Transfers leadership of all partitions to eligible replicas, until `deadline`. Returns the number of
    /// partitions that this broker still leads. Used for graceful shutdown.
    pub fn transfer_leaderships(&self, deadline: Instant) -> BoxFuture<'_, usize> {
        self.step_down_all(deadline).boxed()
    }

    async fn step_down_all(&self, deadline: Instant) -> usize {
        let shared = &self.0;
        let work = async {
            futures::stream::iter(self.active_leaders())
                .for_each_concurrent(MAX_CONCURRENT_TRANSFERS, |replica| async move {
                    leader_transfer::step_down(shared, &replica).await
                })
                .await;
        };
        drop(tokio::time::timeout_at(deadline, work).await);
        self.active_leaders().len()
    }

    /// Returns how often a producer has begun to reuse sequence numbers in a partition that this broker led.
    #[must_use]
    pub fn sequence_conflicts(&self) -> u64 {
        self.0.sequence_conflicts.load(Ordering::Relaxed)
    }

    /// Lets the queues store their leases in the partitions that no other replica has taken over. Workers must no longer
    /// be able to receive records. The caller keeps the guards until the replicas have stopped.
    pub async fn announce_stop(&self, timeout: Duration) -> Vec<tokio_util::sync::DropGuard> {
        let leaders = self.active_leaders();
        let prepared = leaders.iter().map(|replica| replica.transfer_subscribers.prepare(replica.group()));
        tokio::time::timeout(timeout, futures::future::join_all(prepared)).await.unwrap_or_default()
    }

    /// Returns the leader replicas, except those of deleted topics, which need no leader. Those with queues come first,
    /// because a stopping broker has already ended its webhook deliveries.
    pub(super) fn active_leaders(&self) -> Vec<Arc<Replica>> {
        let is_needed =
            |replica: &Arc<Replica>| replica.is_leader() && !replica.core().deleted.load(Ordering::Relaxed);
        let mut leaders = Vec::from_iter(self.all().into_iter().filter(is_needed));
        let (image, mut lacks_queue) = (self.0.metadata.image(), BTreeMap::new());
        leaders.sort_by_cached_key(|replica| {
            let topic = replica.topic_partition().topic;
            *lacks_queue.entry(topic).or_insert_with(|| image.queues_reading(&[topic]).is_empty())
        });
        leaders
    }

    /// Returns the progress of the replicas that copy segments from their leaders, if there are any.
    #[must_use]
    pub fn catch_up_progress(&self) -> Option<super::CatchUpProgress> {
        self.0.copy_resources.catch_up.progress()
    }

    /// Flushes immediately. With `purge_all`, Raft may also purge all flushed entries, even if followers
    /// still need them.
    ///
    /// # Errors
    /// A description of the failure, which is fatal to the broker (I3).
    pub async fn flush_now(&self, purge_all: bool) -> Result<(), String> {
        let scope = if purge_all { FlushScope::Everything } else { FlushScope::Dirty };
        flush::flush(&self.0, scope).await
    }

    /// Stops all replicas and flushes them, so that a restart has nothing to replay.
    ///
    /// # Errors
    /// Fails if the flush fails. The data is still safe in the WAL.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, Result<(), String>> {
        self.close(deadline).boxed()
    }

    async fn close(&self, deadline: Duration) -> Result<(), String> {
        // A replica that is waiting for disk space fails when it is stopped. Close its Raft group at the same
        // time, so that this is not reported as a fault.
        let stalled = self.all().into_iter().filter(|replica| replica.core().disk_wait.is_stalled());
        let closed = stalled.map(|replica| self.0.groups.close(replica.group()));
        tokio::join!(futures::future::join_all(closed), self.0.tasks.shutdown(deadline));
        let flushed = flush::flush(&self.0, FlushScope::Dirty).await;
        // A leader briefly waits for its requests in flight, which must not add up over thousands of groups.
        let closed = self.all().into_iter().map(|replica| self.0.groups.close(replica.group()));
        futures::future::join_all(closed).await;
        unclean_start::record_clean_stop(&self.0).await;
        index_files::close(&self.0).await;
        flushed
    }
}
