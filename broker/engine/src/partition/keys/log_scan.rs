//! Reads of the batches in a range of a partition log.

use std::ops::Range;

use bytes::Bytes;
use partition_log::{LogError, LogReader, ReadOutcome};
use wire::ids::Offset;
use wire::record::{BatchHeader, Compression, RecordError};

/// Size of one read during a scan.
const READ_BYTES: usize = 1 << 20;

/// Limits of the work that [`ReadMode::Inline`] does on an async task.
const MAX_INLINE_BYTES: usize = 64 << 10;
const MAX_INLINE_OFFSETS: u64 = 512;

/// The kind of thread that a read runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// An async task. The read fails unless the batches are few, uncompressed and in memory.
    Inline,
    Blocking,
}

/// Why a key could not be searched.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeySearchError {
    #[error("too many records are not indexed")]
    IndexBehind,
    #[error("the search needs a blocking thread")]
    WouldBlock,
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
    mode: ReadMode,
    mut visit: impl FnMut(&BatchHeader, &Bytes) -> Result<(), RecordError>,
) -> Result<(), KeySearchError> {
    let mut from = offsets.start;
    while from < offsets.end {
        let max_bytes = match mode {
            ReadMode::Inline if from > offsets.start || offsets.end.0 - from.0 > MAX_INLINE_OFFSETS => {
                return Err(KeySearchError::WouldBlock);
            }
            ReadMode::Inline => MAX_INLINE_BYTES,
            ReadMode::Blocking => READ_BYTES,
        };
        let batches = read_batches(reader, from..offsets.end, max_bytes, mode)?;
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
    mode: ReadMode,
) -> Result<Vec<Bytes>, KeySearchError> {
    let (start, end, is_inline) = (reader.log_start(), reader.next_offset(), mode == ReadMode::Inline);
    match reader.read(offsets.start, offsets.end, max_bytes, is_inline)? {
        // A reader that ends early belongs to files that a snapshot has replaced.
        _ if offsets.end > end => {
            Err(LogError::OffsetOutOfRange { requested: offsets.end, start, end }.into())
        }
        ReadOutcome::Data(batches) if !is_inline || batches.iter().all(|batch| is_cheap_to_decode(batch)) => {
            Ok(batches.into())
        }
        _ => Err(KeySearchError::WouldBlock),
    }
}

fn is_cheap_to_decode(batch: &[u8]) -> bool {
    let compression = BatchHeader::parse(batch).and_then(|header| header.compression());
    batch.len() <= MAX_INLINE_BYTES && matches!(compression, Ok(Compression::None))
}
