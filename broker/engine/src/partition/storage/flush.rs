//! Flushes applied data to disk so that the WAL can be truncated.
//!
//! A flush fsyncs the segments of each due replica and writes its state file. A single checkpoint then
//! records all of them, and only after that may Raft purge its log. A later checkpoint deletes WAL files that
//! are no longer needed. Any error other than resource exhaustion is fatal (I3): nothing is retried on the
//! same file descriptor.
//!
//! A flush costs about a millisecond per replica, however little there is to write. Replicas with little new
//! data are therefore flushed less often: their entries are in the WAL and are replayed after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use futures::{StreamExt, stream};
use mutant::Mutant;
use openraft::async_runtime::WatchReceiver;
use partition_log::RemoteSegment;
use raft_store::{ReplicaFlushPosition, Wal};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use wire::ids::{BrokerId, RaftGroupId};

use super::disk_guard::DiskSpaceState;
use super::manifest::ReplicaStateManifest;
use super::state_file;
use crate::config::StorageConfig;
use crate::partition::apply::replica_log::{ReplicaLog, UnflushedBytesAndAge};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::replication::snapshot_install::checkpoint_mark;
use crate::raft::ActiveGroups;
use crate::raft::PeerLiveness;
use crate::runtime::{DiskWork, TaskSubject, format_error_chain};

/// Interval between checks for a reason to flush early.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// WAL usage above which a flush releases files at once. On a busy disk, each of the next two flushes takes seconds.
const PROMPT_RELEASE_PERCENT: u64 = 25;
/// WAL usage above which everything is flushed and purged, including entries that offline followers still
/// need.
const WAL_PRESSURE_PERCENT: u64 = 50;
/// WAL usage above which a warning is logged, at most once per `WARNING_INTERVAL`.
const NEARLY_FULL_PERCENT: u64 = 90;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Unflushed bytes that trigger an immediate flush regardless of the interval. Roughly what a disk writes in
/// one second.
const DIRTY_BYTES_MAX: u64 = 256 << 20;
/// A replica is due once its unflushed data reaches the segment size divided by this value (1 MiB by
/// default).
const SEGMENT_SIZE_DIVISOR: u64 = 1024;
/// Replicas with less unflushed data are flushed after 30 to 59 flush intervals, staggered by group id.
const MIN_DELAY_INTERVALS: u32 = 30;
/// State files are rewritten in full on every flush and consist mostly of producer and transaction state. A
/// replica is therefore due by size only when its unflushed data is this many times the size of its state.
const STATE_SIZE_FACTOR: u64 = 4;
/// The maximum flush delay is multiplied by the state size in units of `STATE_UNIT_BYTES`, up to
/// `MAX_DELAY_FACTOR`. The factor is capped because a restart replays everything that was not flushed.
const STATE_UNIT_BYTES: u64 = 64 << 10;
const MAX_DELAY_FACTOR: u32 = 16;
/// The replicas that wait for their flush at a time. The disk scheduler decides how many of them it runs.
const FLUSH_CONCURRENCY: usize = 64;
/// The replicas that remove their old files at a time, each on a thread of the blocking pool.
const CLEANUP_CONCURRENCY: usize = 8;
/// Timeout for acquiring a replica's file lock. The other replicas wait for the checkpoint meanwhile.
const FILE_LOCK_TIMEOUT: Duration = Duration::from_millis(100);
/// The same while the WAL is filling up. On a saturated disk, one step of background work can take this long.
const URGENT_FILE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for Raft to pick up the flushed state as its snapshot. After a timeout, the next flush
/// purges the log.
const PURGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Raft purges in the background. Under WAL pressure, the result is polled at this interval, up to
/// `MAX_PURGE_POLLS` times.
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_PURGE_POLLS: u32 = 10;

/// Which replicas to flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlushScope {
    /// Replicas that are due according to the flush schedule.
    Due,
    /// All replicas that applied entries since their last flush.
    Dirty,
    /// Like `Dirty`, and Raft may purge all flushed entries, even if followers still need them.
    Everything,
}

/// Decides when a replica is due for a flush.
#[derive(Debug, Clone, Copy)]
struct FlushDuePolicy {
    threshold_bytes: u64,
    interval: Duration,
}

impl FlushDuePolicy {
    fn from_config(storage: &StorageConfig) -> Self {
        Self {
            threshold_bytes: storage.segment_bytes / SEGMENT_SIZE_DIVISOR,
            interval: Duration::from_millis(storage.flush_interval_ms),
        }
    }

    fn is_due(
        self,
        group: RaftGroupId,
        unflushed: UnflushedBytesAndAge,
        state_bytes: u64,
        now: Instant,
    ) -> bool {
        let intervals =
            MIN_DELAY_INTERVALS + u32::try_from(group.0 % u64::from(MIN_DELAY_INTERVALS)).unwrap_or(0);
        let delay_factor =
            u32::try_from(state_bytes / STATE_UNIT_BYTES).unwrap_or(u32::MAX).clamp(1, MAX_DELAY_FACTOR);
        unflushed.bytes >= self.threshold_bytes.max(state_bytes * STATE_SIZE_FACTOR)
            || now.saturating_duration_since(unflushed.since) >= self.interval * intervals * delay_factor
    }
}

/// A replica whose state has just been written to disk.
struct FlushedReplica {
    replica: Arc<Replica>,
    manifest: Arc<ReplicaStateManifest>,
    mark: ReplicaFlushPosition,
    /// Blocks snapshot installation until the checkpoint is written and old state files are deleted.
    /// Otherwise the checkpoint could go back to an older state, and the snapshot's state file could be
    /// deleted as an old one.
    files_guard: OwnedMutexGuard<()>,
}

/// Runs the flush loop until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let interval = Duration::from_millis(shared.storage.flush_interval_ms);
    let mut checks = tokio::time::interval(CHECK_INTERVAL.min(interval));
    let mut next_flush = Instant::now() + interval;
    let mut next_warning = Instant::now();
    let mut active = shared.groups.active_groups();
    // Until its free space is known, the broker advertises that it accepts no records, so that no replicas
    // are sent to it.
    shared.disk_guard.refresh().await;
    update_disk_pressure(&shared).await;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = checks.tick() => {}
        }
        let under_pressure = wal_usage_exceeds(&shared.wal, WAL_PRESSURE_PERCENT);
        if under_pressure
            && wal_usage_exceeds(&shared.wal, NEARLY_FULL_PERCENT)
            && Instant::now() >= next_warning
        {
            next_warning = Instant::now() + WARNING_INTERVAL;
            let pressure = shared.wal.pressure();
            tracing::warn!(
                ?pressure,
                "write-ahead log is nearly full: producers are blocked until WAL files can be released"
            );
        }
        let over_dirty_limit = shared.dirty.load(Ordering::Relaxed) >= DIRTY_BYTES_MAX;
        if Instant::now() < next_flush && !under_pressure && !over_dirty_limit {
            continue;
        }
        update_disk_pressure(&shared).await;
        let scope = match shared.disk_guard.space_state() {
            _ if needs_wal_space(&shared.wal) => FlushScope::Everything,
            DiskSpaceState::Ample => FlushScope::Due,
            // Space is needed urgently, and a flush deletes expired segments.
            DiskSpaceState::Low | DiskSpaceState::Refusing | DiskSpaceState::Critical => FlushScope::Dirty,
        };
        let replicas = if scope == FlushScope::Due {
            take_unflushed(&shared, &mut active)
        } else {
            shared.replicas.all_by_group()
        };
        if let Err(reason) = flush_and_release(&shared, replicas, scope).await {
            shared.env.fatal.stop(reason);
            return;
        }
        next_flush = Instant::now() + interval;
    }
}

/// Flushes `replicas`, and then frees space in the WAL.
async fn flush_and_release(
    shared: &Arc<PartitionManagerContext>,
    replicas: Vec<Arc<Replica>>,
    scope: FlushScope,
) -> Result<(), String> {
    let (wal, active_file) = (&shared.wal, *shared.wal.live_files().end());
    flush_replicas(shared, replicas, scope).await?;
    let is_urgent = scope == FlushScope::Everything && needs_wal_space(wal);
    if !is_urgent && !wal_usage_exceeds(wal, PROMPT_RELEASE_PERCENT) {
        return Ok(());
    }
    let is_pinned = || !wal.pressure().oldest_groups.is_empty();
    let relocate = async || if is_urgent { wal.relocate_stalled_groups(active_file).await } else { Ok(0) };
    match release_purged_files(is_pinned, relocate, || wal.checkpoint(Vec::new())).await {
        // After resource exhaustion, the next flush retries the checkpoint and reports a lasting failure.
        Err(error) if !error.is_resource_exhausted() => {
            Err(format!("checkpoint failed: {}", format_error_chain(&error)))
        }
        _ => Ok(()),
    }
}

/// Writes the checkpoints that release purged WAL files. If the oldest file stays pinned, the groups that the flush
/// could not help are relocated first.
///
/// A file is released only when both retained checkpoints are newer than the purge. Leaving them to the next
/// flushes would limit the write rate to one WAL per three ticks. Flushing again at once would purge entries
/// that healthy followers are about to receive.
async fn release_purged_files<T, E, F: Future<Output = Result<T, E>>, R: Future<Output = Result<u64, E>>>(
    is_pinned: impl Fn() -> bool,
    relocate: impl FnOnce() -> R,
    checkpoint: impl Fn() -> F,
) -> Result<(), E> {
    for _ in 0..MAX_PURGE_POLLS {
        sleep(PURGE_POLL_INTERVAL).await;
        if !is_pinned() {
            break;
        }
    }
    if !is_pinned() || relocate().await? > 0 {
        checkpoint().await?;
        checkpoint().await?;
    }
    Ok(())
}

/// Advertises the disk state to the cluster. When space is low, this shrinks the WAL to what it needs and
/// causes deleted topics to be purged early.
async fn update_disk_pressure(shared: &PartitionManagerContext) {
    let is_low_on_space =
        shared.disk_guard.space_state() > DiskSpaceState::Ample || shared.wal.pressure().disk_full;
    shared.metadata.report_low_disk(is_low_on_space);
    shared.metadata.report_rejecting_writes(shared.rejection_reason().is_some());
    let result = shared.wal.set_low_disk_space(is_low_on_space).await;
    shared.tasks.failures().record("releasing spare WAL files", TaskSubject::Broker, &result);
    if let Err(error) = result {
        tracing::warn!(%error, "failed to release spare write-ahead log files");
    }
    shared.wal.retry_file_creation();
}

/// On a full disk, the WAL can gain space only by reusing files that it no longer needs.
fn needs_wal_space(wal: &Wal) -> bool {
    wal_usage_exceeds(wal, WAL_PRESSURE_PERCENT) || wal.pressure().disk_full
}

/// True if more than this percentage of the WAL's limit is in use.
fn wal_usage_exceeds(wal: &Wal, percent: u64) -> bool {
    let pressure = wal.pressure();
    pressure.outstanding > pressure.max / 100 * percent
}

/// Returns the replicas with unflushed data. They stay active until a later call finds them flushed.
fn take_unflushed(shared: &PartitionManagerContext, active: &mut ActiveGroups) -> Vec<Arc<Replica>> {
    let mut replicas: Vec<Arc<Replica>> =
        shared.take_active(active).into_iter().filter_map(|(_, replica)| replica).collect();
    replicas.retain(|replica| replica.core().log.lock().unflushed.is_some());
    replicas.iter().for_each(|replica| active.activate(replica.group()));
    replicas
}

/// Returns those of `replicas` that are flushed in the given scope.
fn select_replicas(
    shared: &PartitionManagerContext,
    mut replicas: Vec<Arc<Replica>>,
    scope: FlushScope,
) -> Vec<Arc<Replica>> {
    if replicas.is_empty() {
        return replicas;
    }
    let (schedule, now) = (FlushDuePolicy::from_config(&shared.storage), Instant::now());
    // These groups keep old WAL files alive. Flushing them is cheaper than having the WAL rewrite their
    // entries to free those files.
    let pinning_wal =
        if scope == FlushScope::Due { shared.wal.groups_pinning_old_files() } else { BTreeSet::new() };
    replicas.retain(|replica| {
        let group = replica.group();
        let (unflushed, state_bytes) = {
            let inner = replica.core().log.lock();
            let list_bytes = (inner.log.remote_segments().len() * RemoteSegment::ENCODED_LEN) as u64;
            (
                inner.unflushed,
                inner.log.producers().encoded_bytes() + inner.transactions.estimated_bytes() + list_bytes,
            )
        };
        let is_due = |unflushed| {
            schedule.is_due(group, unflushed, state_bytes, now)
                || pinning_wal.contains(&group.0)
                || replica.core().log.reader().has_deletable_segments()
        };
        unflushed.is_some_and(|unflushed| scope != FlushScope::Due || is_due(unflushed))
    });
    replicas
}

/// Flushes the replicas selected by `scope` and records all of them in one checkpoint.
pub(crate) async fn flush(shared: &Arc<PartitionManagerContext>, scope: FlushScope) -> Result<(), String> {
    flush_replicas(shared, shared.replicas.all_by_group(), scope).await
}

pub(crate) async fn flush_replicas(
    shared: &Arc<PartitionManagerContext>,
    replicas: Vec<Arc<Replica>>,
    scope: FlushScope,
) -> Result<(), String> {
    let under_pressure = scope == FlushScope::Everything;
    shared.dirty.store(0, Ordering::Relaxed);
    let is_wal_filling = under_pressure || wal_usage_exceeds(&shared.wal, PROMPT_RELEASE_PERCENT);
    let lock_timeout = if is_wal_filling { URGENT_FILE_LOCK_TIMEOUT } else { FILE_LOCK_TIMEOUT };
    let mut flushed = Vec::new();
    let mut flushes = stream::iter(select_replicas(shared, replicas, scope))
        .map(|replica| flush_replica(shared, replica, lock_timeout))
        .buffer_unordered(FLUSH_CONCURRENCY);
    while let Some(result) = flushes.next().await {
        flushed.extend(result.map_err(|error| format!("flush failed: {}", format_error_chain(&error)))?);
    }
    if flushed.is_empty() && !under_pressure {
        return Ok(());
    }
    let marks = flushed.iter().map(|flushed| flushed.mark).collect();
    let result = shared.wal.checkpoint(marks).await;
    shared.tasks.failures().record_slow(
        "writing a checkpoint",
        TaskSubject::Broker,
        retry_interval(shared),
        &result.as_ref().map_err(|error| format_error_chain(error)),
    );
    match result {
        // Nothing was purged or deleted, so the next flush can safely repeat the work.
        Err(error) if error.is_resource_exhausted() => {
            tracing::warn!(
                error = format_error_chain(&error),
                "failed to write checkpoint, will retry on the next flush"
            );
            flushed.iter().for_each(|flushed| flushed.replica.core().log.lock().record_unflushed(0));
            return Ok(());
        }
        other => other.map_err(|error| format!("checkpoint failed: {}", format_error_chain(&error)))?,
    };
    *locked(&shared.last_flush) = Some(Instant::now());
    let finished =
        stream::iter(flushed).map(|flushed| finish_flush(shared, flushed)).buffered(CLEANUP_CONCURRENCY);
    let checkpointed: Vec<Arc<Replica>> = finished.collect().await;
    let purged = if under_pressure { shared.replicas.all_by_group() } else { checkpointed };
    stream::iter(purged)
        .for_each_concurrent(FLUSH_CONCURRENCY, |replica| purge_raft_log(shared, replica, under_pressure))
        .await;
    Ok(())
}

/// Returns the usual delay before a postponed flush is due again.
fn retry_interval(shared: &PartitionManagerContext) -> Duration {
    Duration::from_millis(shared.storage.flush_interval_ms) * MIN_DELAY_INTERVALS
}

/// Writes one replica's state to disk. Returns `None` if the replica has nothing new or was skipped.
async fn flush_replica(
    shared: &PartitionManagerContext,
    replica: Arc<Replica>,
    lock_timeout: Duration,
) -> Result<Option<FlushedReplica>, state_file::StateFileError> {
    let log = replica.core().log.clone();
    // A timeout means that a snapshot is being verified or installed, which ends with its own checkpoint.
    // Compaction releases the lock between steps.
    let Ok(files_guard) = timeout(lock_timeout, log.files.clone().lock_owned()).await else {
        return Ok(None);
    };
    if !shared.is_open(&replica) {
        return Ok(None);
    }
    let _pending = shared.disk_guard.health().begin_flush();
    let result = shared.env.disk_scheduler.run(DiskWork::Flush, move || sync_and_write_state(&log)).await;
    shared.tasks.failures().record_slow(
        "flushing",
        replica.group(),
        retry_interval(shared),
        &result.as_ref().map_err(|error| format_error_chain(error)),
    );
    match result {
        Err(error) if error.is_resource_exhausted() => {
            tracing::warn!(raft_group = %replica.group(), error = format_error_chain(&error), "postponing flush: out of disk space or file descriptors");
            replica.core().log.lock().record_unflushed(0);
            if shared.disk_guard.space_state() == DiskSpaceState::Critical
                && replica.core().log.reader().has_deletable_segments()
                && let Err(error) = shared.wal.remove_spare_file().await
            {
                tracing::warn!(%error, "failed to remove a spare write-ahead log file");
            }
            Ok(None)
        }
        result => Ok(result?.map(|(manifest, mark)| FlushedReplica { replica, manifest, mark, files_guard })),
    }
}

/// Completes a flush after the checkpoint has recorded the replica's new state.
async fn finish_flush(shared: &PartitionManagerContext, flushed: FlushedReplica) -> Arc<Replica> {
    let FlushedReplica { replica, manifest, files_guard, .. } = flushed;
    let log = replica.core().log.clone();
    log.set_durable(manifest.clone());
    let removed = shared.env.io.run(move || state_file::remove_old_files(&log, &manifest)).await;
    shared.tasks.failures().record_slow(
        "removing old files",
        replica.group(),
        retry_interval(shared),
        &removed,
    );
    // A pending snapshot installation may start from here on. Any earlier, the cleanup above would have
    // deleted its state file.
    drop(files_guard);
    drop(replica.core().group.trigger().snapshot().await);
    replica
}

/// Syncs the segments first, then writes the state file that references them.
fn sync_and_write_state(
    log: &ReplicaLog,
) -> Result<Option<(Arc<ReplicaStateManifest>, ReplicaFlushPosition)>, state_file::StateFileError> {
    let mut inner = log.lock();
    // Never persist a state that contains a partially applied entry.
    if inner.partial.is_some() || inner.unflushed.take().is_none() {
        return Ok(None);
    }
    let manifest = Arc::new(inner.manifest());
    let plan = inner.log.flush_plan().map_err(state_file::StateFileError::Segments)?;
    drop(inner);
    // More entries may be applied during the sync. The plan and the manifest are consistent because both were
    // captured under the same lock.
    if !mutant::is_active(Mutant::CheckpointBeforeSegmentSync) {
        plan.run().map_err(state_file::StateFileError::Segments)?;
    }
    if let Some(base) = log.reader().deleted_active_segment().filter(|_| log.can_repair()) {
        log.damage.suspect(base);
    }
    if log.reader().has_pending_deletions() {
        // A reader still uses a deleted segment, and an idle replica would not be flushed again.
        log.lock().record_unflushed(0);
    }
    state_file::write(log.env.disk.as_ref(), &log.env.identity.dir, &manifest)
        .map_err(state_file::StateFileError::Write)?;
    Ok(checkpoint_mark(&log.env.identity, &manifest).map(|mark| (manifest, mark)))
}

/// Lets Raft purge the entries covered by the flushed state. While the WAL has space, a leader keeps entries
/// that a lagging follower or learner still needs, because entries are cheaper to send than segments. A dead
/// follower that needs a snapshot anyway keeps no entries.
async fn purge_raft_log(shared: &PartitionManagerContext, replica: Arc<Replica>, under_pressure: bool) {
    let core = replica.core();
    let Some(index) = core.log.durable().and_then(|durable| Some(durable.last_applied?.index)) else {
        return;
    };
    let deadline = Instant::now() + PURGE_TIMEOUT;
    let mut metrics = core.group.metrics();
    let upto = loop {
        let (covered, upto) = {
            let current = metrics.borrow_and_update();
            let covered = current.snapshot.is_some_and(|snapshot| snapshot.index >= index);
            let is_dead = |id: &u64| {
                let host = current.membership_config.membership().get_node(id);
                host.is_some_and(|host| {
                    shared.groups.peers().liveness(BrokerId(host.broker)) == PeerLiveness::Dead
                })
            };
            let slowest = current
                .replication
                .iter()
                .flatten()
                .filter(|(id, matched)| !(matched.is_some() && **matched < current.purged && is_dead(id)))
                .map(|(_, matched)| matched.map_or(0, |matched| matched.index))
                .min();
            (
                covered,
                if under_pressure { index } else { slowest.map_or(index, |slowest| slowest.min(index)) },
            )
        };
        if covered {
            break upto;
        }
        if !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
            // The group is stopping or slow; the next flush purges more.
            return;
        }
    };
    if upto > 0 {
        shared.groups.purge_log(replica.group(), upto).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_writes_delay_flush_and_large_writes_do_not() {
        let schedule = FlushDuePolicy::from_config(&StorageConfig::default());
        let now = Instant::now() + Duration::from_secs(100);
        let is_due = |group, seconds, bytes| {
            let since = now - Duration::from_secs(seconds);
            schedule.is_due(RaftGroupId(group), UnflushedBytesAndAge { since, bytes }, 0, now)
        };
        assert!(is_due(1, 0, 1 << 20));
        assert!(!is_due(1, 30, 1000));
        assert!(is_due(1, 31, 1000));
        assert!(!is_due(29, 58, 1000), "flushes are staggered by group id");
        assert!(is_due(29, 59, 0));
    }

    #[test]
    fn large_state_raises_flush_threshold_and_delay() {
        let schedule = FlushDuePolicy::from_config(&StorageConfig::default());
        let now = Instant::now() + Duration::from_secs(10_000);
        let is_due = |seconds, bytes| {
            let since = now - Duration::from_secs(seconds);
            schedule.is_due(RaftGroupId(0), UnflushedBytesAndAge { since, bytes }, 2 << 20, now)
        };
        assert!(!is_due(100, 7 << 20) && is_due(0, 8 << 20));
        assert!(!is_due(479, 9) && is_due(480, 9));
    }

    #[tokio::test(start_paused = true)]
    async fn extra_checkpoints_are_written_only_if_they_can_release_a_file() {
        for (pinned_ms, relocated, result, expected) in
            [(20, 0, Ok(()), 2), (60_000, 0, Ok(()), 0), (60_000, 1, Ok(()), 2), (0, 0, Err("disk full"), 1)]
        {
            let (started, checkpoints) = (Instant::now(), std::cell::Cell::new(0));
            let is_pinned = || started.elapsed() < Duration::from_millis(pinned_ms);
            let checkpoint = || {
                checkpoints.set(checkpoints.get() + 1);
                std::future::ready(result)
            };
            assert_eq!(
                release_purged_files(is_pinned, || std::future::ready(Ok(relocated)), checkpoint).await,
                result
            );
            assert_eq!(checkpoints.get(), expected);
            assert!(started.elapsed() < CHECK_INTERVAL);
        }
    }
}
