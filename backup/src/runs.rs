//! Lists, reads and writes the run manifests of a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::time_text;

use crate::layout::{self, RunName};
use crate::manifest::{FORMAT, Run, TopicCopy};
use crate::store::{Store, StoreError};

/// Maximum number of concurrent requests to the store.
const AT_ONCE: usize = 8;

/// A run manifest together with its path in the store.
#[derive(Debug, Clone)]
pub struct KeptRun {
    /// Path of the manifest, relative to the store's root.
    pub file: String,
    /// The parsed manifest.
    pub run: Arc<Run>,
}

/// Summary of one backup in a store.
#[derive(Debug, Clone)]
pub struct Listed {
    /// Name of the backup.
    pub name: String,
    /// Number of runs.
    pub runs: usize,
    /// Time of the first run, in Unix milliseconds.
    pub first_ms: i64,
    /// The manifest of the latest readable run.
    pub last: Arc<Run>,
}

/// Lists the backups in a store that have at least one readable run.
///
/// # Errors
/// `BackupStore`.
pub async fn list(store: &dyn Store) -> Result<Vec<Listed>, ApiError> {
    let mut listed = Vec::new();
    for name in
        store.folders(String::new()).await?.into_iter().filter(|name| layout::check_name(name).is_ok())
    {
        let names = names(store, &name).await?;
        let (Some(first), Some(last)) = (names.first(), newest(store, &name).await?) else { continue };
        let first = read(store, &name, first.clone()).await;
        // If the first manifest is corrupt, use the time of the latest run.
        let first_ms = if is_damaged(&first) { last.run.moment_ms } else { first?.run.moment_ms };
        listed.push(Listed { name, runs: names.len(), first_ms, last: last.run });
    }
    Ok(listed)
}

/// Returns the completed, readable runs of a backup, oldest first.
///
/// # Errors
/// `UnknownBackup` if the backup has no runs; `BackupStore`.
pub async fn runs(store: &dyn Store, backup: &str) -> Result<Vec<KeptRun>, ApiError> {
    let names = names(store, backup).await?;
    if names.is_empty() {
        return Err(unknown(store, backup));
    }
    let read = stream::iter(names).map(|name| read(store, backup, name)).buffered(AT_ONCE);
    read.filter(|read| std::future::ready(!is_damaged(read))).try_collect().await
}

/// Returns true if a read failed because of a corrupt manifest. Callers skip such runs, and `verify` reports
/// them.
pub(crate) fn is_damaged<T>(read: &Result<T, ApiError>) -> bool {
    read.as_ref().is_err_and(|error| error.code == ErrorCode::DamagedBackup)
}

/// Returns the name of the topic's first record file that is missing or has the wrong size.
pub(crate) async fn unfit(
    store: &dyn Store,
    backup: &str,
    topic: &TopicCopy,
) -> Result<Option<String>, ApiError> {
    let there = store.files(layout::topic(backup, &topic.id)).await?;
    let there: BTreeMap<String, u64> = there.into_iter().map(|file| (file.name, file.bytes)).collect();
    let needed = (0..).zip(&topic.partitions).flat_map(|(index, copy)| {
        copy.files.iter().map(move |file| (layout::records(index, file), file.bytes))
    });
    Ok(needed.into_iter().find(|(name, bytes)| there.get(name) != Some(bytes)).map(|(name, _)| name))
}

/// Fails if a record file of the run is missing or has the wrong size. A concurrent run may have pruned it.
pub(crate) async fn all_there(store: &dyn Store, backup: &str, run: &Run) -> Result<(), ApiError> {
    let each = run.topics.iter().map(|topic| async move {
        let Some(gone) = unfit(store, backup, topic).await? else { return Ok(()) };
        let of = time_text(run.moment_ms);
        let message = format!("the run taken at {of} is missing file {gone} of topic {:?}", topic.name);
        Err(ApiError::new(ErrorCode::Conflict, message)
            .reason(
                "two runs of the same backup were active at the same time, and one of them deleted old \
                 restore points",
            )
            .hint("run the backup again, with only one run active at a time"))
    });
    stream::iter(each).buffer_unordered(AT_ONCE).try_collect().await
}

/// Returns the latest readable run, or `None` if there is none.
pub(crate) async fn newest(store: &dyn Store, backup: &str) -> Result<Option<KeptRun>, ApiError> {
    for name in names(store, backup).await?.into_iter().rev() {
        let read = read(store, backup, name).await;
        if !is_damaged(&read) {
            return read.map(Some);
        }
    }
    Ok(None)
}

/// Writes the manifest if all its record files exist. From then on the run can be restored, and other runs do
/// not prune its files.
pub(crate) async fn keep(store: &dyn Store, backup: &str, run: Run) -> Result<KeptRun, ApiError> {
    all_there(store, backup, &run).await?;
    let content = serde_json::to_vec(&run).map_err(|error| {
        ApiError::new(ErrorCode::Internal, format!("failed to serialize the manifest: {error}"))
    })?;
    let file = format!("{}/{}", layout::runs(backup), RunName::new(run.moment_ms, &content));
    store.put(file.clone(), Bytes::from(content)).await?;
    // A concurrent prune that started before the manifest was written may have deleted some of its files.
    if let Err(error) = all_there(store, backup, &run).await {
        if error.code == ErrorCode::Conflict {
            store.remove(file).await?;
        }
        return Err(error);
    }
    Ok(KeptRun { file, run: Arc::new(run) })
}

pub(crate) async fn names(store: &dyn Store, backup: &str) -> Result<Vec<RunName>, ApiError> {
    layout::check_name(backup)?;
    let files = store.files(layout::runs(backup)).await?;
    let mut names: Vec<RunName> = files.iter().filter_map(|file| RunName::read(&file.name)).collect();
    names.sort();
    Ok(names)
}

pub(crate) async fn read(store: &dyn Store, backup: &str, name: RunName) -> Result<KeptRun, ApiError> {
    let file = format!("{}/{name}", layout::runs(backup));
    let content = store.get(file.clone()).await.map_err(|error| match error {
        StoreError::Missing(_) => damaged(&file, "the file no longer exists"),
        error => error.into(),
    })?;
    if crc32c::crc32c(&content) != name.crc() {
        return Err(damaged(&file, "checksum mismatch"));
    }
    let run: Run = serde_json::from_slice(&content).map_err(|error| damaged(&file, &error.to_string()))?;
    if run.format > FORMAT {
        let message = format!("{file} was written by a newer version of Altair");
        return Err(
            ApiError::new(ErrorCode::UnsupportedVersion, message).hint("use that version or a newer one")
        );
    }
    Ok(KeptRun { file, run: Arc::new(run) })
}

/// The error for a backup name that has no runs.
pub(crate) fn unknown(store: &dyn Store, backup: &str) -> ApiError {
    let message = format!("backup {backup:?} does not exist at {}", store.place());
    ApiError::new(ErrorCode::UnknownBackup, message)
}

pub(crate) fn damaged(file: &str, why: &str) -> ApiError {
    ApiError::new(ErrorCode::DamagedBackup, format!("backup file {file} is unusable")).reason(why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{FileCopy, PartitionCopy};
    use crate::prune::prune;
    use crate::store::tests::Memory;

    /// Writes one record file and returns the manifest of a run with a single topic that references it.
    async fn run(store: &Memory, topic: &str, moment_ms: i64) -> Run {
        let file = FileCopy { first: 0, end: 1, bytes: 4, crc: 0, tail: 0 };
        let name = format!("{}/{}", layout::topic("nightly", topic), layout::records(0, &file));
        store.put(name, Bytes::from_static(b"file")).await.unwrap();
        let partition = PartitionCopy { start: 0, end: 1, files: vec![file], ..PartitionCopy::default() };
        let (name, id) = (topic.to_owned(), topic.to_owned());
        let topics = vec![TopicCopy { name, id, partitions: vec![partition], ..TopicCopy::default() }];
        Run { moment_ms, topics, ..Run::default() }
    }

    /// Goal: when two runs are concurrent, one of them detects that files were pruned. Method: inject the
    /// other run's operation in the middle of the first run.
    #[tokio::test]
    async fn a_run_without_its_files_is_not_kept() {
        let store = Memory::default();
        let orders = run(&store, "orders", 1_000).await;
        store.when("put nightly/runs", "remove nightly/records/orders");
        let lost = keep(&store, "nightly", orders).await.unwrap_err();
        assert_eq!(lost.code, ErrorCode::Conflict, "{lost:?}");
        assert_eq!(names(&store, "nightly").await.unwrap(), []);

        keep(&store, "nightly", run(&store, "orders", 1_000).await).await.unwrap();
        let bills = keep(&store, "nightly", run(&store, "bills", 9_000).await).await.unwrap();
        let late = run(&store, "orders", 9_001).await;
        let content = serde_json::to_vec(&late).unwrap();
        let name = format!("{}/{}", layout::runs("nightly"), RunName::new(late.moment_ms, &content));
        store.when(
            "remove nightly/records/orders",
            &format!("put {name} {}", String::from_utf8_lossy(&content)),
        );
        let lost = prune(&store, "nightly", &bills, 10).await.unwrap_err();
        assert_eq!(lost.code, ErrorCode::Conflict, "{lost:?}");
    }
}
