//! `BatchScanner`: sequentially reads and validates the batches of a log file.

use std::sync::Arc;

use bytes::Bytes;
use disk::{DiskFile, saturating_usize};
use wire::ids::Offset;
use wire::record::{BATCH_HEADER_LEN, BatchHeader};

use crate::LogError;
use crate::index::THINNED_INTERVAL_BYTES;
use crate::read_buffer::{POOLED_BUFFER_BYTES, READ_BUFFERS};

/// Offset at which the checksummed part of a batch begins (see the table in `wire::record`).
pub(crate) const CRC_START: usize = 21;

/// Minimum read size: large enough to need few system calls, and small enough that the data is still in the
/// L2 cache when it is validated.
const MIN_READ_BYTES: usize = 64 << 10;
/// Maximum read size, unless a single batch is larger. Matches the default per-partition fetch size of
/// clients.
pub(crate) const MAX_READ_BYTES: usize = 1 << 20;
/// Extra bytes read in addition to the requested batches: the batches between the index entry and the first
/// requested one, and the header after the last.
const READ_OVERHEAD_BYTES: usize = 8 << 10;
const _: () = assert!(
    MAX_READ_BYTES + READ_OVERHEAD_BYTES + THINNED_INTERVAL_BYTES as usize == POOLED_BUFFER_BYTES,
    "a full read must fit a pooled buffer"
);

/// Whether a read may block on disk I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockingIoMode {
    Allowed,
    /// Read only from the page cache or the log's own caches.
    Never,
}

/// The result of one scan step.
#[derive(Debug)]
pub(crate) enum ScanStepOutcome<T> {
    Batch(T),
    End,
    WouldBlock,
}

/// A cursor that reads batches sequentially from a log file.
#[derive(Debug)]
pub(crate) struct BatchScanner {
    file: Arc<dyn DiskFile>,
    /// Base offset of the segment, for error reporting.
    segment: u64,
    /// Offset that the next batch must have.
    expected_offset: u64,
    /// File position of the next batch.
    position: u64,
    /// File position at which the log's data ends.
    limit: u64,
    /// The buffer filled by the last read.
    buffer: Bytes,
    /// The unconsumed part of `buffer`, starting at `position`.
    chunk: Bytes,
    read_size: usize,
    /// The bytes that the next read fetches in addition, because the caller will skip them.
    extra_read_bytes: usize,
    /// The position given to [`BatchScanner::stop_reads_at`].
    read_boundary: Option<u64>,
    blocking: BlockingIoMode,
}

impl BatchScanner {
    /// Creates a scan of `file` from `position` up to `limit`. The batch at `position` must have base offset
    /// `expected_offset`.
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        segment: u64,
        expected_offset: u64,
        position: u64,
        limit: u64,
    ) -> Self {
        let (chunk, read_size, blocking) = (Bytes::new(), MAX_READ_BYTES, BlockingIoMode::Allowed);
        Self {
            file,
            segment,
            expected_offset,
            position,
            limit,
            buffer: Bytes::new(),
            chunk,
            read_size,
            extra_read_bytes: 0,
            read_boundary: None,
            blocking,
        }
    }

    /// Sets the read size from the number of batch bytes still needed, so that one read fetches them all
    /// (within the size limits) and little else.
    pub(crate) fn set_read_hint(&mut self, bytes: usize) {
        self.read_size = (bytes.min(MAX_READ_BYTES) + READ_OVERHEAD_BYTES).max(MIN_READ_BYTES);
    }

    /// Makes the first read longer, so that the requested batches share one buffer although `bytes` precede them.
    pub(crate) fn extend_first_read(&mut self, bytes: usize) {
        self.extra_read_bytes = bytes;
    }

    /// Makes reads that start at or before the batch at `position` end `READ_OVERHEAD_BYTES` into that batch, which
    /// covers its header. Without this, a read would copy much of a batch that is too large for the response.
    /// The scan can still continue past `position`.
    pub(crate) fn stop_reads_at(&mut self, position: u64) {
        self.read_boundary = Some(position);
    }

    /// Returns the buffer that the last batches were sliced from.
    pub(crate) fn into_buffer(self) -> Bytes {
        self.buffer
    }

    pub(crate) fn blocking(mut self, blocking: BlockingIoMode) -> Self {
        self.blocking = blocking;
        self
    }

    /// Returns the offset after the last batch returned or skipped.
    pub(crate) fn offset(&self) -> u64 {
        self.expected_offset
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Evicts the bytes from `start` to the current position from the page cache.
    pub(crate) fn release_cache_from(&self, start: u64) {
        if let Err(error) = self.file.release_cache(start, self.position - start) {
            tracing::debug!(%error, "failed to evict segment pages from the page cache");
        }
    }

    /// Skips the batches that end at or below `offset`. Their offsets must be contiguous, but their checksums
    /// are not verified: a corrupt header would cause a later offset check or the checksum of the first
    /// returned batch to fail.
    pub(crate) fn skip_below(&mut self, offset: u64) -> Result<ScanStepOutcome<()>, LogError> {
        loop {
            match self.peek()? {
                ScanStepOutcome::Batch(header) if header.next_offset().0 <= offset => {
                    let total = header.total_len();
                    if !self.fill(total)? {
                        return Ok(ScanStepOutcome::WouldBlock);
                    }
                    self.consume(&header);
                }
                ScanStepOutcome::Batch(_) => return Ok(ScanStepOutcome::Batch(())),
                ScanStepOutcome::End => return Ok(ScanStepOutcome::End),
                ScanStepOutcome::WouldBlock => return Ok(ScanStepOutcome::WouldBlock),
            }
        }
    }

    /// Returns the header of the next batch without consuming it.
    pub(crate) fn peek(&mut self) -> Result<ScanStepOutcome<BatchHeader>, LogError> {
        if self.position == self.limit {
            return Ok(ScanStepOutcome::End);
        }
        if !self.fill(BATCH_HEADER_LEN)? {
            return Ok(ScanStepOutcome::WouldBlock);
        }
        let Ok(header) = BatchHeader::parse(&self.chunk) else {
            return Err(self.corrupt("invalid batch header"));
        };
        if header.base_offset != self.expected_offset {
            return Err(self.corrupt("batch has an unexpected base offset"));
        }
        if header.total_len() as u64 > self.limit - self.position {
            return Err(self.corrupt("batch extends past the end of the segment"));
        }
        Ok(ScanStepOutcome::Batch(header))
    }

    /// Returns the next batch after verifying its checksum.
    pub(crate) fn next(&mut self) -> Result<ScanStepOutcome<(BatchHeader, Bytes)>, LogError> {
        let header = match self.peek()? {
            ScanStepOutcome::Batch(header) => header,
            ScanStepOutcome::End => return Ok(ScanStepOutcome::End),
            ScanStepOutcome::WouldBlock => return Ok(ScanStepOutcome::WouldBlock),
        };
        Ok(self
            .read_verified(&header)?
            .map_or(ScanStepOutcome::WouldBlock, |batch| ScanStepOutcome::Batch((header, batch))))
    }

    /// Verifies and consumes the batch whose header [`BatchScanner::peek`] just returned. Returns `None` if the
    /// read would block.
    pub(crate) fn read_verified(&mut self, header: &BatchHeader) -> Result<Option<Bytes>, LogError> {
        if !self.fill(header.total_len())? {
            return Ok(None);
        }
        let checksummed = self.chunk.get(CRC_START..header.total_len()).unwrap_or_default();
        if crc32c::crc32c(checksummed) != header.crc {
            return Err(self.corrupt("batch checksum mismatch"));
        }
        Ok(Some(self.consume(header)))
    }

    /// Returns the base offset of the segment.
    pub(crate) fn segment(&self) -> Offset {
        Offset(self.segment)
    }

    pub(crate) fn corrupt(&self, reason: &'static str) -> LogError {
        LogError::Corrupt { segment: Offset(self.segment), offset: Offset(self.expected_offset), reason }
    }

    fn consume(&mut self, header: &BatchHeader) -> Bytes {
        let batch = self.chunk.split_to(header.total_len());
        self.position += batch.len() as u64;
        assert!(self.position <= self.limit, "a returned batch must not extend past the end of the log");
        self.expected_offset = header.next_offset().0;
        batch
    }

    /// Reads until `needed` bytes are buffered. Returns false if the read would block.
    fn fill(&mut self, needed: usize) -> Result<bool, LogError> {
        if self.chunk.len() >= needed {
            return Ok(true);
        }
        let remaining = saturating_usize(self.limit - self.position);
        if remaining < needed {
            return Err(self.corrupt("segment ends in the middle of a batch"));
        }
        let read_size = self.read_size + self.extra_read_bytes;
        let read_size = match self.read_boundary.and_then(|boundary| boundary.checked_sub(self.position)) {
            None => read_size,
            Some(before_boundary) => read_size.min(saturating_usize(before_boundary) + READ_OVERHEAD_BYTES),
        };
        let mut buffer = READ_BUFFERS.take(remaining.min(read_size.max(needed)));
        let buf = buffer.as_mut_slice();
        let read = match self.blocking {
            // A bad sector or a truncation in the read-ahead must not hide the intact batches before it.
            BlockingIoMode::Allowed => self
                .file
                .read_at(buf, self.position)
                .or_else(|_| self.file.read_at(&mut buf[..needed], self.position)),
            BlockingIoMode::Never if self.file.read_nowait(buf, self.position).unwrap_or(false) => {
                Ok(buf.len())
            }
            BlockingIoMode::Never => return Ok(false),
        };
        let read = read.map_err(|error| LogError::from_read(self.segment(), error))?;
        if read < needed {
            return Err(self.corrupt("log file is shorter than the segment"));
        }
        self.extra_read_bytes = 0;
        self.buffer = buffer.freeze();
        self.buffer.truncate(read);
        self.chunk = self.buffer.clone();
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use disk::faulty::FaultyDisk;
    use disk::{Disk as _, OpenOptions};
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;

    #[test]
    fn short_read_does_not_return_the_earlier_contents_of_a_reused_buffer() {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some(&vec![7; 600_000]), &[]);
        let batch = builder.build().unwrap();
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = FaultyDisk::new(1).open(Path::new("/segment"), options).unwrap();
        file.write_at(&batch, 0).unwrap();
        let scan =
            |blocking| BatchScanner::new(file.clone(), 0, 0, 0, batch.len() as u64).blocking(blocking).next();
        assert!(
            matches!(scan(BlockingIoMode::Allowed), Ok(ScanStepOutcome::Batch((_, read))) if read == batch)
        );
        file.set_len(1000).unwrap();
        assert!(matches!(scan(BlockingIoMode::Allowed), Err(LogError::Corrupt { .. })));
        assert!(matches!(scan(BlockingIoMode::Never), Ok(ScanStepOutcome::WouldBlock)));
    }
}
