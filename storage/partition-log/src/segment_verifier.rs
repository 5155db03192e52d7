//! Verifies the records of a segment as they are on the disk, in short steps.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::DiskFile as _;
use wire::ids::Offset;
use wire::record::append_checksum;

use crate::batch_scanner::{BatchScanner, MAX_READ_BYTES, ScanStepOutcome};
use crate::paths::{segment_dir, segment_file};
use crate::segment::Segment;
use crate::{LogError, LogReader, SegmentInfo};

/// Why a segment failed its verification.
#[derive(Debug)]
pub enum SegmentDamage {
    /// A batch is missing, corrupt or unreadable.
    InvalidBatch(LogError),
    /// Every batch is valid, but the batches are not those that were written.
    Altered,
}

/// The verification of the part of a segment that existed when it began.
#[derive(Debug)]
pub struct SegmentVerifier {
    reader: LogReader,
    segment: Arc<Segment>,
    info: SegmentInfo,
    scan: Option<BatchScanner>,
    crc: u32,
}

impl LogReader {
    /// Returns the first nonempty segment that ends after `offset`.
    #[must_use]
    pub fn segment_from(&self, offset: Offset) -> Option<SegmentInfo> {
        let view = self.shared.view();
        let candidates =
            view.segments.range(..=offset.0).next_back().into_iter().chain(view.segments.range(offset.0..));
        candidates.map(|(_, segment)| segment.info()).find(|info| info.next > offset && info.len > 0)
    }

    /// Starts the verification of a segment. Returns `None` if the log no longer has it.
    #[must_use]
    pub fn verifier(&self, base: Offset) -> Option<SegmentVerifier> {
        Some(SegmentVerifier::new(self.clone(), self.segment_at(base)?))
    }

    /// Returns true if the segment at `base` was written with first `len` bytes that have the checksum `crc`. Only
    /// the bytes after them are read, and false is returned if there are more than `max_read_bytes`.
    #[must_use]
    pub fn has_segment_prefix(&self, base: Offset, len: u64, mut crc: u32, max_read_bytes: u64) -> bool {
        let Some(segment) = self.segment_at(base) else { return false };
        let info = segment.info();
        if info.len.checked_sub(len).is_none_or(|suffix| suffix > max_read_bytes) {
            return false;
        }
        for position in (len..info.len).step_by(MAX_READ_BYTES) {
            let read_len = disk::saturating_usize(info.len - position).min(MAX_READ_BYTES);
            let Ok(Some(bytes)) = segment.read_range(position, read_len) else { return false };
            crc = crc32c::crc32c_append(crc, &bytes);
        }
        crc == info.crc
    }
}

impl SegmentVerifier {
    pub(crate) fn new(reader: LogReader, segment: Arc<Segment>) -> Self {
        Self { reader, info: segment.info(), segment, scan: None, crc: 0 }
    }

    /// Returns false once retention, compaction or a repair has removed the segment from the log.
    #[must_use]
    pub fn is_in_log(&self) -> bool {
        self.reader.segment_at(self.info.base).is_some_and(|current| Arc::ptr_eq(&current, &self.segment))
    }

    /// Returns the number of bytes that remain to be verified.
    #[must_use]
    pub fn remaining_bytes(&self) -> u64 {
        self.info.len - self.scan.as_ref().map_or(0, BatchScanner::position)
    }

    /// Verifies about `max_bytes` more. Blocks on disk I/O.
    ///
    /// # Errors
    /// Only resource exhaustion, which says nothing about the segment.
    pub fn step(&mut self, max_bytes: u64) -> Result<Option<SegmentDamage>, LogError> {
        match self.read_batches(max_bytes) {
            Err(error) if error.is_resource_exhausted() => Err(error),
            Err(error) => Ok(Some(SegmentDamage::InvalidBatch(error))),
            Ok(()) if self.remaining_bytes() > 0 => Ok(None),
            Ok(()) if self.crc != self.info.crc => Ok(Some(SegmentDamage::Altered)),
            Ok(()) => {
                // An operator may have replaced a damaged file that readers still have open.
                self.segment.close_files();
                Ok(None)
            }
        }
    }

    fn read_batches(&mut self, max_bytes: u64) -> Result<(), LogError> {
        let SegmentInfo { base, len, .. } = self.info;
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => {
                let file = self.segment.reopen_file()?;
                file.release_cache(0, len).map_err(|error| self.segment.to_read_error(error))?;
                self.scan.insert(BatchScanner::new(file, base.0, base.0, 0, len))
            }
        };
        let (start, epochs, log_start) = (scan.position(), self.reader.epochs(), self.reader.log_start());
        while scan.position() - start < max_bytes
            && let ScanStepOutcome::Batch((header, batch)) = scan.next()?
            && let Some((head, records)) = batch.split_first_chunk()
        {
            if header.next_offset() > log_start && !epochs.matches(&header) {
                let (offset, reason) = (Offset(header.base_offset), "batch has an unexpected leader epoch");
                return Err(LogError::Corrupt { segment: base, offset, reason });
            }
            self.crc = append_checksum(self.crc, head, records);
        }
        // The kernel keeps the pages that a range covers only partly.
        scan.release_cache_from(start.saturating_sub(max_bytes));
        Ok(())
    }
}

impl SegmentInfo {
    /// Returns the path of the segment's log file, given the directory of its log.
    #[must_use]
    pub fn log_file(&self, log_dir: &Path) -> PathBuf {
        segment_file(&segment_dir(log_dir, self.generation), self.base.0, "log")
    }
}
