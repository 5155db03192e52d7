//! Deletes expired runs and the record files that no remaining run references.

use std::collections::{BTreeMap, BTreeSet};

use wire::api_error::ApiError;

use crate::layout;
use crate::manifest::Run;
use crate::runs::{self, KeptRun};
use crate::store::Store;

/// Deletes the runs that are at least `retention_ms` older than `newest`, which is always kept. Returns the
/// number of deleted runs.
///
/// Manifests are deleted before their record files, so no manifest references a missing file. Files beyond
/// the end of the newest run are kept, because they may belong to a run in progress.
///
/// # Errors
/// `BackupStore`, or `Conflict` if a concurrent run needs a deleted file. That run checks its files after
/// writing its manifest, and this function checks for new runs after deleting files, so at least one of them
/// detects the conflict.
pub(crate) async fn prune(
    store: &dyn Store,
    backup: &str,
    newest: &KeptRun,
    keep_ms: u64,
) -> Result<usize, ApiError> {
    let since_ms = newest.run.moment_ms.saturating_sub(i64::try_from(keep_ms).unwrap_or(i64::MAX));
    let mut names = runs::names(store, backup).await?;
    names
        .retain(|name| !name.is_after(since_ms) && format!("{}/{name}", layout::runs(backup)) != newest.file);
    if names.is_empty() {
        return Ok(0);
    }
    for name in &names {
        store.remove(format!("{}/{name}", layout::runs(backup))).await?;
    }
    let (mut known, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for kept in runs::runs(store, backup).await? {
        known.insert(kept.file);
        for topic in &kept.run.topics {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let names = partition.files.iter().map(|file| layout::records(index, file));
                needed.extend(names.map(|name| (topic.id.clone(), name)));
            }
        }
    }
    let ends = ends(&newest.run);
    for topic in store.folders(layout::all_records(backup)).await? {
        let folder = layout::topic(backup, &topic);
        for file in store.files(folder.clone()).await? {
            let Some((partition, copy)) = layout::read_records(&file.name, file.bytes) else { continue };
            let is_new = ends.get(&(topic.as_str(), partition)).is_some_and(|end| copy.end > *end);
            if !is_new && !needed.contains(&(topic.clone(), file.name.clone())) {
                store.remove(format!("{folder}/{}", file.name)).await?;
            }
        }
    }
    for name in runs::names(store, backup).await? {
        if !known.contains(&format!("{}/{name}", layout::runs(backup))) {
            let made = runs::read(store, backup, name).await;
            if !runs::is_damaged(&made) {
                runs::all_there(store, backup, &made?.run).await?;
            }
        }
    }
    Ok(names.len())
}

fn ends(run: &Run) -> BTreeMap<(&str, u32), u64> {
    let mut ends = BTreeMap::new();
    for topic in &run.topics {
        ends.extend((0..).zip(&topic.partitions).map(|(index, copy)| ((topic.id.as_str(), index), copy.end)));
    }
    ends
}
