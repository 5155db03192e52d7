//! Scans the frames of one WAL file. The file is read lazily, in large chunks.

use std::sync::Arc;

use disk::{DiskError, DiskFile, saturating_usize};
use mutant::Mutant;

use super::file_format::{BLOCK_SIZE, FRAME_HEADER_LEN, FrameHeader, FrameKind, WriteStartFrameBody};

/// Number of bytes read at a time.
const READ_CHUNK_BYTES: usize = 4 << 20;

/// A buffered reader for the frames of a WAL file. It holds what it has read, until that is discarded.
pub(crate) struct FileScanner {
    file: Arc<dyn DiskFile>,
    bytes: Vec<u8>,
    /// The file position of `bytes[0]`.
    start: usize,
    filled: usize,
    length: usize,
}

/// The result of decoding a frame at a file position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScannedFrame {
    /// A frame with valid checksums.
    Valid(FrameHeader),
    /// A frame with a valid header but a corrupt body.
    CorruptBody(FrameHeader),
    /// There is no valid frame header at this position.
    Invalid,
}

impl FileScanner {
    /// Creates a scanner for `file`. The caller passes `buffer` so that its allocation can be reused across
    /// files.
    pub(crate) fn new(file: Arc<dyn DiskFile>, buffer: Vec<u8>) -> Result<Self, DiskError> {
        let length = saturating_usize(file.len()?);
        let mut bytes = buffer;
        if bytes.len() < length.min(READ_CHUNK_BYTES) {
            bytes.resize(length.min(READ_CHUNK_BYTES), 0);
        }
        Ok(Self { file, bytes, start: 0, filled: 0, length })
    }

    /// Treats the file as ending after at most `length` bytes.
    pub(crate) fn limited_to(self, length: usize) -> Self {
        Self { length: self.length.min(length), ..self }
    }

    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }

    pub(crate) fn length(&self) -> usize {
        self.length
    }

    /// Frees the buffer's space before `position`. Those bytes cannot be read again.
    pub(crate) fn discard_before(&mut self, position: usize) {
        let start = position.clamp(self.start, self.filled);
        self.bytes.copy_within(start - self.start..self.filled - self.start, 0);
        self.start = start;
    }

    /// Returns up to `len` bytes starting at `position`, or fewer at the end of the file.
    pub(crate) fn read_bytes(&mut self, position: usize, len: usize) -> Result<&[u8], DiskError> {
        assert!(position >= self.start, "must not read discarded bytes");
        let end = position.saturating_add(len).min(self.length);
        while self.filled < end {
            let next = (self.filled + READ_CHUNK_BYTES).min(self.length);
            let space = self.filled - self.start..next - self.start;
            if self.bytes.len() < space.end {
                self.bytes.resize(space.end, 0);
            }
            let read = self.file.read_at(&mut self.bytes[space], self.filled as u64)?;
            if read < next - self.filled {
                self.length = self.filled + read;
            }
            self.filled += read;
            if read == 0 {
                break;
            }
        }
        assert!(self.filled <= self.length, "must not read past the end of the file");
        let end = end.min(self.filled);
        Ok(self.bytes.get(position - self.start..end - self.start).unwrap_or(&[]))
    }

    /// Decodes and validates the frame at `position`.
    pub(crate) fn read_frame(&mut self, position: usize, salt: u64) -> Result<ScannedFrame, DiskError> {
        let Some(header) = self.read_bytes(position, FRAME_HEADER_LEN)?.first_chunk().copied() else {
            return Ok(ScannedFrame::Invalid);
        };
        match FrameHeader::decode(&header, salt) {
            Some(header) => self.check_body(position, header),
            None => Ok(ScannedFrame::Invalid),
        }
    }

    fn check_body(&mut self, position: usize, header: FrameHeader) -> Result<ScannedFrame, DiskError> {
        // The WAL wrote this header, so its length field can be trusted. The body may still extend past the
        // end of a truncated file.
        let body = self.read_body(position, &header)?;
        let is_complete = body.len() == saturating_usize(header.body_len);
        let crc_matches =
            crc32c::crc32c(body) == header.body_crc || mutant::is_active(Mutant::BadCrcAccepted);
        let is_valid = is_complete && crc_matches;
        Ok(if is_valid { ScannedFrame::Valid(header) } else { ScannedFrame::CorruptBody(header) })
    }

    pub(crate) fn read_body(&mut self, position: usize, header: &FrameHeader) -> Result<&[u8], DiskError> {
        self.read_bytes(position + FRAME_HEADER_LEN, saturating_usize(header.body_len))
    }

    /// Tries to repair the frame at `position`, assuming that a single bit of its header was flipped.
    ///
    /// Each of the 384 candidates must match a 32-bit checksum and the known LSN, so the probability of a
    /// false match is 2^-87.
    pub(crate) fn repair_header(
        &mut self,
        position: usize,
        salt: u64,
        lsn: u64,
    ) -> Result<ScannedFrame, DiskError> {
        let Some(bytes) =
            self.read_bytes(position, FRAME_HEADER_LEN)?.first_chunk::<FRAME_HEADER_LEN>().copied()
        else {
            return Ok(ScannedFrame::Invalid);
        };
        for bit in 0..FRAME_HEADER_LEN * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            let header = FrameHeader::decode(&flipped, salt).filter(|header| header.lsn == lsn);
            if let Some(header) = header {
                return self.check_body(position, header);
            }
        }
        Ok(ScannedFrame::Invalid)
    }

    /// Returns `true` if a write after `position` records that `lsn` was already durable when it started.
    pub(crate) fn proves_durable(&mut self, position: usize, salt: u64, lsn: u64) -> Result<bool, DiskError> {
        let mut offset = (position + 1).next_multiple_of(BLOCK_SIZE);
        while offset + FRAME_HEADER_LEN <= self.length {
            if let ScannedFrame::Valid(header) = self.read_frame(offset, salt)?
                && header.kind == FrameKind::WriteStart
                && header.lsn > lsn
            {
                let start = WriteStartFrameBody::decode(self.read_body(offset, &header)?);
                if start.is_some_and(|start| start.durable_lsn >= lsn) {
                    return Ok(true);
                }
            }
            offset += BLOCK_SIZE;
        }
        Ok(false)
    }

    /// Finds the next frame after `position` whose LSN is in `lsns`.
    pub(crate) fn next_frame(
        &mut self,
        position: usize,
        salt: u64,
        lsns: std::ops::Range<u64>,
    ) -> Result<Option<(usize, FrameHeader)>, DiskError> {
        let mut offset = position + 8;
        while offset + FRAME_HEADER_LEN <= self.length {
            match self.read_frame(offset, salt)? {
                ScannedFrame::Valid(header) | ScannedFrame::CorruptBody(header)
                    if lsns.contains(&header.lsn) =>
                {
                    return Ok(Some((offset, header)));
                }
                _ => offset += 8,
            }
        }
        Ok(None)
    }
}
