//! Downloads the missing end of a lagging replica's active segment directly into that segment's file.
//!
//! The bytes are written after the segment's length, so no reader and no persisted state covers them, and recovery
//! truncates them. They become part of the log when a [`crate::PeerSegmentInstaller`] opens it with the peer's state.
//! If the log applies entries in the meantime, it overwrites them. That does not change them once they
//! have passed their check (I6).

use std::sync::{Arc, Mutex};

use disk::{DiskError, DiskFile as _, OpenOptions, locked};

use super::extension_progress::ExtensionProgress;
use super::index_rebuild::IndexRebuild;
use super::{Segment, SegmentKind, has_complete_file};
use crate::batch_scanner::BatchScanner;
use crate::index::{OFFSET_ENTRY_LEN, TIME_ENTRY_LEN};
use crate::paths::segment_file;
use crate::segment_data_file::SegmentDataFile;
use crate::shared_log_state::SharedLog;
use crate::{LogError, PartitionLog, SegmentInfo, sealed_segment_footer};

/// Extends the active segment to a peer's longer version of it.
#[derive(Debug)]
pub struct SegmentExtension {
    shared: Arc<SharedLog>,
    segment: Arc<Segment>,
    file: Arc<SegmentDataFile>,
    target: SegmentInfo,
    index_interval: u32,
    validation: Mutex<Option<ExtensionValidation>>,
}

/// A scan of the downloaded bytes.
#[derive(Debug)]
struct ExtensionValidation {
    /// The length of the segment, at which the scan began.
    start: u64,
    /// The entries that the index files have.
    index_written: usize,
    rebuild: IndexRebuild,
}

impl PartitionLog {
    /// Starts or resumes an extension. Returns `None` unless the active segment can be a prefix of the peer's `target`.
    /// Blocks on disk I/O.
    #[must_use]
    pub fn extend_segment(&self, target: &SegmentInfo) -> Option<SegmentExtension> {
        let segment = self.active.clone().filter(|active| active.base == target.base.0)?;
        // The open file stays writable after it was deleted or truncated.
        has_complete_file(&segment.log_dir.disk, &segment.log_dir.dir, &segment.info()).ok()?.then_some(())?;
        let state = segment.lock();
        let SegmentKind::Growing { file, .. } = &state.kind else { return None };
        let (file, is_prefix) = (
            file.clone(),
            target.generation == 0
                && (1..target.len).contains(&state.len)
                && state.next < target.next.0
                && state.extension != ExtensionProgress::Failed,
        );
        drop(state);
        let (shared, index_interval) = (self.shared.clone(), self.config.index_interval_bytes);
        let (target, validation) = (*target, Mutex::default());
        is_prefix.then_some(SegmentExtension { shared, segment, file, target, index_interval, validation })
    }
}

impl SegmentExtension {
    /// Returns the number of the target's bytes that the file has, which is where the download continues.
    #[must_use]
    pub fn downloaded_bytes(&self) -> u64 {
        let state = self.segment.lock();
        match state.extension {
            ExtensionProgress::DownloadedUpTo(end) | ExtensionProgress::VerifiedUpTo(end) => {
                end.max(state.len).min(self.target.len)
            }
            ExtensionProgress::NotStarted | ExtensionProgress::Failed => state.len.min(self.target.len),
        }
    }

    /// Writes the next chunk of the peer's log file. Borrowing `log` excludes its own appends.
    ///
    /// # Errors
    /// [`LogError::NoSuchRange`] if the log has appended beyond `position`, or has rolled the segment.
    /// [`LogError::Corrupt`] if the local file is damaged. [`LogError::Failed`] or [`LogError::Disk`].
    pub fn write_at(&self, log: &mut PartitionLog, position: u64, bytes: &[u8]) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        self.check_active(log)?;
        if !(self.segment.len()..=self.downloaded_bytes()).contains(&position) {
            return Err(LogError::NoSuchRange { segment: self.target.base });
        }
        *locked(&self.validation) = None;
        match self.file.write_at(bytes, position) {
            // An encrypted file reads its last block before a write, which fails if the file was truncated.
            Err(error @ DiskError::ShortRead { .. }) => {
                return Err(self.fail(self.segment.to_read_error(error)));
            }
            written => self.shared.track_failure(written.map_err(LogError::from))?,
        }
        self.segment.lock().extension = ExtensionProgress::DownloadedUpTo(position + bytes.len() as u64);
        Ok(())
    }

    /// Fails if the segment was rolled, replaced or deleted, after which an installation cannot rely on its file.
    ///
    /// # Errors
    /// [`LogError::NoSuchRange`].
    pub fn check_active(&self, log: &PartitionLog) -> Result<(), LogError> {
        let is_active = log.active.as_ref().is_some_and(|active| Arc::ptr_eq(active, &self.segment));
        if is_active { Ok(()) } else { Err(LogError::NoSuchRange { segment: self.target.base }) }
    }

    /// Makes the written bytes durable. No [`crate::FlushPlan`] of the log may run at the same time.
    ///
    /// # Errors
    /// [`LogError::Failed`] or [`LogError::Disk`].
    pub fn sync(&self) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        self.shared.track_failure(self.file.sync_data().map_err(LogError::from))
    }

    /// Validates about `max_bytes` more of the complete download, which `finish` then need not read. Returns true if
    /// bytes remain. It only reads, so a flush may run at the same time.
    ///
    /// # Errors
    /// Same as [`SegmentExtension::finish`].
    pub fn validate_step(&self, max_bytes: u64) -> Result<bool, LogError> {
        let mut validation = self.take_validation()?;
        let has_more = validation.rebuild.step(max_bytes).map_err(|error| self.fail_validation(error))?;
        *locked(&self.validation) = Some(validation);
        Ok(has_more)
    }

    /// Validates the downloaded bytes, and makes them durable together with the target's indexes and footer. It reads
    /// nothing that the segment already had, because the segment's checksum stands for those bytes. No
    /// [`crate::FlushPlan`] of the log may run at the same time.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Unreadable`] if the result is not the target; the segment then accepts no
    /// further extension. [`LogError::NoSuchRange`] if it was rolled or has outgrown the target. Otherwise like
    /// [`SegmentExtension::sync`].
    pub fn finish(&self) -> Result<(), LogError> {
        let (log_dir, base) = (&self.segment.log_dir, self.segment.base);
        let ExtensionValidation { index_written, rebuild, .. } = self.take_validation()?;
        let index = rebuild.finish().map_err(|error| self.fail_validation(error))?;
        if !has_complete_file(&log_dir.disk, &log_dir.dir, &self.target)? {
            let path = self.file.path().to_path_buf();
            return Err(self.fail(self.segment.to_read_error(DiskError::NotFound { path })));
        }
        self.sync()?;
        let (offsets, times) = index.encode_from(index_written);
        for (suffix, entry_len, bytes) in
            [("index", OFFSET_ENTRY_LEN, offsets), ("timeindex", TIME_ENTRY_LEN, times)]
        {
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = log_dir.open(base, suffix, options)?;
            file.write_at(&bytes, (index_written * entry_len) as u64)?;
            file.sync_data()?;
        }
        let footer = segment_file(&log_dir.dir, base, "sealed");
        sealed_segment_footer::write(&*log_dir.disk, &footer, &index.describe(&self.target))?;
        log_dir.disk.sync_dir(&log_dir.dir)?;
        self.segment.lock().extension = ExtensionProgress::VerifiedUpTo(self.target.len);
        Ok(())
    }

    /// Continues the earlier steps, unless the log has since appended, and thus overwritten bytes that they have read.
    fn take_validation(&self) -> Result<ExtensionValidation, LogError> {
        let (earlier, state) = (locked(&self.validation).take(), self.segment.lock());
        let (index, index_written) = match &state.kind {
            SegmentKind::Growing { index, index_written, .. } if state.len <= self.target.len => {
                (index, index_written.entries)
            }
            _ => return Err(LogError::NoSuchRange { segment: self.target.base }),
        };
        let rebuild = earlier.filter(|earlier| earlier.start == state.len).map(|earlier| earlier.rebuild);
        let rebuild = rebuild.unwrap_or_else(|| {
            let (file, base) = (self.file.clone(), self.segment.base);
            let scan = BatchScanner::new(file, base, state.next, state.len, self.target.len);
            IndexRebuild::resume(scan, index.clone(), state.crc, &self.target, self.index_interval)
        });
        Ok(ExtensionValidation { start: state.len, index_written, rebuild })
    }

    fn fail_validation(&self, error: LogError) -> LogError {
        // Sealing a rolled segment removes the downloaded bytes, which is no corruption.
        let is_rolled = self.shared.view().segments.keys().next_back() != Some(&self.segment.base);
        match error {
            _ if error.is_resource_exhausted() => error,
            _ if is_rolled => self.fail(LogError::NoSuchRange { segment: self.target.base }),
            _ => self.fail(error),
        }
    }

    fn fail(&self, error: LogError) -> LogError {
        self.segment.lock().extension = ExtensionProgress::Failed;
        error
    }
}
