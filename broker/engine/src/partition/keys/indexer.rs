//! The background task that opens, fills and discards this broker's key index.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use key_index::{KeyIndex, KeyIndexError};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, PartitionIndex};
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, keys};

use super::index_files;
use super::index_state::{IndexedPrefix, KeyIndexStats};
use super::indexed_replicas::{indexed_replicas, unindexed_start};
use super::log_scan::KeySearchError;
use super::record_cache::RecordCache;
use super::table_assignment::TableAssignment;
use crate::partition::fetch::request_response_types::FetchResult;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::storage::disk_guard::DiskSpaceState;
use crate::runtime::{TaskSubject, format_error_chain};

/// Size of the records that are indexed in one step, before the next replica gets its turn.
const STEP_BYTES: usize = 1 << 20;
/// Delay between a write and its indexing, so that one step covers many writes. Lookups do not wait for it.
const LINGER: Duration = Duration::from_millis(10);
/// The delay for `BACKLOG_PERIOD` after a replica had more than one step to index. At such write rates,
/// `LINGER` alone could cause the lag at which writes are throttled.
const BACKLOG_LINGER: Duration = Duration::from_millis(1);
const BACKLOG_PERIOD: Duration = Duration::from_secs(1);
/// The delay is repeated up to this many times while every replica has fewer than `MIN_STEP_RECORDS` to index. Each
/// step needs a blocking thread, which costs more than the lookups' scans of so few records.
const MAX_LINGERS: u32 = 5;
const MIN_STEP_RECORDS: u64 = 48;
/// Interval between checks of the disk and of the index, and the backoff after a failed read of a log.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces `CHECK_INTERVAL` while a table waits for its log, or a full write buffer for its checkpoint.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which changes are saved although the write buffer is not full. It grows with the number of tables,
/// because each checkpoint lists them all.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const CHECKPOINT_INTERVAL_PER_TABLE: Duration = Duration::from_millis(10);
/// Backoff after the index could not be opened or was discarded.
const REOPEN_BACKOFF: Duration = Duration::from_secs(2);
/// Minimum age of an index that is discarded because of its size, so that rebuilding cannot become a loop.
const MIN_AGE_IF_BLOATED: Duration = Duration::from_secs(3600);

/// Runs until `stop` is cancelled. While no replica is indexed, it only waits for a notification.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let maintain = async {
        // Until all replicas are open, the tables of the missing ones would be dropped.
        drop(shared.ready.subscribe().wait_for(|ready| *ready).await);
        loop {
            let replicas = Vec::from_iter(indexed_replicas(&shared).into_values());
            let is_unused = replicas.is_empty();
            shared.key_index.replicas.send_replace(replicas);
            if is_unused {
                index_files::discard(&shared).await;
                shared.key_index.replicas_changed.notified().await;
            } else if shared.disk_guard.rejects_produce() && !index_files::exist(&shared).await {
                sleep(CHECK_INTERVAL).await;
            } else {
                let result = open_and_follow(&shared).await;
                index_files::discard(&shared).await;
                shared.tasks.failures().record("building the key index", TaskSubject::Broker, &result);
                if let Err(reason) = result {
                    tracing::warn!(reason, "discarded the key index");
                    shared.key_index.discards.fetch_add(1, Ordering::Relaxed);
                    sleep(REOPEN_BACKOFF).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = maintain => {}
    }
}

pub(crate) fn collect_stats(shared: &PartitionManagerContext) -> KeyIndexStats {
    let size = shared.key_index.get().map(|index| index.size()).unwrap_or_default();
    let lag =
        |replica: &Arc<Replica>| replica.last_stable_offset().0.saturating_sub(unindexed_start(replica).0);
    KeyIndexStats {
        entries: size.entries,
        disk_bytes: size.disk_bytes,
        lag_records: indexed_replicas(shared).values().map(lag).sum(),
        discards: shared.key_index.discards.load(Ordering::Relaxed),
    }
}

/// Opens the index and keeps it current until no replica is indexed.
///
/// # Errors
/// The reason why the index must be discarded.
async fn open_and_follow(shared: &PartitionManagerContext) -> Result<(), String> {
    let records = Arc::new(RecordCache::new(shared.storage.key_index_cache_bytes));
    let mut verification: Option<oneshot::Sender<bool>> = None;
    loop {
        let index = index_files::open(shared, verification.is_some()).await.map_err(describe)?;
        if let Some(response) = verification {
            // The repair is complete only when the stored manifest omits the lost runs.
            index_files::checkpoint(shared, &index).await.map_err(describe)?;
            _ = response.send(index.has_lost_runs());
        }
        verification = tokio::select! {
            biased;
            error = index_files::maintain(shared, &index) => return Err(describe(error)),
            requested = follow(shared, &index, &records) => requested?,
        };
        if verification.is_none() {
            return Ok(());
        }
        shared
            .replicas
            .all_by_group()
            .iter()
            .for_each(|replica| _ = replica.core().indexed.send_replace(None));
        index_files::close(shared).await;
    }
}

/// Indexes new records until no replica is indexed, or until a verification is requested, which it returns.
async fn follow(
    shared: &PartitionManagerContext,
    index: &Arc<KeyIndex>,
    records: &Arc<RecordCache>,
) -> Result<Option<oneshot::Sender<bool>>, String> {
    let (opened, mut tables) = (Instant::now(), TableAssignment::new(index.clone(), records.clone()));
    tables.update(shared).await.map_err(describe)?;
    let (mut last_backlog, mut last_checkpoint) = (None, opened);
    while tables.table_count() > 0 {
        if index.has_failed() {
            return Err("the key index has failed".to_owned());
        } else if shared.disk_guard.space_state() == DiskSpaceState::Critical {
            return Err("the disk is almost full".to_owned());
        }
        if let Some(response) = disk::locked(&shared.key_index.verification).take() {
            return Ok(Some(response));
        }
        tables.confirm(shared).await.map_err(describe)?;
        let table_count = u32::try_from(tables.table_count()).unwrap_or(u32::MAX);
        let interval = CHECKPOINT_INTERVAL + CHECKPOINT_INTERVAL_PER_TABLE * table_count;
        if last_checkpoint.elapsed() >= interval && !index.is_buffer_full() {
            index_files::checkpoint(shared, index).await.map_err(describe)?;
            last_checkpoint = Instant::now();
            if opened.elapsed() > MIN_AGE_IF_BLOATED && index.size().is_bloated {
                return Err("the key index files are much larger than the entries that they hold".to_owned());
            }
        }
        let (has_progress, caught_up) =
            index_round(shared, index, &tables.replicas).await.map_err(describe)?;
        let is_blocked = tables.has_unconfirmed() || index.is_buffer_full();
        let wait = async {
            if has_progress && caught_up.len() < tables.replicas.len() {
                last_backlog = Some(Instant::now());
                return tokio::task::yield_now().await;
            }
            let mut writes: FuturesUnordered<_> =
                caught_up.iter().map(|(replica, end)| replica.wait_readable(*end)).collect();
            tokio::select! {
                biased;
                Some(()) = writes.next() => linger(&caught_up, linger_delay(last_backlog)).await,
                () = sleep(if is_blocked { BLOCKED_CHECK_INTERVAL } else { CHECK_INTERVAL }) => {}
            }
        };
        let has_changed = tokio::select! {
            biased;
            () = shared.key_index.replicas_changed.notified() => true,
            () = wait => false,
        };
        if has_changed {
            tables.update(shared).await.map_err(describe)?;
        }
    }
    Ok(None)
}

fn describe(error: KeyIndexError) -> String {
    format_error_chain(&error)
}

fn linger_delay(last_backlog: Option<Instant>) -> Duration {
    if last_backlog.is_some_and(|at| at.elapsed() < BACKLOG_PERIOD) { BACKLOG_LINGER } else { LINGER }
}

/// Waits for more writes to the replicas, which are given with their indexed offsets.
async fn linger(replicas: &[(Arc<Replica>, Offset)], delay: Duration) {
    for _ in 0..MAX_LINGERS {
        sleep(delay).await;
        if replicas.iter().any(|(replica, end)| replica.last_stable_offset().0 >= end.0 + MIN_STEP_RECORDS) {
            return;
        }
    }
}

/// Runs one step for each replica that has unindexed records. Returns whether any step succeeded, and the
/// replicas that have caught up, with their indexed offsets.
async fn index_round(
    shared: &PartitionManagerContext,
    index: &Arc<KeyIndex>,
    replicas: &[Arc<Replica>],
) -> Result<(bool, Vec<(Arc<Replica>, Offset)>), KeyIndexError> {
    let (mut has_progress, mut caught_up) = (false, Vec::new());
    for replica in replicas {
        if index.is_buffer_full() {
            // The index still serves lookups, but must neither take the remaining space from the logs nor outrun its merges.
            let must_wait = shared.disk_guard.rejects_produce() || index.has_merge_backlog();
            if must_wait || !index_files::checkpoint(shared, index).await? {
                return Ok((false, Vec::new()));
            }
        }
        let committed_end = replica.last_stable_offset();
        if unindexed_start(replica) < committed_end {
            let result = index_step(replica).await;
            shared.tasks.failures().record("indexing keys", replica.group(), &result);
            match result {
                Ok(()) => has_progress = true,
                Err(error) => tracing::debug!(partition = %replica.name(), error, "failed to index records"),
            }
        }
        let end = unindexed_start(replica);
        caught_up.extend((end >= committed_end).then(|| (replica.clone(), end)));
    }
    Ok((has_progress, caught_up))
}

/// Indexes the next committed records of a replica. The error is the reason why it made no progress.
async fn index_step(replica: &Replica) -> Result<(), String> {
    let (core, from) = (replica.core(), unindexed_start(replica));
    let prefix = core.indexed.borrow().clone().ok_or("the replica has no table")?;
    if from < replica.local_start() {
        return Err("the remote segments have not been discarded yet".to_owned());
    }
    let fetched = replica.fetch(from, STEP_BYTES).await.map_err(|error| error.message)?;
    let (partition, had_misplaced) = (core.partition, prefix.misplaced.count_from(0) > 0);
    let compacted_end = core.log.lock().compaction.target.end;
    let advanced = core.io.run(move || index_batches(prefix, partition, from, &fetched, compacted_end)).await;
    let (advanced, misplaced_tombstone) = advanced.map_err(|error| error.to_string())?;
    if advanced.end == from {
        return Err("the log returned no records".to_owned());
    }
    if !had_misplaced && advanced.misplaced.count_from(0) > 0 {
        tracing::warn!(partition = %replica.name(), "found keys in the wrong partition for key lookups");
    }
    if let Some(offset) = misplaced_tombstone {
        if replica.misplaced_tombstone().is_none() {
            tracing::warn!(partition = %replica.name(), %offset, "a tombstone in the wrong partition deleted nothing");
        }
        *disk::locked(&core.misplaced_tombstone) = Some(offset);
    }
    core.indexed.send_replace(Some(advanced));
    Ok(())
}

/// Returns the advanced prefix, and the last misplaced tombstone in `fetched` that deleted nothing.
fn index_batches(
    prefix: IndexedPrefix,
    partition: PartitionIndex,
    from: Offset,
    fetched: &FetchResult,
    compacted_end: Offset,
) -> Result<(IndexedPrefix, Option<Offset>), KeySearchError> {
    let (mut changes, mut end) = (prefix.index.begin_changes(prefix.table), from);
    let mut has_misplaced_values = prefix.misplaced.count_from(fetched.log_start.0) > 0;
    let mut misplaced_tombstone = None;
    for batch in &fetched.batches {
        keys(batch, |record| {
            if let Some(key) = record.key.filter(|_| record.offset >= from) {
                let offset = (!record.is_tombstone).then_some(record.offset.0);
                if prefix.partition_count > 1 && partition_for_key(key, prefix.partition_count) != partition {
                    changes.push_misplaced(key, offset);
                    has_misplaced_values |= !record.is_tombstone;
                    // Compaction removes the value that a tombstone has deleted.
                    if !has_misplaced_values && record.offset >= compacted_end {
                        misplaced_tombstone = Some(record.offset);
                    }
                } else {
                    changes.push(key, offset);
                }
            }
        })?;
        end = BatchHeader::parse(batch)?.next_offset();
    }
    let misplaced = changes.commit(fetched.log_start.0..end.0)?.misplaced;
    Ok((IndexedPrefix { end, misplaced, ..prefix }, misplaced_tombstone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn linger_is_short_only_after_a_recent_backlog() {
        let last_backlog = Some(Instant::now());
        assert_eq!([None, last_backlog].map(linger_delay), [LINGER, BACKLOG_LINGER]);
        tokio::time::advance(BACKLOG_PERIOD).await;
        assert_eq!(linger_delay(last_backlog), LINGER);
    }
}
