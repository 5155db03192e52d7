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
    /// Read by the first step.
    header: Option<FileHeader>,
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
        Ok(Self {
            scanner,
            seq,
            header: None,
            length,
            step_end: 0,
            position: BLOCK_SIZE,
            next_lsn: first_lsn,
        })
    }

    /// Returns zero at the end of the file.
    pub(super) fn next_step_bytes(&self) -> usize {
        STEP_BYTES.min(self.length - self.step_end)
    }

    /// Verifies the frames that start within the next step. Returns false if the file is damaged.
    pub(super) fn step(&mut self) -> Result<bool, DiskError> {
        if self.step_end == 0 {
            self.header = FileHeader::decode(self.scanner.read_bytes(0, BLOCK_SIZE)?);
        }
        self.step_end += self.next_step_bytes();
        let Some(header) = self.header.filter(|header| header.seq == self.seq) else { return Ok(false) };
        self.scanner.discard_before(self.position);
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

#[cfg(test)]
mod tests {
    use disk::faulty::FaultyDisk;

    use super::*;
    use crate::wal::file_format::{FrameHeader, FrameKind};

    #[test]
    fn large_file_is_verified_to_its_last_frame_in_a_small_buffer() {
        let header = FileHeader { direct: false, seq: 1, salt: 7, first_lsn: 1, previous_last_lsn: 0 };
        let (mut bytes, mut last_body) = (header.encode(), 0);
        // Some frames span several steps.
        for (lsn, body_len) in (1..=24).zip([100, 5_000_001, 700_003, 9].into_iter().cycle()) {
            let body = vec![u8::try_from(lsn).unwrap(); saturating_usize(body_len)];
            let (kind, body_crc) = (FrameKind::Pad, crc32c::crc32c(&body));
            let frame = FrameHeader { body_len, kind, flags: 0, lsn, group: 0, index: 0, term: 0, body_crc };
            let end = bytes.len() + frame.total_len();
            bytes.extend_from_slice(&frame.encode(header.salt));
            last_body = bytes.len();
            bytes.extend_from_slice(&body);
            bytes.resize(end, 0);
        }
        let (disk, root) = (FaultyDisk::without_crashes(), Path::new("/data"));
        let path = data_dir_layout::wal_file(root, 1);
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        let file =
            disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap();
        file.write_at(&bytes, 0).unwrap();
        let verify = || {
            let mut verifier = FrameVerifier::open(&disk, root, 1, bytes.len() as u64, 1).unwrap();
            while verifier.next_step_bytes() > 0 && verifier.step().unwrap() {}
            assert!(verifier.scanner.into_buffer().len() < bytes.len() / 2);
            verifier.next_lsn - 1
        };
        assert_eq!(verify(), 24);
        file.write_at(&[0], last_body as u64).unwrap();
        assert_eq!(verify(), 23);
    }
}
