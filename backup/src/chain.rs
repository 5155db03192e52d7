//! Which files of a partition the next run can use again.
//!
//! Files go on where the one before ends. What a broken-off run left goes on from the newest run like its own files would. A partition
//! whose end went back since, as after old data directories were put back, has other records at the same offsets: the last batch of a
//! file tells, and the chain is cut back to where both agree.

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::split_batches;

use crate::manifest::{Compaction, FileCopy, PartitionCopy};
use crate::partition::Partition;

/// Enough for the batch that is looked at: the first comes whatever its size.
const ONE_BATCH: u32 = 1;

/// The files of the newest run, up to the first that is missing or damaged, and behind them those that a broken-off one left. `there`:
/// the files that are at the place.
pub(crate) fn joined(known: &[FileCopy], there: &[FileCopy]) -> Vec<FileCopy> {
    // Another size under the same name: it was cut short, and is copied again.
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
    // Where there is no run yet, what was left may begin anywhere, and at several places if retention went on between two attempts.
    let begins = left.iter().filter(|file| left.iter().all(|before| before.end != file.first));
    let chains = begins.map(|first| follow(vec![*first]));
    chains.max_by_key(|chain| chain.last().map(|file| file.end)).unwrap_or_default()
}

/// Cuts a chain at the first file that compaction may have changed since it was written. Such a file can hold a key whose tombstone is
/// gone. `known` is the partition in the newest run, and `start` its log start now.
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

/// Cuts a chain to what the partition still has, between its start and its end.
pub(crate) async fn confirmed(
    mut chain: Vec<FileCopy>,
    partition: &mut Partition,
    (start, end): (u64, u64),
) -> Result<Vec<FileCopy>, ApiError> {
    while let Some(last) = chain.last() {
        if last.end < start {
            // Retention was faster than the backup: what lies between is gone.
            return Ok(Vec::new());
        }
        // Of records that are gone nobody can say any more what they were.
        if last.end == start || (last.end <= end && is_tail(partition, last).await?) {
            break;
        }
        chain.pop();
    }
    chain.retain(|file| file.end > start);
    Ok(chain)
}

/// True if the partition has the last batch of a file where the file has it.
async fn is_tail(partition: &mut Partition, file: &FileCopy) -> Result<bool, ApiError> {
    match partition.fetch(file.end - 1, ONE_BATCH).await {
        Ok(fetched) => Ok(first_batch(fetched.batches) == Some((file.end, file.tail))),
        // Retention went on meanwhile.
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
