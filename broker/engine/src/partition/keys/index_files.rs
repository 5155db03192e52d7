//! Opens, saves, merges and deletes the files of this broker's key index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use key_index::{KeyIndex, KeyIndexConfig, KeyIndexError, KeyIndexLocation, remove_manifest};
use raft_store::data_dir_layout;
use tokio::time::sleep;
use wire::collect_map::CollectMap;

use super::indexed_replicas::replica_key;
use super::log_anchor::read_anchor;
use crate::config::StorageMode;
use crate::partition::manager_context::PartitionManagerContext;
use crate::runtime::{DiskWork, TaskSubject, WalDriver, format_error_chain};

/// Backoff while disk space or file descriptors are exhausted.
const EXHAUSTION_BACKOFF: Duration = Duration::from_secs(1);
const REPAIRED: KeyIndexError = KeyIndexError::Corrupt("a repair has changed indexed records");

fn location(shared: &PartitionManagerContext) -> KeyIndexLocation {
    KeyIndexLocation {
        disk: shared.env.disk.clone(),
        dir: data_dir_layout::key_index_dir(&shared.root),
        has_database: shared.storage.mode == StorageMode::Disk && shared.env.wal == WalDriver::Thread,
    }
}

pub(super) async fn exist(shared: &PartitionManagerContext) -> bool {
    let KeyIndexLocation { disk, dir, .. } = location(shared);
    shared.env.io.run(move || disk.exists(&dir)).await
}

/// Opens the index, and retries for as long as disk space or file descriptors are exhausted.
pub(super) async fn open(
    shared: &PartitionManagerContext,
    verifies_all: bool,
) -> Result<Arc<KeyIndex>, KeyIndexError> {
    loop {
        let cache_bytes = shared.storage.key_index_cache_bytes;
        let config = KeyIndexConfig { location: location(shared), cache_bytes, verifies_all };
        let (secret, is_invalid) =
            (shared.env.random.bytes(), shared.key_index.is_invalid.load(Ordering::SeqCst));
        let job = stop_on_failed_sync(shared, move || {
            if is_invalid {
                remove_manifest(&config.location)?;
            }
            KeyIndex::open(config, secret)
        });
        let opened = shared.env.io.run(job).await;
        let Some(index) = record_result(shared, "opening the key index", opened)?.map(Arc::new) else {
            sleep(EXHAUSTION_BACKOFF).await;
            continue;
        };
        shared.key_index.open.store(Some(index.clone()));
        let was_invalidated = shared.key_index.is_invalid.swap(false, Ordering::SeqCst);
        return if was_invalidated && !is_invalid { Err(REPAIRED) } else { Ok(index) };
    }
}

/// Makes the indexed keys survive a restart. Returns false if disk space or file descriptors are exhausted.
pub(super) async fn checkpoint(
    shared: &PartitionManagerContext,
    index: &Arc<KeyIndex>,
) -> Result<bool, KeyIndexError> {
    let (index, replicas) = (index.clone(), shared.key_index.replicas.borrow().clone());
    let job = stop_on_failed_sync(shared, move || {
        let logs =
            BTreeMap::from_iter(replicas.iter().map(|replica| (replica_key(replica), &replica.core().log)));
        let changed = index.changed_replicas().into_iter();
        index.checkpoint(&changed.filter_map(|key| Some((key, read_anchor(logs.get(&key)?)?))).collect_map())
    });
    let saved = record_result(shared, "saving the key index", shared.env.io.run(job).await)?;
    shared.key_index.checkpointed.notify_one();
    Ok(saved.is_some())
}

/// A merge of this size runs whenever the broker accepts records, because indexing stops if runs pile up.
const SMALL_MERGE_BYTES: u64 = 32 << 20;

/// Merges and removes runs, in short jobs of the disk scheduler. Returns only an error that requires a new index.
pub(super) async fn maintain(shared: &PartitionManagerContext, index: &Arc<KeyIndex>) -> KeyIndexError {
    loop {
        let (index, may_write) = (index.clone(), !shared.disk_guard.rejects_produce());
        // Like the copy for a new replica, a large merge must never make the broker reject records.
        let spare_bytes = shared.disk_guard.space_for_new_replicas().unwrap_or(u64::MAX);
        let free_bytes = if may_write { spare_bytes.max(SMALL_MERGE_BYTES) } else { 0 };
        let step = shared
            .env
            .disk_scheduler
            .run(DiskWork::Compaction, stop_on_failed_sync(shared, move || index.maintain(free_bytes)));
        match record_result(shared, "merging the key index", step.await) {
            Ok(Some(true)) => tokio::task::yield_now().await,
            Ok(Some(false)) if may_write => shared.key_index.checkpointed.notified().await,
            Ok(_) => sleep(EXHAUSTION_BACKOFF).await,
            Err(error) => return error,
        }
    }
}

/// Saves and closes the index. The indexer must not be running.
pub(crate) async fn close(shared: &PartitionManagerContext) {
    let Some(index) = shared.key_index.get() else { return };
    if let Err(error) = checkpoint(shared, &index).await {
        tracing::warn!(error = format_error_chain(&error), "failed to save the key index");
    }
    shared.env.io.run(move || index.close()).await;
    shared.key_index.open.store(None);
}

/// Closes the index, if it is open, and deletes its files.
pub(super) async fn discard(shared: &PartitionManagerContext) {
    let (index, location) = (shared.key_index.open.swap(None), location(shared));
    if index.is_none() && !exist(shared).await {
        return;
    }
    shared.replicas.all_by_group().iter().for_each(|replica| _ = replica.core().indexed.send_replace(None));
    let job = stop_on_failed_sync(shared, move || match index {
        Some(index) => index.discard(),
        None => remove_manifest(&location).and_then(|()| Ok(location.disk.remove_dir_all(&location.dir)?)),
    });
    if let Err(error) = shared.env.io.run(job).await {
        tracing::warn!(error = format_error_chain(&error), "failed to delete the key index");
    }
}

/// Has the index rebuilt, also after a crash, because a repair changes indexed records. The index need not be open.
pub(crate) async fn invalidate(shared: &PartitionManagerContext) -> Result<(), KeyIndexError> {
    // An `open` in progress may already have read the manifest.
    shared.key_index.is_invalid.store(true, Ordering::SeqCst);
    let (index, location) = (shared.key_index.get(), location(shared));
    let job = stop_on_failed_sync(shared, move || match index {
        Some(index) => index.invalidate(&REPAIRED),
        None => remove_manifest(&location),
    });
    shared.env.io.run(job).await
}

/// Turns a transient error into `None`, and reports it in health if it lasts.
fn record_result<T>(
    shared: &PartitionManagerContext,
    task: &'static str,
    result: Result<T, KeyIndexError>,
) -> Result<Option<T>, KeyIndexError> {
    match result {
        Ok(value) => {
            shared.tasks.failures().clear(task, TaskSubject::Broker);
            Ok(Some(value))
        }
        Err(error) if error.is_transient() => {
            shared.tasks.failures().record(
                task,
                TaskSubject::Broker,
                &Err::<(), _>(format_error_chain(&error)),
            );
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Wraps a job, so that a failed sync stops the broker (I3) even if the caller no longer waits for the result.
fn stop_on_failed_sync<T, F: FnOnce() -> Result<T, KeyIndexError>>(
    shared: &PartitionManagerContext,
    job: F,
) -> impl FnOnce() -> Result<T, KeyIndexError> + use<T, F> {
    let fatal = shared.env.fatal.clone();
    move || {
        job().inspect_err(|error| {
            if let KeyIndexError::Disk(error) = error {
                fatal.stop_on_failed_sync(error);
            }
        })
    }
}
