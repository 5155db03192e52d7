//! Reads the batches of a log file in order and checks them.

use std::sync::Arc;

use bytes::Bytes;
use disk::{DiskFile, memory_len};
use wire::ids::Offset;
use wire::record::{BATCH_HEADER_LEN, BatchHeader};

use crate::LogError;

/// Where the checksummed part of a batch begins (table in `wire::record`).
const CRC_START: usize = 21;

/// Minimum size of a read: few system calls, and the data is still in the L2 cache when it is checked.
const CHUNK_MIN: usize = 64 << 10;
/// Maximum size of a read, unless one batch is larger. It is what clients ask of a partition by default.
const CHUNK_MAX: usize = 1 << 20;
/// What a reader needs beside its batches: those between the entry of the index and the first, and the header behind the last.
const AROUND: usize = 8 << 10;

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Allowed,
    /// Only read what is in the page cache or our own caches.
    Never,
}

/// One step of a scan.
#[derive(Debug)]
pub(crate) enum Scanned<T> {
    Batch(T),
    End,
    WouldBlock,
}

/// A position in a log file from which batches are read.
#[derive(Debug)]
pub(crate) struct BatchScan {
    file: Arc<dyn DiskFile>,
    /// First offset of the segment, for errors.
    segment: u64,
    /// Offset that the next batch must have.
    expected: u64,
    /// Position of the next batch.
    position: u64,
    /// End of the bytes that belong to the log.
    limit: u64,
    /// What was read last.
    buffer: Bytes,
    /// Its bytes from `position` on.
    chunk: Bytes,
    chunk_len: usize,
    wait: Wait,
}

impl BatchScan {
    /// A scan of `file` from `position`, where the batch with first offset `expected` begins, up to `limit`.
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

    /// Says how many bytes of batches are still wanted, so that one read brings them all, within its bounds, and little else.
    pub(crate) fn want(&mut self, bytes: usize) {
        self.chunk_len = (bytes.min(CHUNK_MAX) + AROUND).max(CHUNK_MIN);
    }

    /// What the last batches were cut from.
    pub(crate) fn into_buffer(self) -> Bytes {
        self.buffer
    }

    pub(crate) fn wait(mut self, wait: Wait) -> Self {
        self.wait = wait;
        self
    }

    /// Offset after the last batch returned or skipped.
    pub(crate) fn offset(&self) -> u64 {
        self.expected
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Skips batches that end at or below `offset`. Their headers must follow each other, but their records
    /// are not checked; a false header would make a later offset or the checksum of the first returned batch
    /// fail.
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

    /// The header of the next batch, without consuming it.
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

    /// The next batch, its checksum verified.
    pub(crate) fn next(&mut self) -> Result<Scanned<(BatchHeader, Bytes)>, LogError> {
        let header = match self.peek()? {
            Scanned::Batch(header) => header,
            Scanned::End => return Ok(Scanned::End),
            Scanned::WouldBlock => return Ok(Scanned::WouldBlock),
        };
        Ok(self.checked(&header)?.map_or(Scanned::WouldBlock, |batch| Scanned::Batch((header, batch))))
    }

    /// The batch whose header [`BatchScan::peek`] has just returned, its checksum verified; `None` if that would mean waiting.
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

    /// First offset of the segment.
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

    /// Reads until `needed` bytes are available. False if that would mean waiting.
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
