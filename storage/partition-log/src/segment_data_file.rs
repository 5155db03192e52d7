//! The log file of a segment, parts of which may be stored in write-ahead log (WAL) files.
//!
//! When a batch is applied, it is already durable in the WAL. Instead of writing a large batch again, the
//! segment hard-links the WAL file into its own directory and records the batch's location as an extent.
//! Readers see one contiguous file. The filesystem keeps the WAL file as long as any link to it exists.
//!
//! ```text
//! <base>.log              own bytes ┆   hole   ┆ own bytes ┆ hole …
//! <base>.extents/table              └ position, length, number of the file, offset in it, first 16 bytes
//! <base>.extents/<number>             hard link to the file
//! ```
//!
//! **Invariant:** if an extent's WAL file is not linked here, its bytes are in the log file itself. A segment
//! therefore releases a WAL file by copying the bytes into the hole, syncing them and removing the link. The
//! table does not change. [`crate::wal_links`] frees the parts of WAL files that no extent uses.

mod extent_check;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use disk::{Disk, DiskError, DiskFile, OpenOptions, locked_for_io, saturating_usize};
use mutant::Mutant;
use wire::ids::Offset;

use crate::batch_scanner::BlockingIoMode;
use crate::paths::{extents_dir, segment_file};
use crate::wal_links::extent_table::{self, ENTRY_LEN, HEAD_LEN, TABLE_FILE, WalBackedExtent};
use crate::wal_links::open_link_cache::{OpenLinkCache, OpenLinkKey};

/// The location of a batch that is durable in a WAL file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalBatchLocation {
    /// The WAL file number. Numbers are never reused.
    pub file: u64,
    /// Current path of the file.
    pub path: PathBuf,
    /// Byte offset of the batch in the file.
    pub offset: u64,
}

/// Opens the log file of the segment with base offset `base` in `dir`, for tools that read a segment without
/// opening the log. The result includes the bytes that are stored in WAL files.
///
/// # Errors
/// [`DiskError`] if the file does not exist or cannot be read.
pub fn open_segment(disk: &Arc<dyn Disk>, dir: &Path, base: Offset) -> Result<Box<dyn DiskFile>, DiskError> {
    Ok(Box::new(SegmentDataFile::open(
        disk,
        &Arc::new(OpenLinkCache::new(1)),
        dir,
        base.0,
        OpenOptions::default(),
    )?))
}

/// A segment's log file together with its WAL extents. It has a single writer.
#[derive(Debug)]
pub(crate) struct SegmentDataFile {
    disk: Arc<dyn Disk>,
    local: Arc<dyn DiskFile>,
    /// The file that replaced `local` during a snapshot installation. It is opened when a reader finds a WAL
    /// link missing, and contains all bytes.
    replacement: OnceLock<Arc<dyn DiskFile>>,
    dir: PathBuf,
    open_links: Arc<OpenLinkCache>,
    /// Identifies this instance in the cache of open links.
    link_owner: u64,
    state: Mutex<WalExtentState>,
}

#[derive(Debug, Default)]
struct WalExtentState {
    /// Sorted by position.
    extents: Vec<WalBackedExtent>,
    /// Numbers of the WAL files that are hard-linked in the extents directory.
    linked: BTreeSet<u64>,
    /// Number of table entries that were removed from `extents`, because their bytes are in the log file.
    forgotten_extents: usize,
    /// The extent table file, which is open from a write to it until the next sync.
    table: Option<Arc<dyn DiskFile>>,
    pending_sync: UnsyncedFiles,
}

impl WalExtentState {
    fn table_entries(&self) -> usize {
        self.forgotten_extents + self.extents.len()
    }
}

/// The files that the next sync must cover. After opening an existing log file this is everything, because
/// the previous process may not have synced it.
#[derive(Debug, Clone, Copy, Default)]
struct UnsyncedFiles {
    local: bool,
    extents: bool,
    dir: bool,
}

/// Where the bytes at a position are stored, and the position at which that changes.
#[derive(Clone, Copy)]
enum SegmentByteLocation {
    Local { end: u64 },
    Head { bytes: [u8; HEAD_LEN], from: usize },
    InWal { file: u64, offset: u64, end: u64 },
}

impl SegmentDataFile {
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        open_links: &Arc<OpenLinkCache>,
        dir: &Path,
        base: u64,
        options: OpenOptions,
    ) -> Result<Self, DiskError> {
        let local = disk.open(&segment_file(dir, base, "log"), options)?;
        let (dir, mut state) = (extents_dir(dir, base), WalExtentState::default());
        if !options.create_new {
            state.linked = extent_table::list_links(&**disk, &dir)?;
            // Without links, only a writer needs the table, to find its end.
            if options.write || !state.linked.is_empty() {
                state.extents = extent_table::read_table(&**disk, &dir)?;
            }
        }
        let has_extents = !state.extents.is_empty();
        state.pending_sync =
            UnsyncedFiles { local: !options.create_new, extents: has_extents, dir: has_extents };
        Ok(Self {
            disk: disk.clone(),
            local,
            replacement: OnceLock::new(),
            dir,
            open_links: open_links.clone(),
            link_owner: open_links.new_owner(),
            state: Mutex::new(state),
        })
    }

    /// Returns the extents in memory, and the numbers of the linked WAL files.
    pub(crate) fn extents_and_links(&self) -> (Vec<WalBackedExtent>, BTreeSet<u64>) {
        let state = self.lock();
        (state.extents.clone(), state.linked.clone())
    }

    pub(crate) fn is_linked(&self, file: u64) -> bool {
        self.lock().linked.contains(&file)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let state = self.lock();
        state.extents.capacity() * size_of::<WalBackedExtent>() + state.linked.len() * size_of::<u64>()
    }

    /// Appends an extent that begins at the current end of the file, and whose WAL file is linked.
    pub(crate) fn append_extent(&self, extent: WalBackedExtent) -> Result<(), DiskError> {
        assert!(extent.len as usize >= HEAD_LEN, "an extent must be at least as long as its head");
        let count = self.lock().table_entries();
        // Write without holding the lock, so that readers are not blocked.
        let table = self.table()?;
        table.write_at(&extent.encode(), (count * ENTRY_LEN) as u64)?;
        let mut state = self.lock();
        let end = state.extents.last().map_or(0, WalBackedExtent::end);
        assert!(end <= extent.position.into(), "extents must not overlap");
        state.extents.push(extent);
        state.pending_sync.extents = true;
        // A concurrent sync may have closed the table. The next one must use a handle that saw this write (I3).
        state.table = Some(table);
        Ok(())
    }

    /// Hard-links a WAL file into the segment's extents directory. Returns false if that is not possible.
    pub(crate) fn link_wal_file(&self, file: u64, wal_path: &Path) -> Result<bool, DiskError> {
        if self.lock().table_entries() == 0 {
            self.disk.create_dir_all(&self.dir)?;
            self.lock().pending_sync.dir = true;
        }
        let link_path = extent_table::link_path(&self.dir, file);
        let link_result = match self.disk.hard_link(wal_path, &link_path) {
            // A process that died before writing the extent left this link behind.
            Err(DiskError::AlreadyExists { .. }) => {
                self.disk.remove(&link_path)?;
                self.disk.hard_link(wal_path, &link_path)
            }
            other => other,
        };
        match link_result {
            // Only the link count prevents the WAL from overwriting the file, so verify it.
            Ok(()) if self.disk.link_count(&link_path)? > 1 => {
                self.lock().linked.insert(file);
                Ok(true)
            }
            Ok(()) => {
                self.disk.remove(&link_path)?;
                Ok(false)
            }
            // The WAL released the file in the meantime, or the filesystem does not support hard links.
            Err(error) => {
                tracing::debug!(%error, "failed to link WAL file; copying the batch instead");
                Ok(false)
            }
        }
    }

    /// Returns the file at the `.log` path, without the bytes that are in WAL files.
    pub(crate) fn local_file(&self) -> Arc<dyn DiskFile> {
        self.local.clone()
    }

    /// Reads the extents of these WAL files from the log file from now on, and frees their memory.
    pub(crate) fn forget_links(&self, files: impl IntoIterator<Item = u64>) {
        files.into_iter().for_each(|file| _ = self.lock().linked.remove(&file));
        self.forget_unlinked_extents();
    }

    /// Frees the memory of the extents whose bytes are in the log file.
    pub(crate) fn forget_unlinked_extents(&self) {
        let WalExtentState { extents, linked, forgotten_extents, .. } = &mut *self.lock();
        *forgotten_extents += extents.extract_if(.., |extent| !linked.contains(&extent.file)).count();
        extents.shrink_to_fit();
    }

    fn sync(&self, pending_sync: UnsyncedFiles) -> Result<(), DiskError> {
        if pending_sync.local {
            self.local.sync_data()?;
        }
        if pending_sync.extents && !mutant::is_active(Mutant::ExtentsNotSynced) {
            let open_table = self.lock().table.take();
            open_table.map_or_else(|| self.table(), Ok)?.sync_data()?;
            self.recreate_dir_if_missing()?;
            self.disk.sync_dir(&self.dir)?;
        }
        match self.dir.parent() {
            Some(parent) if pending_sync.dir => self.disk.sync_dir(parent),
            _ => Ok(()),
        }
    }

    /// A deleted directory damages this segment, but must not fail the writes, which would stop the broker.
    fn recreate_dir_if_missing(&self) -> Result<(), DiskError> {
        if self.disk.exists(&self.dir) { Ok(()) } else { self.disk.create_dir_all(&self.dir) }
    }

    fn table(&self) -> Result<Arc<dyn DiskFile>, DiskError> {
        if let Some(table) = &self.lock().table {
            return Ok(table.clone());
        }
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        self.recreate_dir_if_missing()?;
        self.disk.open(&self.dir.join(TABLE_FILE), options)
    }

    fn source_at(&self, position: u64) -> SegmentByteLocation {
        let state = self.lock();
        let next = state.extents.partition_point(|extent| extent.end() <= position);
        let Some(extent) = state.extents.get(next) else {
            return SegmentByteLocation::Local { end: u64::MAX };
        };
        let Some(extent_offset) = position.checked_sub(extent.position.into()) else {
            return SegmentByteLocation::Local { end: extent.position.into() };
        };
        if !state.linked.contains(&extent.file) {
            return SegmentByteLocation::Local { end: extent.end() };
        }
        match usize::try_from(extent_offset) {
            Ok(from) if from < HEAD_LEN => SegmentByteLocation::Head { bytes: extent.head, from },
            _ => SegmentByteLocation::InWal {
                file: extent.file,
                offset: extent.offset + extent_offset,
                end: extent.end(),
            },
        }
    }

    /// Opens the WAL file with this number. Returns `None` if it is no longer linked here.
    fn wal_file(&self, file: u64) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        let (cache, key) = (&self.open_links, OpenLinkKey { owner: self.link_owner, file });
        let generation = cache.generation();
        if let Some(wal_file) = cache.get(key) {
            return Ok(Some(wal_file));
        }
        let options = OpenOptions { without_read_ahead: true, ..OpenOptions::default() };
        let opened = match self.disk.open(&extent_table::link_path(&self.dir, file), options) {
            Err(DiskError::NotFound { .. }) => {
                // The code that removed the link first put the bytes into the file that is now at the `.log`
                // path.
                let current = self.disk.open(self.local.path(), OpenOptions::default())?;
                self.replacement.get_or_init(|| current);
                self.lock().linked.remove(&file);
                return Ok(None);
            }
            other => other?,
        };
        cache.insert(key, opened.clone(), generation);
        Ok(Some(opened))
    }

    /// Reads up to `buf.len()` bytes. Returns `None` if the read would block and `blocking` does not allow
    /// that.
    fn read(
        &self,
        buf: &mut [u8],
        offset: u64,
        blocking: BlockingIoMode,
    ) -> Result<Option<usize>, DiskError> {
        let (mut done, open_links) = (0, &self.open_links);
        while done < buf.len() {
            let generation = open_links.generation();
            let position = offset + done as u64;
            let rest = &mut buf[done..];
            let source = self.source_at(position);
            let end = match source {
                SegmentByteLocation::Head { bytes, from } => {
                    let count = rest.len().min(HEAD_LEN - from);
                    rest[..count].copy_from_slice(&bytes[from..from + count]);
                    done += count;
                    continue;
                }
                SegmentByteLocation::Local { end } | SegmentByteLocation::InWal { end, .. } => end,
            };
            assert!(end > position, "each source must cover at least one byte, or the loop would not end");
            let read_len = saturating_usize(end - position).min(rest.len());
            let (file, from) = match (source, blocking) {
                (SegmentByteLocation::InWal { file, offset, .. }, BlockingIoMode::Allowed) => {
                    match self.wal_file(file)? {
                        Some(wal_file) => (wal_file, offset),
                        // The extent was copied in the meantime, so the bytes are now in the local file.
                        None => continue,
                    }
                }
                (SegmentByteLocation::InWal { file, offset, .. }, BlockingIoMode::Never) => {
                    match open_links.get(OpenLinkKey { owner: self.link_owner, file }) {
                        Some(wal_file) => (wal_file, offset),
                        None => return Ok(None),
                    }
                }
                _ => (self.replacement.get().unwrap_or(&self.local).clone(), position),
            };
            let read = match blocking {
                BlockingIoMode::Allowed => file.read_at(&mut rest[..read_len], from)?,
                BlockingIoMode::Never if file.read_nowait(&mut rest[..read_len], from)? => read_len,
                BlockingIoMode::Never => return Ok(None),
            };
            if matches!(source, SegmentByteLocation::InWal { .. }) && open_links.generation() != generation {
                // The link may have been removed, and the bytes replaced with a hole.
                continue;
            }
            done += read;
            if read < read_len {
                break;
            }
        }
        Ok(Some(done))
    }

    fn lock(&self) -> MutexGuard<'_, WalExtentState> {
        // Nothing panics while the lock is held, and every field would stay valid even if something did.
        locked_for_io(&self.state)
    }
}

impl DiskFile for SegmentDataFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        Ok(self.read(buf, offset, BlockingIoMode::Allowed)?.unwrap_or(0))
    }

    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool, DiskError> {
        Ok(self.read(buf, offset, BlockingIoMode::Never)?.is_some())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.write_vectored_at(&[buf], offset)
    }

    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<(), DiskError> {
        let written = self.local.write_vectored_at(bufs, offset);
        // A sync that runs during the write clears this flag, although it may miss the bytes.
        self.lock().pending_sync.local = true;
        written
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let pending_sync = std::mem::take(&mut self.lock().pending_sync);
        // If the sync fails, for example because no file descriptor was available, the next sync must redo
        // everything.
        self.sync(pending_sync).inspect_err(|_| {
            let current = &mut self.lock().pending_sync;
            *current = UnsyncedFiles {
                local: current.local || pending_sync.local,
                extents: current.extents || pending_sync.extents,
                dir: current.dir || pending_sync.dir,
            };
        })
    }

    fn start_writeback(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.local.start_writeback(offset, len)
    }

    /// In each WAL file, this evicts everything between the first and last extent of the range, since the
    /// bytes in between are equally old.
    fn release_cache(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.local.release_cache(offset, len)?;
        let mut ranges: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        {
            let state = self.lock();
            let first = state.extents.partition_point(|extent| extent.end() <= offset);
            let in_range = |extent: &&WalBackedExtent| u64::from(extent.position) < offset + len;
            for extent in state.extents[first..].iter().take_while(in_range) {
                let (from, end) = (extent.offset, extent.offset + u64::from(extent.len));
                let range = ranges.entry(extent.file).or_insert((from, end));
                *range = (range.0.min(from), range.1.max(end));
            }
        }
        for (file, (from, end)) in ranges {
            if let Some(wal_file) = self.wal_file(file)? {
                wal_file.release_cache(from, end - from)?;
            }
        }
        Ok(())
    }

    /// Truncates the file; never extends it, and never cuts off a [forgotten](Self::forget_links) extent. The truncation of the extent table is durable when this returns.
    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        let local_len = self.local.len()?;
        self.lock().pending_sync.local |= local_len > len;
        // An encrypted file restores a torn header in this call, even if its length stays the same.
        self.local.set_len(local_len.min(len))?;
        let (kept, is_truncated) = {
            let mut state = self.lock();
            let kept = state.extents.partition_point(|extent| u64::from(extent.position) < len);
            let is_truncated = kept < state.extents.len();
            state.extents.truncate(kept);
            (state.table_entries(), is_truncated)
        };
        // A power failure can tear the entries, or the encryption header, of a table that has no extent to remove.
        if is_truncated || self.disk.exists(&self.dir.join(TABLE_FILE)) {
            let (table, table_len) = (self.table()?, (kept * ENTRY_LEN) as u64);
            let shrinks = table.len()? > table_len;
            table.set_len(table_len)?;
            if shrinks {
                table.sync_data()?;
            }
        }
        let unused: BTreeSet<u64> = {
            let mut state = self.lock();
            let needed: BTreeSet<u64> = state.extents.iter().map(|extent| extent.file).collect();
            let unused = state.linked.difference(&needed).copied().collect();
            state.linked.retain(|file| needed.contains(file));
            unused
        };
        unused
            .iter()
            .try_for_each(|file| remove_if_exists(&*self.disk, &extent_table::link_path(&self.dir, *file)))
    }

    /// Affects only the bytes in the log file itself.
    fn punch_hole(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.local = true;
        self.local.punch_hole(offset, len)
    }

    fn zero_range(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.local = true;
        self.local.zero_range(offset, len)
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.local = true;
        self.local.preallocate(len)
    }

    fn len(&self) -> Result<u64, DiskError> {
        let local_len = self.local.len()?;
        let state = self.lock();
        let last = state.extents.iter().rev().find(|extent| state.linked.contains(&extent.file));
        Ok(last.map_or(local_len, |last| local_len.max(last.end())))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError> {
        let read = self.read_at(buf, offset)?;
        if read < buf.len() {
            let (path, requested) = (self.path().to_path_buf(), buf.len());
            return Err(DiskError::ShortRead { path, offset, requested, len: offset + read as u64 });
        }
        Ok(())
    }

    fn path(&self) -> &Path {
        self.local.path()
    }
}

impl Drop for SegmentDataFile {
    fn drop(&mut self) {
        self.open_links.close_owned_by(self.link_owner);
    }
}

fn remove_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.remove(path) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests;
