//! Verifies the frames of one WAL file in steps, between which a scrub can wait for its share of the disk.

use std::path::Path;

use disk::{Disk, DiskError, OpenOptions, saturating_usize};

use super::file_format::{BLOCK_SIZE, FileHeader};
use super::frame_scanner::{FileScanner, ScannedFrame};
use crate::data_dir_layout;

const STEP_BYTES: usize = 2 << 20;

pub(super) struct FrameVerifier {
    scanner: FileScanner,
    seq: u64,
    /// The bytes that the WAL has written. A truncated file has fewer.
    length: usize,
    /// The end of the current step. The last frame of a step can extend beyond it.
    step_end: usize,
    position: usize,
    next_lsn: u64,
}

impl FrameVerifier {
    /// Opens a file, and evicts it from the page cache.
    pub(super) fn open(
        disk: &dyn Disk,
        root: &Path,
        seq: u64,
        bytes: u64,
        first_lsn: u64,
    ) -> Result<Self, DiskError> {
        let file = disk.open(&data_dir_layout::wal_file(root, seq), OpenOptions::default())?;
        file.release_cache(0, bytes)?;
        let length = saturating_usize(bytes);
        let scanner = FileScanner::new(file, Vec::new())?.limited_to(length);
        Ok(Self { scanner, seq, length, step_end: 0, position: BLOCK_SIZE, next_lsn: first_lsn })
    }

    /// Returns zero at the end of the file.
    pub(super) fn next_step_bytes(&self) -> usize {
        STEP_BYTES.min(self.length - self.step_end)
    }

    /// Verifies the frames that start within the next step. Returns false if the file is damaged.
    pub(super) fn step(&mut self) -> Result<bool, DiskError> {
        self.step_end += self.next_step_bytes();
        let header = FileHeader::decode(self.scanner.read_bytes(0, BLOCK_SIZE)?);
        let Some(header) = header.filter(|header| header.seq == self.seq) else { return Ok(false) };
        while self.position < self.step_end {
            match self.scanner.read_frame(self.position, header.salt)? {
                ScannedFrame::Valid(frame) if frame.lsn == self.next_lsn => {
                    self.position += frame.total_len()
                }
                _ => return Ok(false),
            }
            self.next_lsn += 1;
        }
        Ok(true)
    }
}
