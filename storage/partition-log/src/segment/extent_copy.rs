//! Copies the small extents of a segment from WAL files into the segment's own file, where a replay reads them in
//! sequence.

use std::collections::{BTreeMap, BTreeSet};

use disk::{DiskError, DiskFile, OpenOptions, saturating_usize};

use super::{Segment, SegmentKind};
use crate::wal_links::extent_table::{HEAD_LEN, WalBackedExtent};
use crate::{LogError, LogReader};

/// One call stops after the WAL file with which it has copied this much. A sync of the WAL may have to wait for it.
const STEP_BYTES: u64 = 8 << 20;

impl LogReader {
    /// Copies a part of the extents that `files` hold into the segments' own files, and removes the links to those
    /// files. Only segments whose extents are shorter than `min_extent_bytes` on average take part. Returns the
    /// number of copied bytes, which is 0 once nothing is left that can be read. Blocks on disk I/O.
    ///
    /// The WAL must have [released](crate::LinkedWalFiles::mark_released_below) the files. No flush and no snapshot
    /// installation may run at the same time.
    ///
    /// # Errors
    /// After resource exhaustion ([`LogError::is_resource_exhausted`]) the call can be retried. Any other
    /// error is fatal to the broker (I3).
    pub fn copy_from_wal(&self, files: &BTreeSet<u64>, min_extent_bytes: u64) -> Result<u64, LogError> {
        self.shared.check_not_failed()?;
        let segments: Vec<_> = self.shared.view().segments.values().cloned().collect();
        for segment in segments.iter().filter(|segment| segment.links.has_extents_below(min_extent_bytes)) {
            let copied = self.shared.track_failure(segment.copy_from_wal(files))?;
            if copied > 0 {
                return Ok(copied);
            }
        }
        Ok(0)
    }
}

impl Segment {
    fn copy_from_wal(&self, files: &BTreeSet<u64>) -> Result<u64, LogError> {
        let by_file = match self.links.read_extents(files) {
            Err(LogError::Disk(error)) if error.is_resource_exhausted() || error.is_failed_sync() => {
                return Err(error.into());
            }
            // The segment is damaged, and its repair removes its links.
            by_file => by_file.unwrap_or_default(),
        };
        if by_file.is_empty() {
            return Ok(0);
        }
        let growing = match &self.lock().kind {
            SegmentKind::Growing { file, .. } => Some(file.clone()),
            SegmentKind::Sealed(_) => None,
        };
        let open_local =
            || self.log_dir.open(self.base, "log", OpenOptions { write: true, ..OpenOptions::default() });
        let local = growing.as_ref().map_or_else(open_local, |file| Ok(file.local_file()));
        let Some(local) = tolerate_damage(local)? else { return Ok(0) };
        let (mut copied, mut bytes) = (BTreeMap::new(), 0);
        for (file, extents) in by_file {
            if bytes < STEP_BYTES && self.copy_extents(file, &extents, &*local)? {
                bytes += extents.iter().map(|extent| u64::from(extent.len)).sum::<u64>();
                copied.insert(file, extents);
            }
        }
        local.sync_data()?;
        if let Some(growing) = growing {
            growing.forget_links(copied.keys().copied());
        }
        self.links.remove_links(&copied)?;
        // The cached file has the copied extents in memory.
        self.close_files();
        let extents = || copied.values().flatten();
        if let (Some(start), Some(end)) =
            (extents().map(|e| e.position).min(), extents().map(WalBackedExtent::end).max())
        {
            // Old records must not displace new ones.
            drop(local.release_cache(start.into(), end - u64::from(start)));
        }
        Ok(bytes)
    }

    /// Writes the extents of one WAL file to `local`. Returns false if either file is damaged.
    fn copy_extents(
        &self,
        file: u64,
        extents: &[WalBackedExtent],
        local: &dyn DiskFile,
    ) -> Result<bool, DiskError> {
        let options = OpenOptions { without_read_ahead: true, ..OpenOptions::default() };
        let Some(source) = tolerate_damage(self.log_dir.disk.open(&self.links.link_path(file), options))?
        else {
            return Ok(false);
        };
        let mut bytes = Vec::new();
        for extent in extents {
            bytes.resize(saturating_usize(extent.len), 0);
            bytes[..HEAD_LEN].copy_from_slice(&extent.head);
            if tolerate_damage(source.read_exact_at(&mut bytes[HEAD_LEN..], extent.wal_range().start))?
                .is_none()
            {
                return Ok(false);
            }
            match local.write_at(&bytes, extent.position.into()) {
                // An encrypted file reads a block before a write, which fails if the file was truncated.
                Err(DiskError::ShortRead { .. }) => return Ok(false),
                written => written?,
            }
        }
        Ok(true)
    }
}

/// Returns `None` for an error that shows a damaged file. Reads and scrubs report that.
fn tolerate_damage<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(error) if !error.is_resource_exhausted() => {
            tracing::debug!(%error, "failed to copy records from a WAL file into their segment; keeping the link");
            Ok(None)
        }
        result => result.map(Some),
    }
}
