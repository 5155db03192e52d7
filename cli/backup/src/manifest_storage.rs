//! Lists, reads and writes the run manifests of a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use encryption::sealed;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::place::time_text;

use crate::file_naming::{self, ManifestName};
use crate::manifest_format::{FORMAT_VERSION, RunManifest, TopicBackup};
use crate::store::{BackupStore, check_key, corrupt_file_error, name_checksum};

/// Maximum number of concurrent requests to the store.
const MAX_CONCURRENT_READS: usize = 8;

/// A run manifest together with its path in the store.
#[derive(Debug, Clone)]
pub struct ManifestWithPath {
    /// Path of the manifest, relative to the store's root.
    pub file: String,
    /// The parsed manifest.
    pub run: Arc<RunManifest>,
}

/// Summary of one backup in a store.
#[derive(Debug, Clone)]
pub struct BackupSummary {
    /// Name of the backup.
    pub name: String,
    /// Number of runs.
    pub runs: usize,
    /// Time of the first run, in Unix milliseconds.
    pub first_ms: i64,
    /// The manifest of the latest readable run.
    pub last: Arc<RunManifest>,
}

/// Lists the backups in a store that have at least one readable run. Also returns a `BackupKey` error for each
/// backup that the store's keys do not fit.
///
/// # Errors
/// `BackupStore`.
pub async fn list_backups(store: &BackupStore) -> Result<(Vec<BackupSummary>, Vec<ApiError>), ApiError> {
    let (mut summaries, mut key_errors) = (Vec::new(), Vec::new());
    for name in store
        .list_dirs(String::new())
        .await?
        .into_iter()
        .filter(|name| file_naming::validate_name(name).is_ok())
    {
        let names = manifest_names(store, &name).await?;
        let last = match latest_run(store, &name).await {
            Err(error) if error.code == ErrorCode::BackupKey => {
                key_errors.push(error);
                continue;
            }
            last => last?,
        };
        let (Some(first), Some(last)) = (names.first(), last) else { continue };
        let first_ms = match read_run(store, &name, first.clone()).await {
            // If the first manifest is unreadable, use the time of the latest run.
            Err(error) if matches!(error.code, ErrorCode::DamagedBackup | ErrorCode::BackupKey) => {
                last.run.moment_ms
            }
            first => first?.run.moment_ms,
        };
        summaries.push(BackupSummary { name, runs: names.len(), first_ms, last: last.run });
    }
    Ok((summaries, key_errors))
}

/// Returns the completed, readable runs of a backup, oldest first. Also returns a `BackupKey` error for
/// each run that the store's keys do not fit.
///
/// # Errors
/// `UnknownBackup` if the backup has no runs; `BackupStore`.
pub async fn list_runs(
    store: &BackupStore,
    backup: &str,
) -> Result<(Vec<ManifestWithPath>, Vec<ApiError>), ApiError> {
    let names = manifest_names(store, backup).await?;
    if names.is_empty() {
        return Err(unknown_backup_error(store, backup));
    }
    let mut results =
        stream::iter(names).map(|name| read_run(store, backup, name)).buffered(MAX_CONCURRENT_READS);
    let (mut runs, mut key_errors) = (Vec::new(), Vec::new());
    while let Some(result) = results.next().await {
        match result {
            Err(error) if error.code == ErrorCode::BackupKey => key_errors.push(error),
            result if is_corrupt(&result) => {}
            result => runs.push(result?),
        }
    }
    Ok((runs, key_errors))
}

/// Returns true if a read failed because of a corrupt manifest. Callers skip such runs, and `verify` reports
/// them.
pub(crate) fn is_corrupt<T>(result: &Result<T, ApiError>) -> bool {
    result.as_ref().is_err_and(|error| error.code == ErrorCode::DamagedBackup)
}

/// Returns the name of the topic's first record file that is missing or has the wrong size. Fails if the store
/// lacks the key of a file.
pub(crate) async fn find_bad_file(
    store: &BackupStore,
    backup: &str,
    topic: &TopicBackup,
) -> Result<Option<String>, ApiError> {
    let topic_dir = file_naming::topic_dir(backup, &topic.id);
    for (index, partition) in (0..).zip(&topic.partitions) {
        for file in &partition.files {
            check_key(
                store,
                &format!("{topic_dir}/{}", file_naming::record_file_name(index, file)),
                file.key,
            )?;
        }
    }
    let existing = store.list_files(topic_dir).await?;
    let existing: BTreeMap<String, u64> =
        existing.into_iter().map(|file| (file.name, file.bytes)).collect_map();
    let needed = (0..).zip(&topic.partitions).flat_map(|(index, partition)| {
        partition.files.iter().map(move |file| (file_naming::record_file_name(index, file), file.bytes))
    });
    Ok(needed.into_iter().find(|(name, bytes)| existing.get(name) != Some(bytes)).map(|(name, _)| name))
}

/// Fails if a file of the run is missing or has the wrong size. A concurrent run may have pruned it.
pub(crate) async fn check_files_exist(
    store: &BackupStore,
    backup: &str,
    run: &RunManifest,
) -> Result<(), ApiError> {
    if let Some(name) = &run.schemas
        && !store.list_files(file_naming::schemas_dir(backup)).await?.iter().any(|file| file.name == *name)
    {
        let message = format!("the restore point of {} is missing its schemas", time_text(run.moment_ms));
        return Err(ApiError::new(ErrorCode::Conflict, message)
            .hint("run the backup again, with only one run active at a time"));
    }
    let checks = run.topics.iter().map(|topic| async move {
        let Some(missing) = find_bad_file(store, backup, topic).await? else { return Ok(()) };
        let run_time = time_text(run.moment_ms);
        let message =
            format!("the restore point of {run_time} is missing file {missing} of topic {:?}", topic.name);
        Err(ApiError::new(ErrorCode::Conflict, message)
            .reason(
                "two runs of the same backup were active at the same time, and one of them deleted old \
                 restore points, or the store has lost the file",
            )
            .hint("run the backup again, with only one run active at a time"))
    });
    stream::iter(checks).buffer_unordered(MAX_CONCURRENT_READS).try_collect().await
}

/// Returns the latest readable run, or `None` if there is none.
pub(crate) async fn latest_run(
    store: &BackupStore,
    backup: &str,
) -> Result<Option<ManifestWithPath>, ApiError> {
    for name in manifest_names(store, backup).await?.into_iter().rev() {
        let result = read_run(store, backup, name).await;
        if !is_corrupt(&result) {
            return result.map(Some);
        }
    }
    Ok(None)
}

/// Writes the manifest if all its record files exist. From then on the run can be restored, and other runs do
/// not prune its files.
pub(crate) async fn save_run(
    store: &BackupStore,
    backup: &str,
    run: RunManifest,
) -> Result<ManifestWithPath, ApiError> {
    check_files_exist(store, backup, &run).await?;
    let content = serde_json::to_vec(&run).map_err(|error| {
        ApiError::new(ErrorCode::Internal, format!("failed to serialize the manifest: {error}"))
    })?;
    let name = ManifestName::new(run.moment_ms, name_checksum(store, crc32c::crc32c(&content)));
    let file = format!("{}/{name}", file_naming::runs_dir(backup));
    let content = Bytes::from(content);
    store.put(file.clone(), content.clone()).await?;
    // The caller may delete all older runs next (I17).
    if store.get(&file).await? != Some(content) {
        return Err(ApiError::new(
            ErrorCode::BackupStore,
            format!("cannot write {file} at {}", store.location()),
        )
        .reason("the store reported success without storing it"));
    }
    // A concurrent prune that started before the manifest was written may have deleted some of its files.
    if let Err(error) = check_files_exist(store, backup, &run).await {
        if error.code == ErrorCode::Conflict {
            store.remove(file).await?;
        }
        return Err(error);
    }
    Ok(ManifestWithPath { file, run: Arc::new(run) })
}

pub(crate) async fn manifest_names(store: &BackupStore, backup: &str) -> Result<Vec<ManifestName>, ApiError> {
    file_naming::validate_name(backup)?;
    let files = store.list_files(file_naming::runs_dir(backup)).await?;
    let mut names: Vec<ManifestName> =
        files.iter().filter_map(|file| ManifestName::parse(&file.name)).collect();
    names.sort();
    Ok(names)
}

pub(crate) async fn read_run(
    store: &BackupStore,
    backup: &str,
    name: ManifestName,
) -> Result<ManifestWithPath, ApiError> {
    let file = format!("{}/{name}", file_naming::runs_dir(backup));
    let content =
        store.get(&file).await?.ok_or_else(|| corrupt_file_error(&file, "the file no longer exists"))?;
    // An encrypted store has authenticated the content together with the name.
    if store.keys().is_none() && crc32c::crc32c(&content) != name.crc() {
        check_key(store, &file, sealed::key_id(&content).ok().map(|key| key.0))?;
        return Err(corrupt_file_error(&file, "checksum mismatch"));
    }
    let run: RunManifest =
        serde_json::from_slice(&content).map_err(|error| corrupt_file_error(&file, &error.to_string()))?;
    if run.format > FORMAT_VERSION {
        let message = format!("{file} was written by a newer version of Altair");
        return Err(
            ApiError::new(ErrorCode::UnsupportedVersion, message).hint("use that version or a newer one")
        );
    }
    Ok(ManifestWithPath { file, run: Arc::new(run) })
}

/// The error for a backup name that has no runs.
pub(crate) fn unknown_backup_error(store: &BackupStore, backup: &str) -> ApiError {
    let message = format!("backup {backup:?} does not exist at {}", store.location());
    ApiError::new(ErrorCode::UnknownBackup, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest_format::{PartitionBackup, RecordFileMetadata};
    use crate::prune::prune;
    use object_storage::MemoryStore;

    /// Writes one record file and returns the manifest of a run with a single topic that references it.
    async fn run(store: &BackupStore, topic: &str, moment_ms: i64) -> RunManifest {
        let file = RecordFileMetadata { first: 0, end: 1, bytes: 4, crc: 0, tail: 0, key: None };
        let name = format!(
            "{}/{}",
            file_naming::topic_dir("nightly", topic),
            file_naming::record_file_name(0, &file)
        );
        store.put(name, Bytes::from_static(b"file")).await.unwrap();
        let partition = PartitionBackup { start: 0, end: 1, files: vec![file], ..PartitionBackup::default() };
        let (name, id) = (topic.to_owned(), topic.to_owned());
        let topics = vec![TopicBackup { name, id, partitions: vec![partition], ..TopicBackup::default() }];
        RunManifest { moment_ms, topics, ..RunManifest::default() }
    }

    #[tokio::test]
    async fn file_that_would_be_too_large_to_read_is_not_written() {
        let store = BackupStore::new(Arc::new(MemoryStore::default()), None);
        let error =
            store.put("nightly/runs/large".into(), vec![0; (256 << 20) + 1].into()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::RequestTooLarge);
        assert!(store.list_files("nightly".into()).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn run_fails_if_the_store_drops_its_manifest() {
        let objects = Arc::new(MemoryStore::default());
        let store = BackupStore::new(objects.clone(), None);
        objects.inject_after("put nightly/runs", "remove nightly/runs");
        let error = save_run(&store, "nightly", run(&store, "orders", 1_000).await).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::BackupStore, "{error:?}");
    }

    #[tokio::test]
    async fn files_of_a_run_are_kept_while_its_manifest_is_unreadable() {
        let store = BackupStore::new(Arc::new(MemoryStore::default()), None);
        let save = async |topic, ms| save_run(&store, "nightly", run(&store, topic, ms).await).await.unwrap();
        save("expired", 1_000).await;
        let (unreadable, newest) = (save("orders", 8_000).await, save("bills", 9_000).await);
        store.put(unreadable.file, "Down for maintenance".into()).await.unwrap();
        assert_eq!(prune(&store, "nightly", &newest, 5_000).await.unwrap(), 1);
        check_files_exist(&store, "nightly", &unreadable.run).await.unwrap();
        assert_eq!(prune(&store, "nightly", &newest, 10).await.unwrap(), 1);
        check_files_exist(&store, "nightly", &unreadable.run).await.unwrap_err();
    }

    /// Goal: when two runs are concurrent, one of them detects that files were pruned. Method: inject the
    /// other run's operation in the middle of the first run.
    #[tokio::test]
    async fn run_with_pruned_files_fails_with_conflict() {
        let objects = std::sync::Arc::new(MemoryStore::default());
        let store = BackupStore::new(objects.clone(), None);
        let orders = run(&store, "orders", 1_000).await;
        objects.inject_after("put nightly/runs", "remove nightly/records/orders");
        let error = save_run(&store, "nightly", orders).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict, "{error:?}");
        assert_eq!(manifest_names(&store, "nightly").await.unwrap(), []);

        save_run(&store, "nightly", run(&store, "orders", 1_000).await).await.unwrap();
        let bills = save_run(&store, "nightly", run(&store, "bills", 9_000).await).await.unwrap();
        let late = run(&store, "orders", 9_001).await;
        let content = serde_json::to_vec(&late).unwrap();
        let name = format!(
            "{}/{}",
            file_naming::runs_dir("nightly"),
            ManifestName::new(late.moment_ms, crc32c::crc32c(&content))
        );
        objects.inject_after(
            "remove nightly/records/orders",
            &format!("put {name} {}", String::from_utf8_lossy(&content)),
        );
        let error = prune(&store, "nightly", &bills, 10).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict, "{error:?}");
    }
}
