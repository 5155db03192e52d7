//! Rewrites the first segment without its records below the log start offset.
//!
//! Retention advances the log start to the end of a segment. A client's request, a mirror, or the leader of a replica
//! with other segments can move it into one, whose deleted records would then stay for as long as its last record.

use std::sync::Arc;

use bytes::Bytes;
use wire::ids::Offset;
use wire::record::{BatchHeader, retain_records};

use crate::batch_scanner::{BatchScanner, BlockingIoMode, ScanStepOutcome};
use crate::replacement_writer::ReplacementWriter;
use crate::segment::Segment;
use crate::{LogError, LogReader, PartitionLog};

/// Number of log bytes that one step copies.
const STEP_BYTES: usize = 1 << 20;
/// The retained records are split into this many segments, unless those would be smaller than `MIN_OUTPUT_BYTES`. A log
/// start that keeps advancing then drops whole segments, and copies few records again.
const OUTPUT_SEGMENTS: u64 = 16;
const MIN_OUTPUT_BYTES: u64 = 8 << 20;

/// The rewrite of one segment. Dropping it deletes the new files. No compaction or repair may run at the same time.
#[derive(Debug)]
pub struct PrefixRemoval {
    reader: LogReader,
    segment: Arc<Segment>,
    log_start: Offset,
    max_output_bytes: u64,
    /// Set by the first step.
    copy: Option<(BatchScanner, ReplacementWriter)>,
}

impl LogReader {
    /// Returns the bytes of the first segment that precede the log start, and its other bytes. Returns `None` if it has
    /// no record below the log start. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a read.
    pub fn measure_deleted_prefix(&self) -> Result<Option<(u64, u64)>, LogError> {
        let Some((segment, log_start)) = self.partly_deleted_segment() else { return Ok(None) };
        let mut scan = scan_from(&segment, Offset(segment.base()))?;
        loop {
            match scan.next()? {
                ScanStepOutcome::Batch((header, batch)) if header.base_offset < log_start.0 => {
                    let retained = without_deleted_records(&header, &batch, log_start);
                    if retained.map_or(0, |(retained, _)| retained.record_count) < header.record_count {
                        break;
                    }
                }
                _ => return Ok(None),
            }
        }
        let deleted_bytes = scan_from(&segment, log_start)?.position();
        Ok(Some((deleted_bytes, segment.len() - deleted_bytes)))
    }

    /// Returns true if the log start is within the first segment. Does not access the disk.
    #[must_use]
    pub fn starts_within_segment(&self) -> bool {
        self.partly_deleted_segment().is_some()
    }

    fn partly_deleted_segment(&self) -> Option<(Arc<Segment>, Offset)> {
        let view = self.shared.view();
        let (_, first) = view.segments.first_key_value().filter(|(base, _)| **base < view.log_start)?;
        Some((first.clone(), Offset(view.log_start)))
    }
}

impl PartitionLog {
    /// Starts to rewrite the first segment, and rolls it if it is the active one. Returns `None` if the log start is not
    /// within it.
    ///
    /// # Errors
    /// [`LogError::Failed`], or [`LogError::Disk`] if the next segment cannot be created.
    pub fn start_prefix_removal(&mut self) -> Result<Option<PrefixRemoval>, LogError> {
        let reader = self.reader();
        let Some((segment, log_start)) = reader.partly_deleted_segment() else { return Ok(None) };
        self.close_segment(Offset(segment.base()))?;
        let max_output_bytes = self.compacted_segment_bytes();
        Ok(Some(PrefixRemoval { reader, segment, log_start, max_output_bytes, copy: None }))
    }
}

impl PrefixRemoval {
    /// Copies a part of the retained records, and returns their size. Returns `None` once the new segments are durable
    /// and have replaced the old one. Blocks on disk I/O.
    ///
    /// # Errors
    /// Same as for reads and flushes. An error ends the rewrite, and leaves the log unchanged.
    pub fn step(&mut self) -> Result<Option<usize>, LogError> {
        let (mut scan, mut writer) = self.copy.take().map_or_else(|| self.start_copy(), Ok)?;
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let ScanStepOutcome::Batch((header, batch)) = scan.next()? else {
                writer.fill_to(self.segment.next_offset())?;
                return writer.finish().map(|_| None);
            };
            bytes += batch.len();
            if let Some((header, batch)) = without_deleted_records(&header, &batch, self.log_start) {
                writer.add(&header, &batch)?;
            }
        }
        self.copy = Some((scan, writer));
        Ok(Some(bytes))
    }

    fn start_copy(&self) -> Result<(BatchScanner, ReplacementWriter), LogError> {
        let scan = scan_from(&self.segment, self.log_start)?;
        let output_bytes = ((self.segment.len() - scan.position()) / OUTPUT_SEGMENTS).max(MIN_OUTPUT_BYTES);
        let mut writer = ReplacementWriter::new(
            &self.reader.shared,
            output_bytes.min(self.max_output_bytes),
            scan.offset(),
        );
        writer.inputs.push(self.segment.clone());
        Ok((scan, writer))
    }
}

/// Returns a scan whose next batch contains `offset`.
fn scan_from(segment: &Segment, offset: Offset) -> Result<BatchScanner, LogError> {
    let scan = segment.scan_for_offset(offset.0, usize::MAX, BlockingIoMode::Allowed)?;
    // Only a non-blocking read can return `None`.
    let mut scan = scan.ok_or(LogError::NoSuchRange { segment: Offset(segment.base()) })?;
    scan.skip_below(offset.0)?;
    Ok(scan)
}

/// Returns what remains of a batch from `log_start` on. A batch that cannot be decoded is kept, as by compaction.
fn without_deleted_records(
    header: &BatchHeader,
    batch: &Bytes,
    log_start: Offset,
) -> Option<(BatchHeader, Bytes)> {
    if header.next_offset() <= log_start {
        return None;
    }
    let mut has_deleted_record = false;
    if header.base_offset < log_start.0 && header.record_count > 0 {
        let retained = retain_records(batch, |offset| {
            has_deleted_record |= offset < log_start;
            offset >= log_start
        });
        if let (Ok(retained), true) = (retained, has_deleted_record) {
            return retained.and_then(|batch| Some((BatchHeader::parse(&batch).ok()?, batch)));
        }
    }
    Some((*header, batch.clone()))
}
