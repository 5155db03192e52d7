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

use crate::manifest::{Compaction, FileCopy, PartitionCopy};
use crate::partition::Partition;

/// Fetch size that returns a single batch. The broker always returns the first batch, whatever its size.
const ONE_BATCH: u32 = 1;

/// Builds the chain of reusable files: the files of the latest run (`previous`) up to the first missing or
/// corrupt one, followed by the files that an interrupted run left. `existing` lists the files in the store.
pub(crate) fn joined(known: &[FileCopy], there: &[FileCopy]) -> Vec<FileCopy> {
    // A file with the same name but a different size was truncated and must be copied again.
    let is_cut = |file: &FileCopy| known.iter().any(|known| *known != *file && has_its_name(known, file));
    let left: Vec<FileCopy> =
        there.iter().filter(|file| !file.is_provisional() && !is_cut(file)).copied().collect();
    let known: Vec<FileCopy> = known.iter().take_while(|file| left.contains(file)).copied().collect();
    let follow = |mut chain: Vec<FileCopy>| {
        while let Some(last) = chain.last()
            && let Some(next) = left.iter().filter(|file| file.first == last.end).max_by_key(|file| file.end)
        {
            chain.push(*next);
        }
        chain
    };
    if !known.is_empty() {
        return follow(known);
    }
    // Without a previous run, leftover files can start at any offset. They form several chains if retention
    // deleted records between two attempts.
    let begins = left.iter().filter(|file| left.iter().all(|before| before.end != file.first));
    let chains = begins.map(|first| follow(vec![*first]));
    chains.max_by_key(|chain| chain.last().map(|file| file.end)).unwrap_or_default()
}

/// Truncates a chain at the first file that compaction may have invalidated. Such a file can hold a key whose
/// tombstone has been removed. `previous` is the partition in the latest run, and `start` is its current log
/// start offset.
pub(crate) fn uncompacted(
    mut chain: Vec<FileCopy>,
    known: &PartitionCopy,
    now: Compaction,
    start: u64,
) -> Vec<FileCopy> {
    let is_unchanged = known.compaction == Some(now) && !now.running;
    let is_current =
        |file: &FileCopy| file.first.max(start) >= now.offset || is_unchanged && known.files.contains(file);
    chain.retain(|file| file.end >= start);
    chain.truncate(chain.iter().take_while(|file| is_current(file)).count());
    chain
}

fn has_its_name(one: &FileCopy, other: &FileCopy) -> bool {
    (one.first, one.end, one.crc, one.tail) == (other.first, other.end, other.crc, other.tail)
}

/// Trims a chain to the files that still match the partition between its log start offset and its end offset.
pub(crate) async fn confirmed(
    mut chain: Vec<FileCopy>,
    partition: &mut Partition,
    (start, end): (u64, u64),
) -> Result<Vec<FileCopy>, ApiError> {
    while let Some(last) = chain.last() {
        if last.end < start {
            // Retention deleted records that were never backed up, so the chain cannot be continued.
            return Ok(Vec::new());
        }
        // A file that ends at the log start cannot be compared with the partition, so it is accepted.
        if last.end == start || (last.end <= end && is_tail(partition, last).await?) {
            break;
        }
        chain.pop();
    }
    chain.retain(|file| file.end > start);
    Ok(chain)
}

/// Returns true if the partition still has the file's last batch at the same offset.
async fn is_tail(partition: &mut Partition, file: &FileCopy) -> Result<bool, ApiError> {
    match partition.fetch(file.end - 1, ONE_BATCH).await {
        Ok(fetched) => Ok(first_batch(fetched.batches) == Some((file.end, file.tail))),
        // Retention deleted the batch in the meantime.
        Err(error) if error.code == ErrorCode::OffsetOutOfRange => Ok(false),
        Err(error) => Err(error),
    }
}

fn first_batch(batches: Bytes) -> Option<(u64, u32)> {
    let (header, _) = split_batches(batches).next()?.ok()?;
    Some((header.next_offset().0, header.crc))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_left_is_used_where_it_goes_on() {
        let file = |first, end| FileCopy { first, end, bytes: 1, crc: 0, tail: 1 };
        let known = [file(0, 10), file(10, 20)];
        let left = [file(0, 10), file(10, 20), file(20, 25), file(20, 30), file(30, 31), file(40, 50)];
        let ends = |chain: Vec<FileCopy>| chain.into_iter().map(|file| file.end).collect::<Vec<_>>();
        assert_eq!(ends(joined(&known, &left)), [10, 20, 30, 31]);
        assert_eq!(ends(joined(&known, &left[..2])), [10, 20]);
        assert_eq!(ends(joined(&known, &left[..1])), [10], "a missing file is copied again");
        let cut = [left[0], FileCopy { bytes: 0, ..left[1] }];
        assert_eq!(ends(joined(&known, &cut)), [10], "a truncated file is copied again");
        assert_eq!(ends(joined(&known, &[])), [0; 0]);
        assert_eq!(ends(joined(&[], &left)), [50]);
        assert_eq!(ends(joined(&[], &left[..4])), [10, 20, 30]);
        assert_eq!(ends(joined(&[], &[])), [0; 0]);
        let provisional = [left[0], FileCopy { tail: FileCopy::PROVISIONAL, ..left[1] }];
        assert_eq!(ends(joined(&provisional, &provisional)), [10]);
    }
}
