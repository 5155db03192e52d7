//! The background task that opens, fills and discards this broker's key index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use key_index::{KeyIndex, KeyIndexConfig, KeyIndexError, KeyIndexLocation, ReplicaKey};
use raft_store::data_dir_layout;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, PartitionIndex};
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, keys};

use super::index_state::{IndexedPrefix, KeyIndexStats};
use super::log_scan::KeySearchError;
use super::record_cache::RecordCache;
use crate::config::StorageMode;
use crate::partition::fetch::request_response_types::FetchResult;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::storage::disk_guard::DiskSpaceState;
use crate::runtime::{TaskSubject, WalDriver, format_error_chain};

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
            if indexed_replicas(&shared).is_empty() {
                discard(&shared).await;
                shared.key_index.replicas_changed.notified().await;
            } else if shared.disk_guard.rejects_produce() && !has_index_files(&shared).await {
                sleep(CHECK_INTERVAL).await;
            } else {
                let result = open_and_follow(&shared).await;
                discard(&shared).await;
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

/// Closes the index so that the next start can reuse it. The indexer must have stopped.
pub(crate) async fn close(shared: &PartitionManagerContext) {
    let Some(index) = shared.key_index.open.swap(None) else { return };
    if let Err(error) = shared.env.io.run(move || index.close()).await {
        tracing::warn!(
            error = format_error_chain(&error),
            "failed to save the key index; it will be rebuilt"
        );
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

fn replica_key(replica: &Replica) -> ReplicaKey {
    let (topic, image) = (replica.core().topic, replica.core().metadata.image());
    let partitions = image.topic_by_id(topic).map_or(1, |topic| topic.partitions.len());
    let partition_count = u32::try_from(partitions).unwrap_or(u32::MAX);
    ReplicaKey { topic: topic.0.as_u128(), replica: replica.id().0, partition_count }
}

fn indexed_replicas(shared: &PartitionManagerContext) -> BTreeMap<ReplicaKey, Arc<Replica>> {
    let is_indexed = |replica: &Arc<Replica>| {
        replica.cleanup_policy().has_key_index && !replica.core().deleted.load(Ordering::Relaxed)
    };
    let with_key = |replica: Arc<Replica>| (replica_key(&replica), replica);
    shared.replicas.all_by_group().into_iter().filter(is_indexed).map(with_key).collect()
}

/// Returns the directory of the index, or `None` if the broker's disk is not real, so that sled cannot use it.
fn location(shared: &PartitionManagerContext) -> Option<KeyIndexLocation> {
    let is_real = shared.storage.mode == StorageMode::Disk && shared.env.wal == WalDriver::Thread;
    let dir = data_dir_layout::key_index_dir(&shared.root);
    is_real.then(|| KeyIndexLocation { disk: shared.env.disk.clone(), dir })
}

async fn has_index_files(shared: &PartitionManagerContext) -> bool {
    let Some(KeyIndexLocation { disk, dir }) = location(shared) else { return false };
    shared.env.io.run(move || disk.exists(&dir)).await
}

/// Closes the index, if it is open, and deletes its files.
async fn discard(shared: &PartitionManagerContext) {
    let (index, location) = (shared.key_index.open.swap(None), location(shared));
    if index.is_none() && !has_index_files(shared).await {
        return;
    }
    shared.replicas.all_by_group().iter().for_each(|replica| _ = replica.core().indexed.send_replace(None));
    let discarded = shared.env.io.run(move || match (index, location) {
        (Some(index), _) => index.discard(),
        (None, Some(KeyIndexLocation { disk, dir })) => Ok(disk.remove_dir_all(&dir)?),
        (None, None) => Ok(()),
    });
    if let Err(error) = discarded.await {
        tracing::warn!(error = format_error_chain(&error), "failed to delete the key index");
    }
}

async fn open(shared: &PartitionManagerContext) -> Result<Arc<KeyIndex>, KeyIndexError> {
    let config =
        KeyIndexConfig { location: location(shared), cache_bytes: shared.storage.key_index_cache_bytes };
    let secret = shared.env.random.bytes();
    let index = Arc::new(shared.env.io.run(move || KeyIndex::open(config, secret)).await?);
    shared.key_index.open.store(Some(index.clone()));
    Ok(index)
}

/// Opens the index and keeps it current until no replica is indexed.
///
/// # Errors
/// The reason why the index must be discarded.
async fn open_and_follow(shared: &PartitionManagerContext) -> Result<(), String> {
    let describe = |error: KeyIndexError| format_error_chain(&error);
    let mut index = open(shared).await.map_err(describe)?;
    let records = Arc::new(RecordCache::new(shared.storage.key_index_cache_bytes));
    let opened = Instant::now();
    let mut replicas = assign_tables(shared, &index, &records).await.map_err(describe)?;
    let mut last_backlog = None;
    while !replicas.is_empty() {
        if index.has_failed() {
            return Err("the key index has failed".to_owned());
        } else if shared.disk_guard.space_state() == DiskSpaceState::Critical {
            return Err("the disk is almost full".to_owned());
        } else if opened.elapsed() > MIN_AGE_IF_BLOATED && index.size().is_bloated() {
            return Err("the key index files are much larger than the entries that they hold".to_owned());
        }
        let verification = disk::locked(&shared.key_index.verification).take();
        if let Some(response) = verification.filter(|_| location(shared).is_some()) {
            replicas.iter().for_each(|replica| _ = replica.core().indexed.send_replace(None));
            close(shared).await;
            index = open(shared).await.map_err(describe)?;
            replicas = assign_tables(shared, &index, &records).await.map_err(describe)?;
            _ = response.send(index.is_rebuilt());
        }
        let (has_progress, caught_up) = index_round(shared, &index, &replicas).await.map_err(describe)?;
        let wait = async {
            if has_progress && caught_up.len() < replicas.len() {
                last_backlog = Some(Instant::now());
                return tokio::task::yield_now().await;
            }
            let mut writes: FuturesUnordered<_> =
                caught_up.iter().map(|(replica, end)| replica.wait_readable(*end)).collect();
            tokio::select! {
                biased;
                Some(()) = writes.next() => linger(&caught_up, linger_delay(last_backlog)).await,
                () = sleep(CHECK_INTERVAL) => {}
            }
        };
        let has_changed = tokio::select! {
            biased;
            () = shared.key_index.replicas_changed.notified() => true,
            () = wait => false,
        };
        if has_changed {
            replicas = assign_tables(shared, &index, &records).await.map_err(describe)?;
        }
    }
    Ok(())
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

/// Gives every indexed replica a table, and returns those replicas.
async fn assign_tables(
    shared: &PartitionManagerContext,
    index: &Arc<KeyIndex>,
    records: &Arc<RecordCache>,
) -> Result<Vec<Arc<Replica>>, KeyIndexError> {
    let replicas = indexed_replicas(shared);
    records.retain_groups(&replicas.values().map(|replica| replica.group().0).collect());
    let ends: BTreeMap<ReplicaKey, u64> =
        replicas.iter().map(|(key, replica)| (*key, replica.last_stable_offset().0)).collect();
    // The index's lock waits for lookups that are reading from the disk.
    let task_index = index.clone();
    let tables = shared.env.io.run(move || task_index.assign_tables(&ends)).await?;
    let mut prefixes = BTreeMap::new();
    for (id, table) in tables {
        let prefix = IndexedPrefix {
            index: index.clone(),
            records: records.clone(),
            table: id,
            end: Offset(table.next_offset),
            partition_count: table.replica.partition_count,
            misplaced: table.misplaced,
        };
        prefixes.insert(table.replica, prefix);
    }
    for replica in shared.replicas.all_by_group() {
        replica.core().indexed.send_replace(prefixes.remove(&replica_key(&replica)));
    }
    Ok(replicas.into_values().collect())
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
            if shared.disk_guard.rejects_produce() {
                // The index still serves lookups, but must not take the remaining space from the logs.
                return Ok((false, Vec::new()));
            }
            let index = index.clone();
            shared.env.io.run(move || index.merge_buffer()).await?;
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

fn unindexed_start(replica: &Replica) -> Offset {
    let indexed_end = replica.core().indexed.borrow().as_ref().map_or(Offset(0), |indexed| indexed.end);
    indexed_end.max(replica.log_start())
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
