//! Erases the bytes of removed records from the data directory within `storage.max_erasure_delay_ms`.
//!
//! Removing a record deletes its segment, but copies remain elsewhere. A periodic pass first waits until the broker has
//! applied every removal that the cluster has acknowledged. It then removes, in this order:
//!
//! 1. deleted records at the start of a segment, and abandoned downloads of a snapshot;
//! 2. Raft entries, which a leader may keep for a follower, and the WAL files that have held them;
//! 3. the unreferenced bytes of linked WAL files that share a block with referenced ones.
//!
//! The key index needs no step, because it stores only keyed hashes.
//!
//! A pass covers what was removed before it began. It runs three times within the delay, which leaves time for a long
//! pass and for retries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use futures::future::OptionFuture;
use futures::{StreamExt as _, stream};
use partition_log::{
    HolePunchOutcome, HolePunchScope, LogError, WalFileReferences, discard_incoming, find_linked_files,
};
use raft_store::data_dir_layout;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::deleted_prefix::{self, DeletedPrefix};
use super::{retention, wal_file_cleaner};
use crate::metadata::feature_level;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::scrub::peer_service;
use crate::runtime::{TaskSubject, format_error_chain};

const PASSES_PER_DELAY: u32 = 3;
/// A failed pass is repeated after the interval divided by this number.
const RETRIES_PER_INTERVAL: u32 = 4;
/// The time of the last pass is not stored, so the first one must soon follow a start.
const MAX_START_DELAY: Duration = Duration::from_secs(10 * 60);
/// The time that flushes and followers get to release entries by themselves, at most a tenth of the interval.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Number of leaders that are asked for their removals at a time.
const CONCURRENT_REQUESTS: usize = 16;
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Erasing the ends of a hole reads and writes up to two blocks, so holes are limited to 250 per second.
const DELAY_PER_HOLE: Duration = Duration::from_millis(4);

/// One pass over the data directory.
pub(crate) struct ErasurePass<'a> {
    shared: &'a PartitionManagerContext,
    stop: &'a CancellationToken,
    grace_period: Duration,
    /// The longest wait for another task.
    timeout: Duration,
}

/// Runs until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let max_delay = Duration::from_millis(shared.storage.max_erasure_delay_ms);
    let (interval, mut last_success) = (max_delay / PASSES_PER_DELAY, Instant::now());
    let retry_interval = interval / RETRIES_PER_INTERVAL;
    let pass = ErasurePass::new(&shared, &stop, interval);
    stop.run_until_cancelled(shared.wait_until_ready()).await;
    let mut delay = interval.min(MAX_START_DELAY);
    while pass.sleep(delay).await.is_ok() {
        let (started, started_ms) = (Instant::now(), shared.env.clock.now_ms());
        let erases_prefixes = shared.metadata.image().feature_level >= feature_level::RECORD_ERASURE;
        let result = pass.run().await;
        match &result {
            _ if stop.is_cancelled() => return,
            Ok(()) => {
                tracing::debug!(elapsed = ?started.elapsed(), "erased removed records");
                if erases_prefixes {
                    shared.erasure.set_erased_until(started_ms);
                }
                (last_success, delay) = (started, interval.saturating_sub(started.elapsed()));
            }
            Err(error) => {
                tracing::warn!(error, "failed to erase all removed records, will retry");
                delay = retry_interval;
            }
        }
        if result.is_ok() || last_success.elapsed() + delay >= max_delay {
            shared.tasks.failures().record_until_success(
                "erasing removed records",
                TaskSubject::Broker,
                &result,
            );
        }
    }
}

impl<'a> ErasurePass<'a> {
    pub(crate) fn new(
        shared: &'a PartitionManagerContext,
        stop: &'a CancellationToken,
        interval: Duration,
    ) -> Self {
        let timeout = (interval / RETRIES_PER_INTERVAL).max(10 * POLL_INTERVAL);
        Self { shared, stop, grace_period: MAX_GRACE_PERIOD.min(interval / 10), timeout }
    }

    /// Runs every step, also after one has failed, and returns the first error.
    pub(crate) async fn run(&self) -> Result<(), String> {
        let results = [
            self.stop.run_until_cancelled(self.catch_up()).await.unwrap_or_else(|| self.check_not_stopping()),
            self.remove_deleted_prefixes().await,
            self.discard_abandoned_downloads().await,
            self.purge_raft_logs().await,
            self.replace_wal_files().await,
            self.wait_for_deletions().await,
            self.erase_linked_files().await,
        ];
        results.into_iter().collect()
    }

    /// Waits until each replica has applied what its leader has, and has run the compactions among that.
    async fn catch_up(&self) -> Result<(), String> {
        let shared = self.shared;
        let refreshed = shared.metadata.refresh(Instant::now() + METADATA_TIMEOUT).await;
        let mut result = refreshed.map_err(|error| error.to_string());
        let requests =
            stream::iter(shared.replicas.all_by_group()).map(|replica| self.request_removals(replica));
        let mut pending = Vec::new();
        for (replica, index) in requests.buffered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await {
            match index {
                Ok(index) => pending.push((replica, index, None)),
                Err(_) if !shared.is_open(&replica) => {}
                Err(error) => result = result.and(Err(format!("partition {}: {error}", replica.name()))),
            }
        }
        let has_caught_up = || {
            pending.retain_mut(|(replica, index, target)| {
                let log = &replica.core().log;
                let is_done = log.applied_index() >= *index && {
                    let compaction = log.lock().compaction;
                    let (target, completed) =
                        (*target.get_or_insert(compaction.target), compaction.completed);
                    completed.end >= target.end && completed.tombstone_end >= target.tombstone_end
                };
                !is_done && shared.is_open(replica)
            });
            pending.is_empty()
        };
        let waited =
            self.wait_until("a replica", has_caught_up).await.map_err(|error| match pending.first() {
                Some((replica, _, None)) => format!("partition {} is still catching up", replica.name()),
                Some((replica, ..)) => {
                    format!("the compaction of partition {} is slow or postponed", replica.name())
                }
                None => error,
            });
        let failure = locked(&shared.failures)
            .values()
            .next()
            .map(|reason| format!("a replica cannot be opened: {reason}"));
        result.and(waited).and(failure.map_or(Ok(()), Err))
    }

    /// Returns the index of an entry that follows every removal that the partition has acknowledged.
    async fn request_removals(&self, replica: Arc<Replica>) -> (Arc<Replica>, Result<u64, String>) {
        let (core, image) = (replica.core(), self.shared.metadata.image());
        let leader = core.groups.status(replica.group()).and_then(|status| status.leader);
        let leader = leader.and_then(|(id, _)| image.group(replica.group())?.1.replica(id));
        let index = match leader {
            _ if replica.is_leader() && !core.lacks_majority() => {
                retention::remove_settled_records(&replica).await;
                Ok(core.log.applied_index())
            }
            Some(leader) if leader.id != replica.id() => {
                peer_service::request_removals(self.shared, &core.log, leader).await
            }
            _ => Err("it has no leader".to_owned()),
        };
        (replica, index)
    }

    async fn remove_deleted_prefixes(&self) -> Result<(), String> {
        let mut result = Ok(());
        for replica in deleted_prefix::list_candidates(self.shared) {
            self.check_not_stopping()?;
            let name = replica.name();
            let removed = async {
                let rewrite =
                    timeout(self.timeout, self.stop.run_until_cancelled(replica.core().log.rewrite.lock()));
                let _rewrite = rewrite.await.ok().flatten().ok_or("a compaction or a repair is running")?;
                let Some(prefix) = DeletedPrefix::measure(self.shared, replica.clone()).await? else {
                    return Ok(());
                };
                prefix.remove(self.shared, self.stop).await
            };
            result = result.and(removed.await.map_err(|error| format!("partition {name}: {error}")));
        }
        result
    }

    /// A replica keeps a partial download for the next attempt, which never comes if it catches up by entries.
    async fn discard_abandoned_downloads(&self) -> Result<(), String> {
        let (shared, mut result) = (self.shared, Ok(()));
        for replica in shared.replicas.all_by_group() {
            let log = replica.core().log.clone();
            let is_receiving = || log.is_receiving_snapshot.load(Ordering::SeqCst);
            let image = shared.metadata.image();
            if is_receiving()
                || image
                    .group(replica.group())
                    .is_none_or(|(_, partition)| !partition.isr.contains(&replica.id()))
            {
                continue;
            }
            // A new download sets its flag first, and then waits for this lock.
            let Some(_files) = self.stop.run_until_cancelled(log.files.lock()).await else { break };
            if !is_receiving() && shared.is_open(&replica) {
                let (disk, dir) = (shared.env.disk.clone(), log.env.identity.dir.clone());
                let discarded = shared.env.io.run(move || discard_incoming(&*disk, &dir)).await;
                if let Err(LogError::Disk(error)) = &discarded {
                    shared.env.fatal.stop_on_failed_sync(error);
                }
                result = result.and(discarded.map_err(|error| format_error_chain(&error)));
            }
        }
        result
    }

    /// Purges the entries that are applied now. A follower that still lacks one after the grace period needs a snapshot.
    async fn purge_raft_logs(&self) -> Result<(), String> {
        let shared = self.shared;
        let with_index = |replica: Arc<Replica>| (replica.core().log.applied_index(), replica);
        let mut pending: Vec<_> = shared.replicas.all_by_group().into_iter().map(with_index).collect();
        self.sleep(self.grace_period).await?;
        let deadline = Instant::now() + self.timeout;
        loop {
            pending.retain(|(index, replica)| {
                let state = shared.wal.group_state(replica.group().0).filter(|_| shared.is_open(replica));
                state.is_some_and(|state| state.purged.map_or(0, |purged| purged.index) < *index)
            });
            let Some((_, first)) = pending.first() else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(format!("partition {} has not purged its Raft log", first.name()));
            }
            for (index, replica) in &pending {
                let flushed = replica.core().log.durable().and_then(|durable| durable.last_applied);
                if flushed.is_some_and(|flushed| flushed.index >= *index) {
                    shared.groups.purge_log(replica.group(), *index).await;
                } else {
                    replica.core().log.lock().request_flush();
                    shared.groups.activate(replica.group());
                }
            }
            self.sleep(POLL_INTERVAL).await?;
        }
    }

    async fn replace_wal_files(&self) -> Result<(), String> {
        self.check_not_stopping()?;
        let wal = &self.shared.wal;
        let first_clean_file =
            wal.start_erasure().await.map_err(|error| match error.is_resource_exhausted() {
                true => format!(
                    "three new WAL files must fit beside the disk's reserve: {}",
                    format_error_chain(&error)
                ),
                false => format_error_chain(&error),
            })?;
        // Most entries in the old files are now purged, which is cheaper than relocating them.
        self.purge_raft_logs().await?;
        match wal.release_files_below(first_clean_file).await.map_err(|error| format_error_chain(&error))? {
            true => Ok(()),
            false => Err("a file of the write-ahead log is still in use".to_owned()),
        }
    }

    /// Waits until the segments and replicas that have been removed so far have no files.
    async fn wait_for_deletions(&self) -> Result<(), String> {
        let shared = self.shared;
        let with_count = |replica: Arc<Replica>| {
            let count = replica.core().log.lock().log.replacement_count();
            (count, replica)
        };
        let mut pending: Vec<_> = shared.replicas.all_by_group().into_iter().map(with_count).collect();
        let is_done = || {
            pending.retain(|(count, replica)| {
                let reader = replica.core().log.reader();
                shared.is_open(replica)
                    && (reader.has_pending_deletions() || reader.has_segments_replaced_until(*count))
            });
            pending.is_empty() && locked(&shared.obsolete_replicas).is_empty()
        };
        self.wait_until("the deletion of segment files", is_done).await
    }

    async fn erase_linked_files(&self) -> Result<(), String> {
        let (shared, end) = (self.shared, self.shared.wal.oldest_existing_file());
        shared.wal_files.mark_released_below(end);
        let (disk, dir) = (shared.env.disk.clone(), data_dir_layout::quarantine_dir(&shared.root));
        let quarantined = shared.env.io.run(move || find_linked_files(&*disk, &dir)).await;
        let quarantined = quarantined.map_err(|error| format_error_chain(&error))?;
        let (mut from, mut result) = (0, Ok(()));
        if shared.wal_files.segments().iter().any(|segment| !segment.is_loaded()) {
            result = Err("the extent table of a segment is damaged or has not been read".to_owned());
        }
        loop {
            let files = shared.wal_files.next_linked(from..end, wal_file_cleaner::FILES_PER_STEP, |_| true);
            let Some(&last) = files.last() else { return result };
            from = last + 1;
            for references in wal_file_cleaner::collect_references(shared, files).await? {
                let file = references.file();
                let mut erased = self.erase_linked_file(references, &quarantined).await;
                self.check_not_stopping()?;
                if erased.is_err() {
                    // Retention may have removed one of its segments since the references were collected.
                    let current = wal_file_cleaner::collect_references(shared, [file].into()).await?.pop();
                    erased = OptionFuture::from(
                        current.map(|current| self.erase_linked_file(current, &quarantined)),
                    )
                    .await
                    .unwrap_or(Ok(()));
                }
                result = result.and(erased);
            }
        }
    }

    /// Skips the `quarantined` files, of which the quarantine may need any byte (I17).
    async fn erase_linked_file(
        &self,
        references: WalFileReferences,
        quarantined: &BTreeSet<u64>,
    ) -> Result<(), String> {
        let (shared, file) = (self.shared, references.file());
        // Its conversion removes the file, or leaves far fewer holes to punch.
        if references.segments_to_copy(shared.min_extent_bytes()).next().is_some() {
            return Err("old segments are still being converted".to_owned());
        }
        let writes_stamp = shared.metadata.image().feature_level >= feature_level::RECORD_ERASURE;
        match wal_file_cleaner::punch_holes(shared, references, HolePunchScope::AllBytes { writes_stamp })
            .await?
        {
            HolePunchOutcome::Done { holes } => {
                self.sleep(DELAY_PER_HOLE * u32::try_from(holes).unwrap_or(u32::MAX)).await
            }
            HolePunchOutcome::HasUnknownLink if quarantined.contains(&file) => Ok(()),
            HolePunchOutcome::HasUnknownLink => Err(format!(
                "WAL file {file} is also linked from a hard-linked copy of the data directory, or from a replica that is \
                 not open"
            )),
        }
    }

    async fn wait_until(&self, subject: &str, mut is_done: impl FnMut() -> bool) -> Result<(), String> {
        let deadline = Instant::now() + self.timeout;
        while !is_done() {
            if Instant::now() >= deadline {
                return Err(format!("timed out waiting for {subject}"));
            }
            self.sleep(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    async fn sleep(&self, duration: Duration) -> Result<(), String> {
        self.stop.run_until_cancelled(sleep(duration)).await;
        self.check_not_stopping()
    }

    fn check_not_stopping(&self) -> Result<(), String> {
        if self.stop.is_cancelled() { Err("the broker is stopping".to_owned()) } else { Ok(()) }
    }
}
