//! Rebuilds a damaged segment from batches that may come from several copies of the log. The damaged files stay
//! unchanged until no persisted state references them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::{DIRECT_ALIGN, DiskFile as _, OpenOptions};
use wire::ids::Offset;
use wire::record::{BatchHeader, stamp};

use crate::batch_scanner::{CRC_START, MAX_READ_BYTES};
use crate::paths::{extents_dir, segment_file};
use crate::replacement_writer::ReplacementWriter;
use crate::segment::Segment;
use crate::{LogError, LogReader, PartitionLog, SegmentDamage, SegmentInfo, SegmentVerifier};

/// A segment that is being rebuilt. Dropping it deletes the new files. No compaction may run at the same time.
#[derive(Debug)]
pub struct SegmentRebuild {
    writer: ReplacementWriter,
    original: Arc<Segment>,
    has_gap: bool,
}

impl PartitionLog {
    /// Rolls the segment at `base` if it is the active one, so that it no longer changes.
    ///
    /// # Errors
    /// [`LogError::Failed`], or [`LogError::Disk`] if the next segment cannot be created.
    pub fn close_segment(&mut self, base: Offset) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        if self.active.as_ref().is_some_and(|active| active.base() == base.0 && active.len() > 0) {
            self.roll_segment(self.next_offset().0)?;
        }
        Ok(())
    }

    /// Replaces a segment with its [sealed](SegmentRebuild::seal) rebuild. The next state references the new files.
    pub fn install_rebuild(&mut self, mut rebuild: SegmentRebuild) {
        assert!(Arc::ptr_eq(&self.shared, &rebuild.writer.shared), "the rebuild must belong to this log");
        assert_eq!(rebuild.writer.next, rebuild.original.next_offset(), "the rebuild must be complete");
        self.unsealed.retain(|segment| segment.as_ptr() != Arc::as_ptr(&rebuild.original));
        rebuild.writer.replace_inputs();
    }
}

impl LogReader {
    /// Starts to rebuild a [closed](PartitionLog::close_segment) segment. Returns `None` if the log no longer has it.
    #[must_use]
    pub fn rebuild_segment(&self, base: Offset) -> Option<SegmentRebuild> {
        let original = self.segment_at(base)?;
        let mut writer = ReplacementWriter::new(&self.shared, u32::MAX.into(), base.0);
        writer.inputs.push(original.clone());
        Some(SegmentRebuild { writer, original, has_gap: false })
    }
}

impl SegmentRebuild {
    /// Returns the description of the segment that is being replaced.
    #[must_use]
    pub fn original(&self) -> SegmentInfo {
        self.original.info()
    }

    /// Returns true if the batches are valid, belong to this log's history and fit into the rest of the segment.
    #[must_use]
    pub fn accepts(&self, batches: &[Bytes]) -> bool {
        let end = batches.iter().try_fold(self.writer.next, |next, batch| {
            let header = BatchHeader::parse(batch).ok()?;
            let is_valid =
                header.total_len() == batch.len() && crc32c::crc32c(&batch[CRC_START..]) == header.crc;
            (is_valid && header.base_offset >= next && self.writer.epochs.matches(&header))
                .then(|| header.next_offset().0)
        });
        end.is_some_and(|end| end <= self.original.next_offset())
    }

    /// Appends [accepted](Self::accepts) batches. Offsets that no batch covers become a gap.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn append(&mut self, batches: &[Bytes]) -> Result<(), LogError> {
        batches.iter().try_for_each(|batch| {
            let header = BatchHeader::parse(batch).map_err(LogError::BadBatch)?;
            self.has_gap |= header.base_offset > self.writer.next;
            self.writer.add(&header, batch)
        })
    }

    /// Appends a new batch in place of the lost one at `offset`.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn append_substitute(&mut self, offset: Offset, mut batch: Vec<u8>) -> Result<(), LogError> {
        stamp(&mut batch, offset, self.writer.epochs.epoch_at(offset).unwrap_or_default());
        self.has_gap = true;
        self.append(&[batch.into()])
    }

    /// Ends the segment, makes it durable and reads it back from the disk.
    ///
    /// # Errors
    /// [`LogError::Disk`], or the error of the read.
    pub fn seal(&mut self) -> Result<(), LogError> {
        self.has_gap |= self.writer.next < self.original.next_offset();
        self.writer.fill_to(self.original.next_offset())?;
        self.writer.seal()?;
        for output in &self.writer.outputs {
            let (reader, segment) = (LogReader::new(self.writer.shared.clone()), Offset(output.base()));
            match SegmentVerifier::new(reader, output.clone()).step(u64::MAX)? {
                Some(SegmentDamage::InvalidBatch(error)) => return Err(error),
                Some(SegmentDamage::Altered) => {
                    return Err(LogError::Corrupt {
                        segment,
                        offset: segment,
                        reason: "segment checksum mismatch",
                    });
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Returns whether the sealed segment has the bytes with which the original was written. Returns `None` if it
    /// has other bytes and a gap, because a gap can be stored in several ways.
    #[must_use]
    pub fn matches_original(&self) -> Option<bool> {
        let is_identical =
            matches!(&self.writer.outputs[..], [only] if only.info().crc == self.original().crc);
        (is_identical || !self.has_gap).then_some(is_identical)
    }

    /// Durably copies what is readable of the original log file into `dir`, which must exist. A read error may be
    /// temporary, so after one the files themselves are also linked into the subdirectory `unreadable`.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn copy_original_to(&self, dir: &Path) -> Result<(), LogError> {
        let source = match self.original.reopen_file() {
            Err(error) if !error.is_resource_exhausted() => return self.link_original_to(dir),
            source => source?,
        };
        let Ok(len) = source.len() else { return self.link_original_to(dir) };
        let (disk, options) = (
            &self.writer.shared.log_dir.disk,
            OpenOptions { create: true, write: true, ..OpenOptions::default() },
        );
        let copy = disk.open(&segment_file(dir, self.original.base(), "log"), options)?;
        let (mut buffer, mut position, mut is_complete) = (vec![0; MAX_READ_BYTES], 0, true);
        while position < len {
            let read = source
                .read_at(&mut buffer, position)
                .or_else(|_| source.read_at(&mut buffer[..DIRECT_ALIGN], position));
            is_complete &= read.is_ok();
            let read = read.unwrap_or(0);
            copy.write_at(&buffer[..read], position)?;
            position += if read == 0 { DIRECT_ALIGN } else { read } as u64;
        }
        copy.sync_data()?;
        disk.sync_dir(dir)?;
        if is_complete { Ok(()) } else { self.link_original_to(dir) }
    }

    fn link_original_to(&self, dir: &Path) -> Result<(), LogError> {
        let (disk, base, dir) =
            (&*self.writer.shared.log_dir.disk, self.original.base(), dir.join("unreadable"));
        let [(from_log, from_extents), (to_log, to_extents)] =
            [self.original.dir(), &dir].map(|dir| (segment_file(dir, base, "log"), extents_dir(dir, base)));
        disk.remove_dir_all(&dir)?;
        disk::create_dir_durably(disk, &to_extents, 2)?;
        disk.hard_link(&from_log, &to_log)?;
        if disk.exists(&from_extents) {
            for entry in disk.list(&from_extents)? {
                disk.hard_link(&from_extents.join(&entry.name), &to_extents.join(&entry.name))?;
            }
        }
        disk.sync_dir(&to_extents)?;
        Ok(disk.sync_dir(&dir)?)
    }
}
