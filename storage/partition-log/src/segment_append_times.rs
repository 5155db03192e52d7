//! Segment append times: when the cluster received a segment's records, according to the timestamps of their
//! Raft entries. Retention and segment rolling use these times. Producer timestamps are used for lookups and
//! never cause a deletion.
//!
//! The times are stored next to the segments in the framed file `segments.taken`, with 24 bytes per segment,
//! little endian.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | first offset of the segment |
//! | 8 | 8 | time of its first entry, Unix milliseconds |
//! | 16 | 8 | upper bound for the time of its last entry, Unix milliseconds |
//!
//! The upper bound is set slightly in the future, so that the file does not have to be written on every
//! flush. A replica that restarts may retain records longer by that margin, but never shorter.
//!
//! The segments are followed by the time buckets of `append_time_index.rs` in the same format, with the
//! highest bit of the offset set.

use std::collections::BTreeMap;
use std::path::Path;

use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{Disk, DiskError};

use crate::LogError;
use crate::paths::append_times_file;

const MAGIC: [u8; 8] = *b"ALTRTAKN";
const VERSION: u16 = 1;
const ENTRY_LEN: usize = 24;

/// The margin added to the upper bound is the retention time divided by this number, and at most
/// `MAX_MARGIN_MS`.
const MARGIN_DIVISOR: u64 = 64;
const MAX_MARGIN_MS: u64 = 10 * 60 * 1000;

/// The range of append times (Raft entry timestamps) of a run of records, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendTimeRange {
    /// The earliest known append time.
    pub first_ms: i64,
    /// An upper bound on the latest append time.
    pub last_ms: i64,
}

impl AppendTimeRange {
    /// Returns the range that contains only `time_ms`.
    #[must_use]
    pub fn at(time_ms: i64) -> Self {
        Self { first_ms: time_ms, last_ms: time_ms }
    }

    /// Returns the range extended to include a later append at `time_ms`.
    #[must_use]
    pub fn extended_to(self, time_ms: i64) -> Self {
        Self { last_ms: self.last_ms.max(time_ms), ..self }
    }
}

/// The append times of segments, keyed by base offset.
pub type AppendTimesBySegment = BTreeMap<u64, AppendTimeRange>;

/// Returns the times to write so that the file covers `current`, or `None` if the persisted times already do.
pub(crate) fn times_to_persist(
    persisted: &AppendTimesBySegment,
    current: &AppendTimesBySegment,
    retention_ms: Option<u64>,
) -> Option<AppendTimesBySegment> {
    let margin_ms = retention_ms.map_or(MAX_MARGIN_MS, |retention| retention / MARGIN_DIVISOR);
    let margin_ms = i64::try_from(margin_ms.min(MAX_MARGIN_MS)).unwrap_or(i64::MAX);
    let is_covered = |(base, append_times): (&u64, &AppendTimeRange)| {
        persisted.get(base).is_some_and(|old| {
            let latest = append_times.last_ms.saturating_add(margin_ms);
            old.first_ms == append_times.first_ms && (append_times.last_ms..=latest).contains(&old.last_ms)
        })
    };
    if current.iter().all(is_covered) {
        return None;
    }
    let mut times = current.clone();
    // Only the newest segment can still grow.
    if let Some(mut newest) = times.last_entry() {
        let last_ms = &mut newest.get_mut().last_ms;
        *last_ms = last_ms.saturating_add(margin_ms);
    }
    Some(times)
}

/// Durably replaces the append times file.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, times: &AppendTimesBySegment) -> Result<(), DiskError> {
    write_framed(disk, &append_times_file(dir), MAGIC, VERSION, &encode_times(times))
}

/// Reads the append times file. Returns no times if it is missing or corrupt.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<AppendTimesBySegment, LogError> {
    match read_framed(disk, &append_times_file(dir), MAGIC) {
        Ok((_, payload)) => Ok(decode_times(&payload)),
        Err(FramedFileError::Missing { .. }) => Ok(AppendTimesBySegment::new()),
        Err(FramedFileError::Corrupt { path, reason }) => {
            tracing::warn!(path = %path.display(), reason, "segment append times file is corrupt; the times will be estimated");
            Ok(AppendTimesBySegment::new())
        }
        Err(FramedFileError::Disk(error)) => Err(error.into()),
    }
}

/// Deletes the file of a log that restarts empty. New segments may reuse the base offsets of old ones, and
/// must not inherit their times.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> Result<AppendTimesBySegment, DiskError> {
    match disk.remove(&append_times_file(dir)) {
        Ok(()) => disk.sync_dir(dir)?,
        Err(DiskError::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(AppendTimesBySegment::new())
}

/// Encodes append times in the file format.
#[must_use]
pub fn encode_times(times: &AppendTimesBySegment) -> Vec<u8> {
    let mut payload = Vec::with_capacity(times.len() * ENTRY_LEN);
    for (base, append_times) in times {
        payload.extend_from_slice(&base.to_le_bytes());
        payload.extend_from_slice(&append_times.first_ms.to_le_bytes());
        payload.extend_from_slice(&append_times.last_ms.to_le_bytes());
    }
    payload
}

/// Decodes append times. A partial entry at the end is ignored.
#[must_use]
pub fn decode_times(payload: &[u8]) -> AppendTimesBySegment {
    let (fields, _) = payload.as_chunks::<8>();
    let (entries, _) = fields.as_chunks::<3>();
    let entry = |[base, first, last]: &[[u8; 8]; 3]| {
        let append_times =
            AppendTimeRange { first_ms: i64::from_le_bytes(*first), last_ms: i64::from_le_bytes(*last) };
        (u64::from_le_bytes(*base), append_times)
    };
    entries.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(all: &[(u64, i64, i64)]) -> AppendTimesBySegment {
        all.iter().map(|&(base, first_ms, last_ms)| (base, AppendTimeRange { first_ms, last_ms })).collect()
    }

    #[test]
    fn golden_bytes() {
        let example = times(&[(258, 1, -2)]);
        let expected = [&[2, 1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 254][..], &[255; 7]].concat();
        assert_eq!(encode_times(&example), expected);
        assert_eq!(decode_times(&expected), example);
    }

    #[test]
    fn file_is_rewritten_only_when_it_no_longer_covers_the_times() {
        let retention = Some(6_400);
        let written =
            times_to_persist(&AppendTimesBySegment::new(), &times(&[(0, 10, 20), (5, 30, 40)]), retention)
                .unwrap();
        assert_eq!(written, times(&[(0, 10, 20), (5, 30, 140)]));
        assert_eq!(times_to_persist(&written, &times(&[(0, 10, 20), (5, 30, 140)]), retention), None);
        assert!(times_to_persist(&written, &times(&[(0, 10, 20), (5, 30, 141)]), retention).is_some());
        assert!(times_to_persist(&written, &times(&[(5, 30, 100), (9, 101, 101)]), retention).is_some());
        assert!(
            times_to_persist(&written, &times(&[(5, 30, 39)]), retention).is_some(),
            "a time that moved backwards should be persisted"
        );
        assert_eq!(
            times_to_persist(&written, &AppendTimesBySegment::new(), retention),
            None,
            "deleted segments should not cause a write"
        );
    }
}
