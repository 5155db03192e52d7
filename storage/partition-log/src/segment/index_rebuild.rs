//! Reads a segment, validates it and builds its index, at once or in steps.

use std::sync::Arc;

use disk::DiskFile;

use crate::LogError;
use crate::batch_scanner::{BatchScanner, ScanStepOutcome};
use crate::index::SegmentIndex;
use crate::state_snapshot::SegmentInfo;

/// A scan to the end of a segment. It must not be used after an error.
#[derive(Debug)]
pub(crate) struct IndexRebuild {
    scan: BatchScanner,
    /// The index and the checksum of the bytes before `scan`.
    index: SegmentIndex,
    crc: u32,
    info: SegmentInfo,
    interval: u32,
}

impl IndexRebuild {
    /// Starts at the first batch.
    pub(crate) fn new(file: Arc<dyn DiskFile>, info: &SegmentInfo, interval: u32) -> Self {
        let scan = BatchScanner::new(file, info.base.0, info.base.0, 0, info.len);
        Self::resume(scan, SegmentIndex::default(), 0, info, interval)
    }

    /// Starts at the position of `scan`. `index` and `crc` cover the bytes before it.
    pub(super) fn resume(
        scan: BatchScanner,
        index: SegmentIndex,
        crc: u32,
        info: &SegmentInfo,
        interval: u32,
    ) -> Self {
        Self { scan, index, crc, info: *info, interval }
    }

    /// Reads about `max_bytes` more. Returns true if bytes remain.
    pub(crate) fn step(&mut self, max_bytes: u64) -> Result<bool, LogError> {
        let end = self.scan.position().saturating_add(max_bytes);
        while self.scan.position() < end {
            let position = self.scan.position();
            let ScanStepOutcome::Batch((header, batch)) = self.scan.next()? else { return Ok(false) };
            self.crc = crc32c::crc32c_append(self.crc, &batch);
            let relative = u32::try_from(header.base_offset - self.info.base.0);
            let (Ok(relative), Ok(position)) = (relative, u32::try_from(position)) else {
                return Err(self.scan.corrupt("the segment is too large"));
            };
            self.index.add_batch(relative, position, header.max_timestamp, self.interval);
        }
        Ok(self.scan.position() < self.info.len)
    }

    /// Reads the rest, and returns the index if the segment is the expected one.
    pub(crate) fn finish(mut self) -> Result<SegmentIndex, LogError> {
        self.step(u64::MAX)?;
        if self.scan.offset() != self.info.next.0 || self.crc != self.info.crc {
            return Err(self
                .scan
                .corrupt("segment end offset or checksum does not match the persisted state"));
        }
        Ok(self.index)
    }
}

/// Reads the entire segment, validates it against `info` and builds a new index.
pub(super) fn rebuild_index(
    file: Arc<dyn DiskFile>,
    info: &SegmentInfo,
    interval: u32,
) -> Result<SegmentIndex, LogError> {
    IndexRebuild::new(file, info, interval).finish()
}
