//! Operations on a segment whose files may be damaged.

use std::path::PathBuf;
use std::sync::Arc;

use disk::{DiskError, OpenOptions, saturating_usize};

use super::{REBUILD_INDEX_INTERVAL, Segment, SegmentKind, rebuild_index};
use crate::batch_scanner::{BlockingIoMode, ScanStepOutcome};
use crate::index::{IndexPrefix, OFFSET_ENTRY_LEN, TIME_ENTRY_LEN};
use crate::paths::segment_file;
use crate::segment_data_file::SegmentDataFile;
use crate::{LogError, sealed_segment_footer};

impl Segment {
    /// Opens the log file by its path. A file that is already open stays readable after it was deleted.
    pub(crate) fn reopen_file(&self) -> Result<Arc<SegmentDataFile>, LogError> {
        self.log_dir.open_log(self.base, OpenOptions::default()).map_err(|error| self.to_read_error(error))
    }

    /// Makes the next read of a sealed segment open its files again.
    pub(crate) fn close_files(&self) {
        self.log_dir.cache.remove(self.cache_key);
    }

    /// Returns the next offset at which a read may succeed, after a read of `offset` has failed.
    pub(crate) fn offset_after_damage(&self, offset: u64) -> u64 {
        let growing = match &self.lock().kind {
            SegmentKind::Growing { index, .. } => Some(index.entry_after(offset - self.base)),
            SegmentKind::Sealed(_) => None,
        };
        let entry = growing.unwrap_or_else(|| {
            let open = self.open_sealed(BlockingIoMode::Allowed).ok()??;
            let entry = open.index.entry_after(offset - self.base)?;
            (u64::from(entry.position) < open.file.len().ok()?).then_some(entry)
        });
        let indexed = entry.map_or(self.next_offset(), |entry| self.base + u64::from(entry.relative_offset));
        self.declared_batch_end(offset).map_or(indexed, |declared| declared.min(indexed))
    }

    /// Returns the end of the batch that contains `offset`, according to its unverified header.
    fn declared_batch_end(&self, offset: u64) -> Option<u64> {
        let mut scan = self.scan_for_offset(offset, 0, BlockingIoMode::Allowed).ok()??;
        scan.set_read_hint(0);
        scan.skip_below(offset).ok()?;
        let ScanStepOutcome::Batch(header) = scan.peek().ok()? else { return None };
        Some(header.next_offset().0)
    }

    /// Rewrites the indexes and the footer if any of them is damaged, and returns the damaged files.
    pub(crate) fn repair_indexes(&self) -> Result<Vec<PathBuf>, LogError> {
        let mut damaged = Vec::new();
        for (suffix, len, crc) in self.expected_index_files() {
            match self.stored_checksum(suffix, len) {
                Ok(stored) if stored == crc => {}
                Err(error) if error.is_resource_exhausted() => return Err(error.into()),
                _ => damaged.push(segment_file(self.dir(), self.base, suffix)),
            }
        }
        damaged.dedup();
        if damaged.is_empty() {
            return Ok(damaged);
        }
        let info = self.info();
        let rebuild = || rebuild_index(self.reopen_file()?, &info, REBUILD_INDEX_INTERVAL);
        let rebuilt = self.is_sealed().then(rebuild).transpose()?;
        // A new file does not inherit a bad sector or a corrupt encryption header.
        for path in damaged.iter().filter(|path| self.log_dir.disk.exists(path)) {
            self.log_dir.disk.remove(path)?;
        }
        if let SegmentKind::Growing { index, index_written, .. } = &mut self.lock().kind {
            (*index, *index_written) = (index.without_thinned_entries(), IndexPrefix::default());
        }
        match rebuilt {
            Some(index) => self.save_rebuilt_index(&info, &index)?,
            None => self.flush()?,
        }
        Ok(damaged)
    }

    /// Returns the suffix of each index or footer file, with the length and the checksum of its written part.
    fn expected_index_files(&self) -> Vec<(&'static str, usize, u32)> {
        let describe = |suffix, bytes: &[u8]| (suffix, bytes.len(), crc32c::crc32c(bytes));
        match &self.lock().kind {
            SegmentKind::Growing { index_written: IndexPrefix { entries: 0, .. }, .. } => Vec::new(),
            SegmentKind::Growing { index_written: written, .. } => vec![
                ("index", written.entries * OFFSET_ENTRY_LEN, written.offset_crc),
                ("timeindex", written.entries * TIME_ENTRY_LEN, written.time_crc),
            ],
            SegmentKind::Sealed(info) => {
                let entries = saturating_usize(info.index_entries);
                let footer = sealed_segment_footer::encode(info);
                vec![
                    ("index", entries * OFFSET_ENTRY_LEN, info.index_crc),
                    ("timeindex", entries * TIME_ENTRY_LEN, info.time_index_crc),
                    // All valid footers have the same CRC, because they end with their own. The second check
                    // tells them apart.
                    describe("sealed", &footer),
                    describe("sealed", &footer[..footer.len() - size_of::<u32>()]),
                ]
            }
        }
    }

    fn stored_checksum(&self, suffix: &str, len: usize) -> Result<u32, DiskError> {
        let (file, mut bytes) = (self.log_dir.open(self.base, suffix, OpenOptions::default())?, vec![0; len]);
        file.release_cache(0, len as u64)?;
        file.read_exact_at(&mut bytes, 0)?;
        Ok(crc32c::crc32c(&bytes))
    }
}
