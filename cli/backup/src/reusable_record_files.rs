//! Incremental backups: decides which record files of a partition the next run can reuse.
//!
//! The files form a chain, in which each file starts at the end offset of the previous one. Files left by an
//! interrupted run extend the chain of the latest run. If the partition was rolled back since (for example,
//! to old data directories), it has different records at the same offsets. The checksum of each file's last
//! batch detects this, and the chain is truncated to where it matches the partition.

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::split_batches;

use crate::manifest_format::{CompactionProgress, PartitionBackup, RecordFileMetadata};
use crate::partition_client::PartitionClient;
use crate::store::{BackupStore, checksum_matches};

/// Fetch size that returns a single batch. The broker always returns the first batch, whatever its size.
const SINGLE_BATCH_FETCH_BYTES: u32 = 1;

/// Builds the chain of reusable files: the files of the latest run (`previous`) up to the first missing or
/// corrupt one, followed by the files that an interrupted run left. `existing` lists the files in the store.
pub(crate) fn build_chain(
    previous: &[RecordFileMetadata],
    existing: &[RecordFileMetadata],
) -> Vec<RecordFileMetadata> {
    // A file with the same name but a different size was truncated and must be copied again.
    let is_truncated = |file: &RecordFileMetadata| {
        previous.iter().any(|previous| *previous != *file && has_same_name(previous, file))
    };
    let usable: Vec<RecordFileMetadata> =
        existing.iter().filter(|file| !file.is_provisional() && !is_truncated(file)).copied().collect();
    let previous: Vec<RecordFileMetadata> =
        previous.iter().take_while(|file| usable.contains(file)).copied().collect();
    let extend_chain = |mut chain: Vec<RecordFileMetadata>| {
        while let Some(last) = chain.last()
            && let Some(next) =
                usable.iter().filter(|file| file.first == last.end).max_by_key(|file| file.end)
        {
            chain.push(*next);
        }
        chain
    };
    if !previous.is_empty() {
        return extend_chain(previous);
    }
    // Without a previous run, leftover files can start at any offset. They form several chains if retention
    // deleted records between two attempts.
    let chain_starts = usable.iter().filter(|file| usable.iter().all(|before| before.end != file.first));
    let chains = chain_starts.map(|first| extend_chain(vec![*first]));
    chains.max_by_key(|chain| chain.last().map(|file| file.end)).unwrap_or_default()
}

/// Truncates a chain at the first file that compaction may have invalidated. Such a file can hold a key whose
/// tombstone has been removed. `previous` is the partition in the latest run, and `start` is its current log
/// start offset.
pub(crate) fn truncate_at_compaction(
    mut chain: Vec<RecordFileMetadata>,
    previous: &PartitionBackup,
    current: CompactionProgress,
    start: u64,
) -> Vec<RecordFileMetadata> {
    let is_unchanged = previous.compaction == Some(current) && !current.running;
    let is_current = |file: &RecordFileMetadata| {
        file.first.max(start) >= current.offset || is_unchanged && previous.files.contains(file)
    };
    chain.retain(|file| file.end >= start);
    chain.truncate(chain.iter().take_while(|file| is_current(file)).count());
    chain
}

fn has_same_name(file: &RecordFileMetadata, other: &RecordFileMetadata) -> bool {
    (file.first, file.end, file.crc, file.tail) == (other.first, other.end, other.crc, other.tail)
}

/// Trims a chain to the files that still match the partition between its log start offset and its end offset.
pub(crate) async fn trim_to_partition(
    store: &BackupStore,
    mut chain: Vec<RecordFileMetadata>,
    partition: &mut PartitionClient,
    start: u64,
    end: u64,
) -> Result<Vec<RecordFileMetadata>, ApiError> {
    while let Some(last) = chain.last() {
        if last.end < start {
            // Retention deleted records that were never backed up, so the chain cannot be continued.
            return Ok(Vec::new());
        }
        // A file that ends at the log start cannot be compared with the partition, so it is accepted.
        if last.end == start || (last.end <= end && last_batch_matches(store, partition, last).await?) {
            break;
        }
        chain.pop();
    }
    chain.retain(|file| file.end > start);
    // If the first files are missing or their key is gone, the later ones would leave a gap after the log start.
    Ok(if chain.first().is_some_and(|file| file.first > start) { Vec::new() } else { chain })
}

/// Returns true if the partition still has the file's last batch at the same offset.
async fn last_batch_matches(
    store: &BackupStore,
    partition: &mut PartitionClient,
    file: &RecordFileMetadata,
) -> Result<bool, ApiError> {
    match partition.fetch(file.end - 1, SINGLE_BATCH_FETCH_BYTES).await {
        Ok(fetched) => Ok(first_batch_end_and_crc(fetched.batches)
            .is_some_and(|(end, crc)| end == file.end && checksum_matches(store, file.key, file.tail, crc))),
        // Retention deleted the batch in the meantime.
        Err(error) if error.code == ErrorCode::OffsetOutOfRange => Ok(false),
        Err(error) => Err(error),
    }
}

fn first_batch_end_and_crc(batches: Bytes) -> Option<(u64, u32)> {
    let (header, _) = split_batches(batches).next()?.ok()?;
    Some((header.next_offset().0, header.crc))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftover_files_are_reused_if_they_continue_the_chain() {
        let file = |first, end| RecordFileMetadata { first, end, bytes: 1, crc: 0, tail: 1, key: None };
        let previous = [file(0, 10), file(10, 20)];
        let existing = [file(0, 10), file(10, 20), file(20, 25), file(20, 30), file(30, 31), file(40, 50)];
        let ends =
            |chain: Vec<RecordFileMetadata>| chain.into_iter().map(|file| file.end).collect::<Vec<_>>();
        assert_eq!(ends(build_chain(&previous, &existing)), [10, 20, 30, 31]);
        assert_eq!(ends(build_chain(&previous, &existing[..2])), [10, 20]);
        assert_eq!(ends(build_chain(&previous, &existing[..1])), [10], "a missing file is copied again");
        let truncated = [existing[0], RecordFileMetadata { bytes: 0, ..existing[1] }];
        assert_eq!(ends(build_chain(&previous, &truncated)), [10], "a truncated file is copied again");
        assert_eq!(ends(build_chain(&previous, &[])), [0; 0]);
        assert_eq!(ends(build_chain(&[], &existing)), [50]);
        assert_eq!(ends(build_chain(&[], &existing[..4])), [10, 20, 30]);
        assert_eq!(ends(build_chain(&[], &[])), [0; 0]);
        let provisional =
            [existing[0], RecordFileMetadata { tail: RecordFileMetadata::PROVISIONAL, ..existing[1] }];
        assert_eq!(ends(build_chain(&provisional, &provisional)), [10]);
    }
}
