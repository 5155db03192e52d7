//! Deletes expired runs and the record files that no remaining run references.

use std::collections::{BTreeMap, BTreeSet};

use wire::api_error::ApiError;

use crate::file_naming;
use crate::manifest_format::RunManifest;
use crate::manifest_storage::{self, ManifestWithPath};
use crate::registry_file;
use crate::store::BackupStore;

/// Deletes the runs that are at least `retention_ms` older than `newest`, which is always kept. Returns the
/// number of deleted runs.
///
/// Manifests are deleted before their record files, so no manifest references a missing file. Files beyond
/// the end of the newest run are kept, because they may belong to a run in progress. While a remaining
/// run is unreadable or needs a key that the store lacks, its references are unknown, so only manifests are
/// deleted (I17).
///
/// # Errors
/// `BackupStore`, or `Conflict` if a concurrent run needs a deleted file. That run checks its files after
/// writing its manifest, and this function checks for new runs after deleting files, so at least one of them
/// detects the conflict.
pub(crate) async fn prune(
    store: &BackupStore,
    backup: &str,
    newest: &ManifestWithPath,
    retention_ms: u64,
) -> Result<usize, ApiError> {
    let cutoff_ms = newest.run.moment_ms.saturating_sub(i64::try_from(retention_ms).unwrap_or(i64::MAX));
    let mut names = manifest_storage::manifest_names(store, backup).await?;
    names.retain(|name| {
        !name.is_after(cutoff_ms) && format!("{}/{name}", file_naming::runs_dir(backup)) != newest.file
    });
    if names.is_empty() {
        return Ok(0);
    }
    for name in &names {
        store.remove(format!("{}/{name}", file_naming::runs_dir(backup))).await?;
    }
    let (runs, _) = manifest_storage::list_runs(store, backup).await?;
    if runs.len() < manifest_storage::manifest_names(store, backup).await?.len() {
        return Ok(names.len());
    }
    let (mut seen_manifests, mut referenced, mut schema_files) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for stored in runs {
        seen_manifests.insert(stored.file);
        schema_files.extend(stored.run.schemas.clone());
        for topic in &stored.run.topics {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let names = partition.files.iter().map(|file| file_naming::record_file_name(index, file));
                referenced.extend(names.map(|name| (topic.id.clone(), name)));
            }
        }
    }
    registry_file::prune(store, backup, &schema_files).await?;
    let end_offsets = end_offsets(&newest.run);
    for topic in store.list_dirs(file_naming::records_dir(backup)).await? {
        let topic_dir = file_naming::topic_dir(backup, &topic);
        for file in store.list_files(topic_dir.clone()).await? {
            let Some((partition, record_file)) = file_naming::parse_record_file_name(&file.name, file.bytes)
            else {
                continue;
            };
            let is_new =
                end_offsets.get(&(topic.as_str(), partition)).is_some_and(|end| record_file.end > *end);
            if !is_new && !referenced.contains(&(topic.clone(), file.name.clone())) {
                store.remove(format!("{topic_dir}/{}", file.name)).await?;
            }
        }
    }
    check_concurrent_runs(store, backup, &seen_manifests).await?;
    Ok(names.len())
}

/// Fails if a run that is not among `seen_manifests` needs a file that was deleted.
async fn check_concurrent_runs(
    store: &BackupStore,
    backup: &str,
    seen_manifests: &BTreeSet<String>,
) -> Result<(), ApiError> {
    for name in manifest_storage::manifest_names(store, backup).await? {
        if !seen_manifests.contains(&format!("{}/{name}", file_naming::runs_dir(backup))) {
            let concurrent_run = manifest_storage::read_run(store, backup, name).await;
            if !manifest_storage::is_corrupt(&concurrent_run) {
                manifest_storage::check_files_exist(store, backup, &concurrent_run?.run).await?;
            }
        }
    }
    Ok(())
}

fn end_offsets(run: &RunManifest) -> BTreeMap<(&str, u32), u64> {
    let mut end_offsets = BTreeMap::new();
    for topic in &run.topics {
        end_offsets.extend(
            (0..)
                .zip(&topic.partitions)
                .map(|(index, partition)| ((topic.id.as_str(), index), partition.end)),
        );
    }
    end_offsets
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use encryption::{RootKeys, generate_key_line, system_random};

    use super::*;
    use object_storage::MemoryStore;

    async fn save_empty_run(store: &BackupStore, moment_ms: i64) -> ManifestWithPath {
        let run = RunManifest { moment_ms, ..RunManifest::default() };
        manifest_storage::save_run(store, "nightly", run).await.unwrap()
    }

    #[tokio::test]
    async fn record_files_are_kept_while_a_run_needs_a_removed_key() {
        let inner = Arc::new(MemoryStore::default());
        let [old, new] = [(); 2].map(|()| {
            let keys = RootKeys::parse(generate_key_line(&system_random()).as_bytes()).unwrap();
            BackupStore::new(inner.clone(), Some(keys))
        });
        let file = format!("{}/0/0-1-0-0.batches", file_naming::topic_dir("nightly", "orders"));
        old.put(file.clone(), Bytes::from_static(b"file")).await.unwrap();
        save_empty_run(&old, 1_000).await;
        save_empty_run(&old, 5_000).await;
        let newest = save_empty_run(&new, 9_000).await;

        assert_eq!(prune(&new, "nightly", &newest, 6_000).await.unwrap(), 1);
        let (runs, key_errors) = manifest_storage::list_runs(&new, "nightly").await.unwrap();
        assert_eq!((runs.len(), key_errors.len()), (1, 1));
        assert!(old.get(&file).await.unwrap().is_some());

        assert_eq!(prune(&new, "nightly", &newest, 10).await.unwrap(), 1);
        assert!(old.get(&file).await.unwrap().is_none());
    }
}
