//! Verifies a backup by reading all its files, and reports each one that is missing or corrupt.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::file_naming;
use crate::manifest_format::{PartitionBackup, RecordFileMetadata, RunManifest};
use crate::manifest_storage;
use crate::progress_counters::CopyProgress;
use crate::registry_file;
use crate::restore_partition::RecordFileReader;
use crate::store::BackupStore;

/// Number of files that are read concurrently. Limits memory use.
const MAX_CONCURRENT_READS: usize = 4;

/// The result of verifying a backup.
#[derive(Debug, Clone, Default)]
pub struct VerifyReport {
    /// Number of readable runs.
    pub runs: usize,
    /// Number of record files that these runs reference.
    pub files: usize,
    /// Total size of these files, in bytes.
    pub bytes: u64,
    /// The problems found. If empty, every run can be restored.
    pub faults: Vec<BadBackupFile>,
}

/// A backup file that is missing, corrupt or unsupported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadBackupFile {
    /// Path of the file, relative to the store's root.
    pub file: String,
    /// Description of the problem.
    pub reason: String,
}

/// Record files by topic directory and partition index.
type RecordFilesByPartition = BTreeMap<(String, u32), BTreeMap<String, RecordFileMetadata>>;

/// Verifies all run manifests of a backup and every record file that they reference.
///
/// # Errors
/// `UnknownBackup`, or `BackupStore` if the store cannot be read. Corrupt files are reported in the result,
/// not as errors.
pub async fn verify(
    store: &BackupStore,
    backup: &str,
    progress: &CopyProgress,
) -> Result<VerifyReport, ApiError> {
    let names = manifest_storage::manifest_names(store, backup).await?;
    if names.is_empty() {
        return Err(manifest_storage::unknown_backup_error(store, backup));
    }
    let (mut report, mut referenced) = (VerifyReport::default(), RecordFilesByPartition::new());
    let mut schema_files = BTreeSet::new();
    for name in names {
        let file = format!("{}/{name}", file_naming::runs_dir(backup));
        match manifest_storage::read_run(store, backup, name).await {
            Ok(stored) => {
                report.runs += 1;
                schema_files.extend(stored.run.schemas.clone());
                report.faults.extend(collect_references(backup, &file, &stored.run, &mut referenced));
            }
            Err(error) => report.faults.push(to_fault(&file, error)?),
        }
    }
    for name in schema_files {
        if let Err(error) = registry_file::read(store, backup, &name).await {
            report.faults.push(to_fault(&format!("{}/{name}", file_naming::schemas_dir(backup)), error)?);
        }
    }
    let files = referenced.values().flat_map(BTreeMap::values);
    report.files = files.clone().count();
    report.bytes = files.clone().map(|file| file.bytes).sum();
    progress.add_to_total(files.map(|file| file.end - file.first).sum());
    let checks = referenced.iter().flat_map(|((topic_dir, index), files)| {
        files.values().map(move |file| async move {
            let source = RecordFileReader { store, topic_dir, index: *index, progress };
            let checked = source.read(file).await;
            progress.add(file.end - file.first, usize::try_from(file.bytes).unwrap_or(usize::MAX));
            match checked {
                Ok(_) => Ok(None),
                Err(error) => {
                    to_fault(&format!("{topic_dir}/{}", file_naming::record_file_name(*index, file)), error)
                        .map(Some)
                }
            }
        })
    });
    let found: Vec<Option<BadBackupFile>> =
        stream::iter(checks).buffered(MAX_CONCURRENT_READS).try_collect().await?;
    report.faults.extend(found.into_iter().flatten());
    Ok(report)
}

/// Adds the record files of a run to `referenced`, and returns the inconsistencies in its manifest.
fn collect_references(
    backup: &str,
    name: &str,
    run: &RunManifest,
    referenced: &mut RecordFilesByPartition,
) -> Vec<BadBackupFile> {
    let mut faults = BTreeSet::new();
    for topic in &run.topics {
        let topic_dir = file_naming::topic_dir(backup, &topic.id);
        for (index, partition) in (0..).zip(&topic.partitions) {
            if !is_complete(partition) {
                faults
                    .insert(format!("the manifest does not list all record files of {}/{index}", topic.name));
            }
            let files = referenced.entry((topic_dir.clone(), index)).or_default();
            files.extend(
                partition.files.iter().map(|file| (file_naming::record_file_name(index, file), *file)),
            );
        }
    }
    faults.into_iter().map(|reason| BadBackupFile { file: name.to_owned(), reason }).collect()
}

/// Returns true if the partition's files are contiguous and cover its whole offset range.
fn is_complete(partition: &PartitionBackup) -> bool {
    let is_contiguous = |pair: &[RecordFileMetadata]| matches!(pair, [file, next] if file.end == next.first);
    let ends = partition.files.first().zip(partition.files.last());
    let covers = ends.map_or(partition.start == partition.end, |(first, last)| {
        first.first <= partition.start && last.end >= partition.end
    });
    covers && partition.files.windows(2).all(is_contiguous)
}

/// Converts a corruption or version error into a finding. Any other error aborts the verification.
fn to_fault(file: &str, error: ApiError) -> Result<BadBackupFile, ApiError> {
    match error.code {
        ErrorCode::DamagedBackup | ErrorCode::UnsupportedVersion => {
            let reason = if error.reason.is_empty() { error.message } else { error.reason };
            Ok(BadBackupFile { file: file.to_owned(), reason })
        }
        _ => Err(error),
    }
}
