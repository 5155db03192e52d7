//! Blocking reads of the batches in a range of a partition log.

use std::ops::Range;

use bytes::Bytes;
use partition_log::{LogError, LogReader, ReadOutcome};
use wire::ids::Offset;
use wire::record::{BatchHeader, RecordError};

/// Size of one read during a scan.
const READ_BYTES: usize = 1 << 20;

/// Why a key could not be searched.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeySearchError {
    #[error("too many records are not indexed")]
    IndexBehind,
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Index(#[from] key_index::KeyIndexError),
}

/// Visits the batches in `offsets`, except transaction markers. The range must end at a batch boundary, and
/// the first batch can start before it.
pub(super) fn scan_batches(
    reader: &LogReader,
    offsets: Range<Offset>,
    mut visit: impl FnMut(&BatchHeader, &Bytes) -> Result<(), RecordError>,
) -> Result<(), KeySearchError> {
    let mut from = offsets.start;
    while from < offsets.end {
        let batches = read_batches(reader, from..offsets.end, READ_BYTES)?;
        if batches.is_empty() {
            break;
        }
        for batch in &batches {
            let header = BatchHeader::parse(batch)?;
            if !header.is_control() {
                visit(&header, batch)?;
            }
            from = header.next_offset();
        }
    }
    Ok(())
}

/// Reads up to `max_bytes`, but at least one batch unless compaction has removed all batches in `offsets`.
pub(super) fn read_batches(
    reader: &LogReader,
    offsets: Range<Offset>,
    max_bytes: usize,
) -> Result<Vec<Bytes>, LogError> {
    let (start, end) = (reader.log_start(), reader.next_offset());
    match reader.read(offsets.start, offsets.end, max_bytes, false)? {
        // A reader that ends early belongs to files that a snapshot has replaced.
        ReadOutcome::Data(batches) if offsets.end <= end => Ok(batches.into_iter().collect()),
        _ => Err(LogError::OffsetOutOfRange { requested: offsets.end, start, end }),
    }
}
