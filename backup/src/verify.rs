//! Verifies a backup by reading all its files, and reports each one that is missing or corrupt.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::layout;
use crate::manifest::{FileCopy, PartitionCopy, Run};
use crate::progress::Progress;
use crate::runs;
use crate::store::Store;
use crate::write::Source;

/// Number of files that are read concurrently. Limits memory use.
const AT_ONCE: usize = 4;

/// The result of verifying a backup.
#[derive(Debug, Clone, Default)]
pub struct Verified {
    /// Number of readable runs.
    pub runs: usize,
    /// Number of record files that these runs reference.
    pub files: usize,
    /// Total size of these files, in bytes.
    pub bytes: u64,
    /// The problems found. If empty, every run can be restored.
    pub faults: Vec<Fault>,
}

/// A backup file that is missing, corrupt or unsupported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Path of the file, relative to the store's root.
    pub file: String,
    /// Description of the problem.
    pub reason: String,
}

/// Record files by topic directory and partition index.
type Needed = BTreeMap<(String, u32), BTreeMap<String, FileCopy>>;

/// Verifies all run manifests of a backup and every record file that they reference.
///
/// # Errors
/// `UnknownBackup`, or `BackupStore` if the store cannot be read. Corrupt files are reported in the result,
/// not as errors.
pub async fn verify(store: &dyn Store, backup: &str, progress: &Progress) -> Result<Verified, ApiError> {
    let names = runs::names(store, backup).await?;
    if names.is_empty() {
        return Err(runs::unknown(store, backup));
    }
    let (mut verified, mut needed) = (Verified::default(), Needed::new());
    for name in names {
        let file = format!("{}/{name}", layout::runs(backup));
        match runs::read(store, backup, name).await {
            Ok(kept) => {
                verified.runs += 1;
                verified.faults.extend(collect(backup, &file, &kept.run, &mut needed));
            }
            Err(error) => verified.faults.push(fault(&file, error)?),
        }
    }
    let files = needed.values().flat_map(BTreeMap::values);
    verified.files = files.clone().count();
    verified.bytes = files.clone().map(|file| file.bytes).sum();
    progress.want(files.map(|file| file.end - file.first).sum());
    let checks = needed.iter().flat_map(|((folder, index), files)| {
        files.values().map(move |file| async move {
            let source = Source { store, folder, index: *index, progress };
            let checked = source.read(file).await;
            progress.add(file.end - file.first, usize::try_from(file.bytes).unwrap_or(usize::MAX));
            match checked {
                Ok(_) => Ok(None),
                Err(error) => fault(&format!("{folder}/{}", layout::records(*index, file)), error).map(Some),
            }
        })
    });
    let found: Vec<Option<Fault>> = stream::iter(checks).buffered(AT_ONCE).try_collect().await?;
    verified.faults.extend(found.into_iter().flatten());
    Ok(verified)
}

/// Adds the record files of a run to `referenced`, and returns the inconsistencies in its manifest.
fn collect(backup: &str, name: &str, run: &Run, needed: &mut Needed) -> Vec<Fault> {
    let mut faults = BTreeSet::new();
    for topic in &run.topics {
        let folder = layout::topic(backup, &topic.id);
        for (index, partition) in (0..).zip(&topic.partitions) {
            if !is_whole(partition) {
                faults
                    .insert(format!("the manifest does not list all record files of {}/{index}", topic.name));
            }
            let files = needed.entry((folder.clone(), index)).or_default();
            files.extend(partition.files.iter().map(|file| (layout::records(index, file), *file)));
        }
    }
    faults.into_iter().map(|reason| Fault { file: name.to_owned(), reason }).collect()
}

/// Returns true if the partition's files are contiguous and cover its whole offset range.
fn is_whole(partition: &PartitionCopy) -> bool {
    let goes_on = |pair: &[FileCopy]| matches!(pair, [one, next] if one.end == next.first);
    let ends = partition.files.first().zip(partition.files.last());
    let covers = ends.map_or(partition.start == partition.end, |(first, last)| {
        first.first <= partition.start && last.end >= partition.end
    });
    covers && partition.files.windows(2).all(goes_on)
}

/// Converts a corruption or version error into a finding. Any other error aborts the verification.
fn fault(file: &str, error: ApiError) -> Result<Fault, ApiError> {
    match error.code {
        ErrorCode::DamagedBackup | ErrorCode::UnsupportedVersion => {
            let reason = if error.reason.is_empty() { error.message } else { error.reason };
            Ok(Fault { file: file.to_owned(), reason })
        }
        _ => Err(error),
    }
}
