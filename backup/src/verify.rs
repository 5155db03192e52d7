//! Reads everything of a backup, and names each file that is not as it was written.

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

/// Files that are read at the same time: bounds the memory.
const AT_ONCE: usize = 4;

/// What was found in a backup.
#[derive(Debug, Clone, Default)]
pub struct Verified {
    /// Runs that can be read.
    pub runs: usize,
    /// Files of records that these need.
    pub files: usize,
    /// Size of these files.
    pub bytes: u64,
    /// What is wrong; empty = every run can be restored.
    pub faults: Vec<Fault>,
}

/// A file that is not as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Its name, from the place on.
    pub file: String,
    /// What is wrong with it.
    pub reason: String,
}

/// Files of records by the folder of their topic and the number of their partition.
type Needed = BTreeMap<(String, u32), BTreeMap<String, FileCopy>>;

/// Checks all runs of a backup, and every file that one of them needs.
///
/// # Errors
/// `UnknownBackup`; `BackupStore` if the place cannot be read. What is wrong with files is no error here.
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

/// Notes the files that a run needs. Returns what it says of itself that cannot be.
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

/// True if the files of a partition have all of its records.
fn is_whole(partition: &PartitionCopy) -> bool {
    let goes_on = |pair: &[FileCopy]| matches!(pair, [one, next] if one.end == next.first);
    let ends = partition.files.first().zip(partition.files.last());
    let covers = ends.map_or(partition.start == partition.end, |(first, last)| {
        first.first <= partition.start && last.end >= partition.end
    });
    covers && partition.files.windows(2).all(goes_on)
}

/// A file that is damaged is a finding; anything else ends the work.
fn fault(file: &str, error: ApiError) -> Result<Fault, ApiError> {
    match error.code {
        ErrorCode::DamagedBackup | ErrorCode::UnsupportedVersion => {
            let reason = if error.reason.is_empty() { error.message } else { error.reason };
            Ok(Fault { file: file.to_owned(), reason })
        }
        _ => Err(error),
    }
}
