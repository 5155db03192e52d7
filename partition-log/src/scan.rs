//! `BatchScan`: sequentially reads and validates the batches of a log file.

use std::sync::Arc;

use bytes::Bytes;
use disk::{DiskFile, memory_len};
use wire::ids::Offset;
use wire::record::{BATCH_HEADER_LEN, BatchHeader};

use crate::LogError;

/// Offset at which the checksummed part of a batch begins (see the table in `wire::record`).
const CRC_START: usize = 21;

/// Minimum read size: large enough to need few system calls, and small enough that the data is still in the
/// L2 cache when it is validated.
const CHUNK_MIN: usize = 64 << 10;
/// Maximum read size, unless a single batch is larger. Matches the default per-partition fetch size of
/// clients.
const CHUNK_MAX: usize = 1 << 20;
/// Extra bytes read in addition to the requested batches: the batches between the index entry and the first
/// requested one, and the header after the last.
const AROUND: usize = 8 << 10;

/// Whether a read may block on disk I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Allowed,
    /// Read only from the page cache or the log's own caches.
    Never,
}

/// The result of one scan step.
#[derive(Debug)]
pub(crate) enum Scanned<T> {
    Batch(T),
    End,
    WouldBlock,
}

/// A cursor that reads batches sequentially from a log file.
#[derive(Debug)]
pub(crate) struct BatchScan {
    file: Arc<dyn DiskFile>,
    /// Base offset of the segment, for error reporting.
    segment: u64,
    /// Offset that the next batch must have.
    expected: u64,
    /// File position of the next batch.
    position: u64,
    /// File position at which the log's data ends.
    limit: u64,
    /// The buffer filled by the last read.
    buffer: Bytes,
    /// The unconsumed part of `buffer`, starting at `position`.
    chunk: Bytes,
    chunk_len: usize,
    wait: Wait,
}

impl BatchScan {
    /// Creates a scan of `file` from `position` up to `limit`. The batch at `position` must have base offset
    /// `expected_offset`.
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        segment: u64,
        expected: u64,
        position: u64,
        limit: u64,
    ) -> Self {
        let (chunk, chunk_len, wait) = (Bytes::new(), CHUNK_MAX, Wait::Allowed);
        Self { file, segment, expected, position, limit, buffer: Bytes::new(), chunk, chunk_len, wait }
    }

    /// Sets the read size from the number of batch bytes still needed, so that one read fetches them all
    /// (within the size limits) and little else.
    pub(crate) fn want(&mut self, bytes: usize) {
        self.chunk_len = (bytes.min(CHUNK_MAX) + AROUND).max(CHUNK_MIN);
    }

    /// Returns the buffer that the last batches were sliced from.
    pub(crate) fn into_buffer(self) -> Bytes {
        self.buffer
    }

    pub(crate) fn wait(mut self, wait: Wait) -> Self {
        self.wait = wait;
        self
    }

    /// Returns the offset after the last batch returned or skipped.
    pub(crate) fn offset(&self) -> u64 {
        self.expected
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Skips the batches that end at or below `offset`. Their offsets must be contiguous, but their checksums
    /// are not verified: a corrupt header would cause a later offset check or the checksum of the first
    /// returned batch to fail.
    pub(crate) fn skip_below(&mut self, offset: u64) -> Result<Scanned<()>, LogError> {
        loop {
            match self.peek()? {
                Scanned::Batch(header) if header.next_offset().0 <= offset => {
                    let total = header.total_len();
                    if !self.fill(total)? {
                        return Ok(Scanned::WouldBlock);
                    }
                    self.take(&header);
                }
                Scanned::Batch(_) => return Ok(Scanned::Batch(())),
                Scanned::End => return Ok(Scanned::End),
                Scanned::WouldBlock => return Ok(Scanned::WouldBlock),
            }
        }
    }

    /// Returns the header of the next batch without consuming it.
    pub(crate) fn peek(&mut self) -> Result<Scanned<BatchHeader>, LogError> {
        if self.position == self.limit {
            return Ok(Scanned::End);
        }
        if !self.fill(BATCH_HEADER_LEN)? {
            return Ok(Scanned::WouldBlock);
        }
        let Ok(header) = BatchHeader::parse(&self.chunk) else {
            return Err(self.corrupt("invalid batch header"));
        };
        if header.base_offset != self.expected {
            return Err(self.corrupt("batch has an unexpected base offset"));
        }
        if header.total_len() as u64 > self.limit - self.position {
            return Err(self.corrupt("batch extends past the end of the segment"));
        }
        Ok(Scanned::Batch(header))
    }

    /// Returns the next batch after verifying its checksum.
    pub(crate) fn next(&mut self) -> Result<Scanned<(BatchHeader, Bytes)>, LogError> {
        let header = match self.peek()? {
            Scanned::Batch(header) => header,
            Scanned::End => return Ok(Scanned::End),
            Scanned::WouldBlock => return Ok(Scanned::WouldBlock),
        };
        Ok(self.checked(&header)?.map_or(Scanned::WouldBlock, |batch| Scanned::Batch((header, batch))))
    }

    /// Verifies and consumes the batch whose header [`BatchScan::peek`] just returned. Returns `None` if the
    /// read would block.
    pub(crate) fn checked(&mut self, header: &BatchHeader) -> Result<Option<Bytes>, LogError> {
        if !self.fill(header.total_len())? {
            return Ok(None);
        }
        let checked = self.chunk.get(CRC_START..header.total_len()).unwrap_or_default();
        if crc32c::crc32c(checked) != header.crc {
            return Err(self.corrupt("batch checksum mismatch"));
        }
        Ok(Some(self.take(header)))
    }

    /// Returns the base offset of the segment.
    pub(crate) fn segment(&self) -> Offset {
        Offset(self.segment)
    }

    pub(crate) fn corrupt(&self, what: &'static str) -> LogError {
        LogError::Corrupt { segment: Offset(self.segment), at: Offset(self.expected), what }
    }

    fn take(&mut self, header: &BatchHeader) -> Bytes {
        let batch = self.chunk.split_to(header.total_len());
        self.position += batch.len() as u64;
        assert!(self.position <= self.limit, "a returned batch must not extend past the end of the log");
        self.expected = header.next_offset().0;
        batch
    }

    /// Reads until `needed` bytes are buffered. Returns false if the read would block.
    fn fill(&mut self, needed: usize) -> Result<bool, LogError> {
        if self.chunk.len() >= needed {
            return Ok(true);
        }
        let left = memory_len(self.limit - self.position);
        if left < needed {
            return Err(self.corrupt("segment ends in the middle of a batch"));
        }
        let mut buf = vec![0; left.min(self.chunk_len.max(needed))];
        match self.wait {
            Wait::Allowed if self.file.read_at(&mut buf, self.position)? < buf.len() => {
                return Err(self.corrupt("log file is shorter than the segment"));
            }
            Wait::Never if !self.file.read_nowait(&mut buf, self.position)? => return Ok(false),
            Wait::Allowed | Wait::Never => {}
        }
        self.buffer = Bytes::from(buf);
        self.chunk = self.buffer.clone();
        Ok(true)
    }
}
