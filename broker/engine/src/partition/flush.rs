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
use disk::mutant::{self, Mutant};
use futures::{StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use partition_log::WRITEBACK_BYTES_MIN;
use raft_store::{GroupMark, Wal};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use wire::ids::RaftGroupId;

use super::install::mark_of;
use super::manifest::Manifest;
use super::recent_pages::RecentPages;
use super::replica::Replica;
use super::replica_log::{ReplicaLog, Unflushed};
use super::shared::Shared;
use super::state_file;
use super::storage_gate::DiskRoom;
use crate::config::StorageConfig;
use crate::runtime::causes;

/// Interval for starting write-back of dirty segments, so that an fsync later has little to do.
const WRITE_BACK_EVERY: Duration = Duration::from_millis(250);
/// WAL usage above which everything is flushed and purged, including entries that offline followers still
/// need.
const PRESSURE_PERCENT: u64 = 50;
/// WAL usage above which a warning is logged, at most once per `WARNING_INTERVAL`.
const NEARLY_FULL_PERCENT: u64 = 90;
const SAY_EVERY: Duration = Duration::from_secs(10);
/// Unflushed bytes that trigger an immediate flush regardless of the interval. Roughly what a disk writes in
/// one second.
const DIRTY_BYTES_MAX: u64 = 256 << 20;
/// A replica is due once its unflushed data reaches the segment size divided by this value (1 MiB by
/// default).
const SEGMENT_PART: u64 = 1024;
/// Replicas with less unflushed data are flushed after 30 to 59 flush intervals, staggered by group id.
const LOOKS_WAITED: u32 = 30;
/// State files are rewritten in full on every flush and consist mostly of producer state. A replica is
/// therefore due by size only when its unflushed data is this many times the size of its state.
const STATE_TIMES: u64 = 4;
/// The maximum flush delay is multiplied by the state size in units of `STATE_UNIT_BYTES`, up to
/// `MAX_DELAY_FACTOR`. The factor is capped because a restart replays everything that was not flushed.
const STATE_SMALL: u64 = 64 << 10;
const PATIENCE_MAX: u32 = 16;
/// Maximum number of replicas flushed concurrently, which lets the filesystem journal combine several of them
/// into one commit.
const AT_ONCE: usize = 8;
/// Maximum number of WAL files freed after one flush. Up to half the size of each has to be copied.
const FREED_AT_ONCE: usize = 4;
/// Timeout for acquiring a replica's file lock.
const FILES_WITHIN: Duration = Duration::from_millis(100);
/// How long to wait for Raft to pick up the flushed state as its snapshot. After a timeout, the next flush
/// purges the log.
const PURGE_WITHIN: Duration = Duration::from_secs(1);

/// Which replicas to flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Replicas that are due according to the flush schedule.
    Due,
    /// All replicas that applied entries since their last flush.
    Dirty,
    /// Like `Dirty`, and Raft may purge all flushed entries, even if followers still need them.
    Everything,
}

/// Decides when a replica is due for a flush.
#[derive(Debug, Clone, Copy)]
struct FlushSchedule {
    bytes: u64,
    look: Duration,
}

impl FlushSchedule {
    fn of(storage: &StorageConfig) -> Self {
        Self {
            bytes: storage.segment_bytes / SEGMENT_PART,
            look: Duration::from_millis(storage.flush_interval_ms),
        }
    }

    fn has_come(self, group: RaftGroupId, waits: Unflushed, state_bytes: u64, now: Instant) -> bool {
        let looks = LOOKS_WAITED + u32::try_from(group.0 % u64::from(LOOKS_WAITED)).unwrap_or(0);
        let times = u32::try_from(state_bytes / STATE_SMALL).unwrap_or(u32::MAX).clamp(1, PATIENCE_MAX);
        waits.bytes >= self.bytes.max(state_bytes * STATE_TIMES)
            || now.saturating_duration_since(waits.since) >= self.look * looks * times
    }
}

/// A replica whose state has just been written to disk.
struct Flushed {
    replica: Arc<Replica>,
    manifest: Arc<Manifest>,
    mark: GroupMark,
    /// Blocks snapshot installation until the checkpoint is written and old state files are deleted.
    /// Otherwise the checkpoint could go back to an older state, and the snapshot's state file could be
    /// deleted as an old one.
    files: OwnedMutexGuard<()>,
}

/// Runs the periodic write-back and flush loop until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let interval = Duration::from_millis(shared.storage.flush_interval_ms);
    let mut write_back = tokio::time::interval(WRITE_BACK_EVERY.min(interval));
    let mut next_flush = Instant::now() + interval;
    let mut next_word = Instant::now();
    let mut recent = RecentPages::new(shared.storage.page_cache_bytes);
    // Until its free space is known, the broker advertises that it accepts no records, so that no replicas
    // are sent to it.
    shared.gate.look().await;
    save_room(&shared).await;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = write_back.tick() => {}
        }
        let pressed = is_above(&shared.wal, PRESSURE_PERCENT);
        if pressed && is_above(&shared.wal, NEARLY_FULL_PERCENT) && Instant::now() >= next_word {
            next_word = Instant::now() + SAY_EVERY;
            let pressure = shared.wal.pressure();
            tracing::warn!(
                ?pressure,
                "write-ahead log is nearly full: producers are blocked until WAL files can be released"
            );
        }
        let much = shared.dirty.load(Ordering::Relaxed) >= DIRTY_BYTES_MAX;
        if Instant::now() < next_flush && !pressed && !much {
            start_write_back(&shared, &mut recent).await;
            continue;
        }
        save_room(&shared).await;
        let extent = match shared.gate.room() {
            // On a full disk, the WAL can gain space only by reusing files that it no longer needs.
            _ if pressed || shared.wal.pressure().disk_full => Extent::Everything,
            DiskRoom::Ample => Extent::Due,
            // Space is needed urgently, and a flush deletes expired segments.
            DiskRoom::Low | DiskRoom::Refusing | DiskRoom::Critical => Extent::Dirty,
        };
        let done = match flush(&shared, extent).await {
            Ok(()) => free_sparse_wal_files(&shared).await,
            failed => failed,
        };
        if let Err(reason) = done {
            shared.seams.fatal.stop(reason);
            return;
        }
        next_flush = Instant::now() + interval;
    }
}

/// Advertises the disk state to the cluster. When space is low, this shrinks the WAL to what it needs and
/// causes deleted topics to be purged early.
async fn save_room(shared: &Shared) {
    let is_short = shared.gate.room() > DiskRoom::Ample || shared.wal.pressure().disk_full;
    shared.metadata.say_short_of_room(is_short);
    shared.metadata.say_refuses_records(shared.refusal().is_some());
    if let Err(error) = shared.wal.set_disk_short(is_short).await {
        tracing::warn!(%error, "failed to release spare write-ahead log files");
    }
    shared.wal.ask_for_files();
}

/// True if more than this percentage of the WAL's limit is in use.
fn is_above(wal: &Wal, percent: u64) -> bool {
    let pressure = wal.pressure();
    pressure.outstanding > pressure.max / 100 * percent
}

async fn start_write_back(shared: &Arc<Shared>, recent: &mut RecentPages) {
    if shared.dirty.load(Ordering::Relaxed) < WRITEBACK_BYTES_MIN {
        return;
    }
    for replica in shared.table.by_group() {
        let log = &replica.core().log;
        let reader = log.reader();
        if !reader.wants_writeback() {
            continue;
        }
        match shared.seams.io.run(move || reader.start_writeback()).await {
            Ok(part) => part.into_iter().for_each(|part| recent.push(part)),
            Err(error) => {
                tracing::debug!(raft_group = %replica.group(), error = %error, "failed to start write-back");
            }
        }
    }
    recent.release_surplus(&shared.seams.io).await;
}

/// Returns the replicas to flush for the given scope.
fn chosen(shared: &Shared, extent: Extent) -> Vec<Arc<Replica>> {
    let (turn, now) = (FlushSchedule::of(&shared.storage), Instant::now());
    // These groups keep old WAL files alive. Flushing them is cheaper than having the WAL rewrite their
    // entries to free those files.
    let hold_back = if extent == Extent::Due { shared.wal.holders_of_old_files() } else { BTreeSet::new() };
    let mut replicas = shared.table.by_group();
    replicas.retain(|replica| {
        let group = replica.group();
        let (waits, state_bytes) = {
            let inner = replica.core().log.lock();
            (inner.unflushed, inner.log.producers().encoded_bytes())
        };
        let is_due = |waits| turn.has_come(group, waits, state_bytes, now) || hold_back.contains(&group.0);
        waits.is_some_and(|waits| extent != Extent::Due || is_due(waits))
    });
    replicas
}

/// Flushes the replicas selected by `scope` and records all of them in one checkpoint.
pub(crate) async fn flush(shared: &Arc<Shared>, extent: Extent) -> Result<(), String> {
    let pressed = extent == Extent::Everything;
    shared.dirty.store(0, Ordering::Relaxed);
    let mut flushed = Vec::new();
    let mut flushes =
        stream::iter(chosen(shared, extent)).map(|replica| bring(shared, replica)).buffered(AT_ONCE);
    while let Some(one) = flushes.next().await {
        flushed.extend(one.map_err(|error| format!("flush failed: {}", causes(&error)))?);
    }
    if flushed.is_empty() && !pressed {
        return Ok(());
    }
    let marks = flushed.iter().map(|flushed| flushed.mark).collect();
    match shared.wal.checkpoint(marks).await {
        // Nothing was purged or deleted, so the next flush can safely repeat the work.
        Err(error) if error.is_shortage() => {
            tracing::warn!(
                error = causes(&error),
                "failed to write checkpoint, will retry on the next flush"
            );
            flushed.iter().for_each(|flushed| flushed.replica.core().log.lock().note_unflushed(0));
            return Ok(());
        }
        other => other.map_err(|error| format!("checkpoint failed: {}", causes(&error)))?,
    };
    *locked(&shared.flushed) = Some(Instant::now());
    let finished = stream::iter(flushed).map(|flushed| finish_flush(shared, flushed)).buffered(AT_ONCE);
    let reached: Vec<Arc<Replica>> = finished.collect().await;
    let purged = if pressed { shared.table.by_group() } else { reached };
    stream::iter(purged).for_each_concurrent(AT_ONCE, |replica| purge(replica, pressed)).await;
    Ok(())
}

/// Writes one replica's state to disk. Returns `None` if the replica has nothing new or was skipped.
async fn bring(
    shared: &Shared,
    replica: Arc<Replica>,
) -> Result<Option<Flushed>, state_file::StateFileError> {
    let log = replica.core().log.clone();
    // A timeout means that a snapshot is being installed, which writes its own checkpoint. Compaction
    // releases the lock between steps.
    let Ok(files) = timeout(FILES_WITHIN, log.files.clone().lock_owned()).await else { return Ok(None) };
    if !shared.is_open(&replica) {
        return Ok(None);
    }
    match shared.seams.io.run(move || flush_one(&log)).await {
        Err(error) if error.is_shortage() => {
            tracing::warn!(raft_group = %replica.group(), error = causes(&error), "postponing flush: out of disk space or file descriptors");
            replica.core().log.lock().note_unflushed(0);
            Ok(None)
        }
        done => Ok(done?.map(|(manifest, mark)| Flushed { replica, manifest, mark, files })),
    }
}

/// Completes a flush after the checkpoint has recorded the replica's new state.
async fn finish_flush(shared: &Shared, flushed: Flushed) -> Arc<Replica> {
    let Flushed { replica, manifest, files, .. } = flushed;
    let log = replica.core().log.clone();
    log.set_durable(manifest.clone());
    shared.seams.io.run(move || state_file::keep_two(&log, &manifest)).await;
    // A pending snapshot installation may start from here on. Any earlier, the cleanup above would have
    // deleted its state file.
    drop(files);
    drop(replica.core().group.trigger().snapshot().await);
    replica
}

/// Copies segment data out of WAL files that are less than half used, then releases those files. This bounds
/// disk usage to twice the size of the logs.
async fn free_sparse_wal_files(shared: &Arc<Shared>) -> Result<(), String> {
    // WAL file usage is incomplete until all partitions have been opened.
    if !shared.is_ready() {
        return Ok(());
    }
    let wal = &shared.wal;
    let sparse = shared.wal_usage.sparse(wal.oldest_named_file(), wal.file_bytes() / 2);
    let mut finished = 0;
    // Process the files sequentially, so that each one frees its space before the next copy needs more.
    for file in sparse {
        finished += usize::from(free_wal_file(shared, file).await?);
        if finished == FREED_AT_ONCE {
            break;
        }
    }
    Ok(())
}

/// Copies all segment data out of one WAL file. True if a segment released the file.
async fn free_wal_file(shared: &Arc<Shared>, file: u64) -> Result<bool, String> {
    let mut any = false;
    for replica in shared.table.by_group() {
        let log = &replica.core().log;
        // If the lock is taken, a snapshot is being installed that replaces these segments.
        let Ok(_files) = log.files.clone().try_lock_owned() else { continue };
        let reader = log.reader();
        if !shared.is_open(&replica) || !reader.uses_wal_file(file) {
            continue;
        }
        let finished = shared
            .seams
            .io
            .run(move || reader.copy_from_wal(file).map(|()| !reader.uses_wal_file(file)))
            .await;
        match finished {
            Err(error) if !error.is_shortage() => {
                return Err(format!(
                    "failed to copy segment data out of WAL file {file}: {}",
                    causes(&error)
                ));
            }
            let_go => any |= let_go.unwrap_or(false),
        }
    }
    Ok(any)
}

/// Syncs the segments first, then writes the state file that references them.
fn flush_one(log: &ReplicaLog) -> Result<Option<(Arc<Manifest>, GroupMark)>, state_file::StateFileError> {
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
    if !mutant::on(Mutant::CheckpointBeforeSegmentSync) {
        plan.run().map_err(state_file::StateFileError::Segments)?;
    }
    state_file::write(log.seams.disk.as_ref(), &log.seams.identity.dir, &manifest)
        .map_err(state_file::StateFileError::Write)?;
    Ok(mark_of(&log.seams.identity, &manifest).map(|mark| (manifest, mark)))
}

/// Lets Raft purge the entries covered by the flushed state. While the WAL has space, a leader keeps entries
/// that a lagging voter still needs, because entries are cheaper to send than segments.
async fn purge(replica: Arc<Replica>, pressed: bool) {
    let core = replica.core();
    let Some(index) = core.log.durable().and_then(|durable| Some(durable.last?.index)) else { return };
    let deadline = Instant::now() + PURGE_WITHIN;
    let mut metrics = core.group.metrics();
    let upto = loop {
        let (covered, upto) = {
            let now = metrics.borrow_and_update();
            let covered = now.snapshot.is_some_and(|snapshot| snapshot.index >= index);
            let slowest = now
                .replication
                .iter()
                .flatten()
                .map(|(_, matched)| matched.map_or(0, |matched| matched.index))
                .min();
            (covered, if pressed { index } else { slowest.map_or(index, |slowest| slowest.min(index)) })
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
        drop(core.group.trigger().purge_log(upto).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_took_little_waits_and_who_took_much_does_not() {
        let turn = FlushSchedule::of(&StorageConfig::default());
        let now = Instant::now() + Duration::from_secs(100);
        let is_over = |group, seconds, bytes| {
            let since = now - Duration::from_secs(seconds);
            turn.has_come(RaftGroupId(group), Unflushed { since, bytes }, 0, now)
        };
        assert!(is_over(1, 0, 1 << 20));
        assert!(!is_over(1, 30, 1000));
        assert!(is_over(1, 31, 1000));
        assert!(!is_over(29, 58, 1000), "flushes are staggered by group id");
        assert!(is_over(29, 59, 0));
    }

    #[test]
    fn who_has_much_state_to_write_waits_for_as_much_more() {
        let turn = FlushSchedule::of(&StorageConfig::default());
        let now = Instant::now() + Duration::from_secs(10_000);
        let is_over = |seconds, bytes| {
            let since = now - Duration::from_secs(seconds);
            turn.has_come(RaftGroupId(0), Unflushed { since, bytes }, 2 << 20, now)
        };
        assert!(!is_over(100, 7 << 20) && is_over(0, 8 << 20));
        assert!(!is_over(479, 9) && is_over(480, 9));
    }
}
