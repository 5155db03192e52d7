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
//! table does not change.

mod extent_check;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use disk::{Disk, DiskError, DiskFile, OpenOptions, locked_for_io, saturating_usize};
use mutant::Mutant;
use wire::ids::Offset;

use crate::batch_scanner::BlockingIoMode;
use crate::paths::{extents_dir, segment_file};

/// Number of leading bytes of an extent that are stored in the table, because they contain the fields that
/// the log stamps on a batch.
pub(crate) const HEAD_LEN: usize = 16;
/// Length of an extent table entry in bytes.
const ENTRY_LEN: usize = 44;
/// Maximum number of WAL files that one segment keeps open.
const MAX_OPEN_WAL_FILES: usize = 4;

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

/// A byte range of the segment that is stored in a WAL file.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 4 | position in the segment |
/// | 4 | 4 | length |
/// | 8 | 8 | number of the file |
/// | 16 | 8 | offset in the file |
/// | 24 | 16 | the first bytes, as they are in the segment |
/// | 40 | 4 | CRC-32C of bytes 0..40 |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WalBackedExtent {
    position: u32,
    len: u32,
    file: u64,
    offset: u64,
    head: [u8; HEAD_LEN],
}

impl WalBackedExtent {
    fn end(&self) -> u64 {
        u64::from(self.position) + u64::from(self.len)
    }

    fn encode(&self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..4].copy_from_slice(&self.position.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.file.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.offset.to_le_bytes());
        bytes[24..40].copy_from_slice(&self.head);
        let crc = crc32c::crc32c(&bytes[..40]);
        bytes[40..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` if the entry is corrupt or all zeros.
    fn decode(bytes: &[u8; ENTRY_LEN]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        Some(Self {
            position: u32::from_le_bytes(*body.first_chunk()?),
            len: u32::from_le_bytes(*body[4..].first_chunk()?),
            file: u64::from_le_bytes(*body[8..].first_chunk()?),
            offset: u64::from_le_bytes(*body[16..].first_chunk()?),
            head: *body[24..].first_chunk()?,
        })
    }
}

/// Opens the log file of the segment with base offset `base` in `dir`, for tools that read a segment without
/// opening the log. The result includes the bytes that are stored in WAL files.
///
/// # Errors
/// [`DiskError`] if the file does not exist or cannot be read.
pub fn open_segment(disk: &Arc<dyn Disk>, dir: &Path, base: Offset) -> Result<Box<dyn DiskFile>, DiskError> {
    Ok(Box::new(SegmentDataFile::open(disk, dir, base.0, OpenOptions::default())?))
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
    state: Mutex<WalExtentState>,
}

#[derive(Debug, Default)]
struct WalExtentState {
    /// Sorted by position.
    extents: Vec<WalBackedExtent>,
    /// Numbers of the WAL files that are hard-linked in the extents directory.
    linked: BTreeSet<u64>,
    /// The most recently opened WAL files, kept open for reads.
    open_files: Vec<(u64, Arc<dyn DiskFile>)>,
    /// The extent table file, opened on the first write to it.
    table: Option<Arc<dyn DiskFile>>,
    pending_sync: UnsyncedFiles,
    /// WAL files up to this number have been or are being copied into the log file, and accept no new
    /// extents.
    copied_through: Option<u64>,
}

impl WalExtentState {
    fn is_copied(&self, file: u64) -> bool {
        self.copied_through >= Some(file)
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
enum SegmentByteLocation {
    Local { end: u64 },
    Head { bytes: [u8; HEAD_LEN], from: usize },
    InWal { file: u64, offset: u64, end: u64 },
}

impl SegmentDataFile {
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        base: u64,
        options: OpenOptions,
    ) -> Result<Self, DiskError> {
        let local = disk.open(&segment_file(dir, base, "log"), options)?;
        let dir = extents_dir(dir, base);
        let mut state =
            if options.create_new { WalExtentState::default() } else { load_extents(&**disk, &dir)? };
        let has_extents = !state.extents.is_empty();
        state.pending_sync =
            UnsyncedFiles { local: !options.create_new, extents: has_extents, dir: has_extents };
        Ok(Self { disk: disk.clone(), local, replacement: OnceLock::new(), dir, state: Mutex::new(state) })
    }

    /// Returns how many bytes of this segment are stored in each WAL file.
    pub(crate) fn wal_bytes(&self) -> BTreeMap<u64, u64> {
        let state = self.lock();
        let mut wal_bytes = BTreeMap::new();
        for extent in state.extents.iter().filter(|extent| state.linked.contains(&extent.file)) {
            *wal_bytes.entry(extent.file).or_default() += u64::from(extent.len);
        }
        wal_bytes
    }

    /// Appends an extent of `len` bytes at `position`, the current end of the file, that references a batch
    /// in the WAL. `head` holds the first bytes as they appear in the segment. Returns false if the WAL file
    /// cannot be referenced; the caller must then write the bytes.
    pub(crate) fn append_extent(
        &self,
        position: u64,
        len: usize,
        head: [u8; HEAD_LEN],
        location: &WalBatchLocation,
    ) -> Result<bool, DiskError> {
        assert!(len >= HEAD_LEN, "an extent must be at least as long as its head");
        let (Ok(position), Ok(len)) = (u32::try_from(position), u32::try_from(len)) else { return Ok(false) };
        let (is_copied, is_linked) = {
            let state = self.lock();
            (state.is_copied(location.file), state.linked.contains(&location.file))
        };
        if is_copied || (!is_linked && !self.link_wal_file(location)?) {
            return Ok(false);
        }
        let extent = WalBackedExtent { position, len, file: location.file, offset: location.offset, head };
        let count = self.lock().extents.len();
        // Write without holding the lock, so that readers are not blocked.
        self.table()?.write_at(&extent.encode(), (count * ENTRY_LEN) as u64)?;
        let mut state = self.lock();
        // The extents of this WAL file were copied in the meantime, and the copy did not include this one.
        if state.is_copied(location.file) {
            return Ok(false);
        }
        let end = state.extents.last().map_or(0, WalBackedExtent::end);
        assert!(end <= extent.position.into(), "extents must not overlap");
        state.extents.push(extent);
        state.pending_sync.extents = true;
        Ok(true)
    }

    /// Hard-links a WAL file into the segment's extents directory. Returns false if that is not possible.
    fn link_wal_file(&self, location: &WalBatchLocation) -> Result<bool, DiskError> {
        if self.lock().extents.is_empty() {
            self.disk.create_dir_all(&self.dir)?;
            self.lock().pending_sync.dir = true;
        }
        let link_path = self.wal_link_path(location.file);
        let link_result = match self.disk.hard_link(&location.path, &link_path) {
            // A process that died before writing the extent left this link behind.
            Err(DiskError::AlreadyExists { .. }) => {
                self.disk.remove(&link_path)?;
                self.disk.hard_link(&location.path, &link_path)
            }
            other => other,
        };
        match link_result {
            // Only the link count prevents the WAL from overwriting the file, so verify it.
            Ok(()) if self.disk.link_count(&link_path)? > 1 => {
                self.lock().linked.insert(location.file);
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

    /// Copies the segment's extents from a WAL file into the local log file and removes the link. The WAL
    /// must no longer be using the file. Returns false and keeps the link if the bytes cannot be read or
    /// there is no space to write them.
    pub(crate) fn copy_from_wal(&self, file: u64) -> Result<bool, DiskError> {
        let extents: Vec<WalBackedExtent> = {
            let mut state = self.lock();
            state.copied_through = state.copied_through.max(Some(file));
            state.extents.iter().filter(|extent| extent.file == file).copied().collect()
        };
        for extent in extents {
            if !self.copy_extent(&extent)? {
                return Ok(false);
            }
        }
        self.local.sync_data()?;
        let mut state = self.lock();
        state.linked.remove(&file);
        state.open_files.retain(|(number, _)| *number != file);
        drop(state);
        remove_if_exists(&*self.disk, &self.wal_link_path(file)).map(|()| true)
    }

    /// Copies an extent into the local log file. Returns false if that is not possible; no data is lost in
    /// that case.
    fn copy_extent(&self, extent: &WalBackedExtent) -> Result<bool, DiskError> {
        let mut bytes = vec![0; saturating_usize(extent.len)];
        let error = match self.read_exact_at(&mut bytes, extent.position.into()) {
            Ok(()) => match self.local.write_at(&bytes, extent.position.into()) {
                Err(error @ (DiskError::Full { .. } | DiskError::ShortRead { .. })) => error,
                written => return written.map(|()| true),
            },
            Err(error) => error,
        };
        tracing::debug!(%error, "failed to copy record data from a WAL file into its segment; keeping the WAL file");
        Ok(false)
    }

    fn sync(&self, pending_sync: UnsyncedFiles) -> Result<(), DiskError> {
        if pending_sync.local {
            self.local.sync_data()?;
        }
        if pending_sync.extents && !mutant::is_active(Mutant::ExtentsNotSynced) {
            self.table()?.sync_data()?;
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

    fn wal_link_path(&self, file: u64) -> PathBuf {
        self.dir.join(format!("{file:020}"))
    }

    fn table(&self) -> Result<Arc<dyn DiskFile>, DiskError> {
        if let Some(table) = &self.lock().table {
            return Ok(table.clone());
        }
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        self.recreate_dir_if_missing()?;
        let table = self.disk.open(&self.dir.join(TABLE_FILE), options)?;
        self.lock().table = Some(table.clone());
        Ok(table)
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
        if let Some(wal_file) = self.wal_file_if_open(file) {
            return Ok(Some(wal_file));
        }
        let opened = match self.disk.open(&self.wal_link_path(file), OpenOptions::default()) {
            Err(DiskError::NotFound { .. }) => {
                self.lock().linked.remove(&file);
                // The code that removed the link first put the bytes into the file that is now at the `.log`
                // path.
                let current = self.disk.open(self.local.path(), OpenOptions::default())?;
                self.replacement.get_or_init(|| current);
                return Ok(None);
            }
            other => other?,
        };
        let mut state = self.lock();
        if state.open_files.len() == MAX_OPEN_WAL_FILES {
            state.open_files.remove(0);
        }
        state.open_files.push((file, opened.clone()));
        Ok(Some(opened))
    }

    fn wal_file_if_open(&self, file: u64) -> Option<Arc<dyn DiskFile>> {
        let state = self.lock();
        state.open_files.iter().find(|(entry, _)| *entry == file).map(|(_, entry)| entry.clone())
    }

    /// Reads up to `buf.len()` bytes. Returns `None` if the read would block and `blocking` does not allow
    /// that.
    fn read(
        &self,
        buf: &mut [u8],
        offset: u64,
        blocking: BlockingIoMode,
    ) -> Result<Option<usize>, DiskError> {
        let mut done = 0;
        while done < buf.len() {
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
                    match self.wal_file_if_open(file) {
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

    /// Truncates the file; never extends it. The truncation of the extent table is durable when this returns.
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
            (kept, is_truncated)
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
        unused.iter().try_for_each(|file| remove_if_exists(&*self.disk, &self.wal_link_path(*file)))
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

const TABLE_FILE: &str = "table";

/// Loads a segment's extents and linked WAL files. The table is read up to the first corrupt entry: entries
/// torn by a crash were not part of any persisted state.
fn load_extents(disk: &dyn Disk, dir: &Path) -> Result<WalExtentState, DiskError> {
    if !disk.exists(dir) {
        return Ok(WalExtentState::default());
    }
    let mut bytes = Vec::new();
    match disk.open(&dir.join(TABLE_FILE), OpenOptions::default()) {
        Ok(table) => {
            bytes.resize(saturating_usize(table.len()?), 0);
            let read = table.read_at(&mut bytes, 0)?;
            bytes.truncate(read);
        }
        // A power failure lost the table before anything was synced. Links may remain.
        Err(DiskError::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }
    let mut extents: Vec<WalBackedExtent> = Vec::new();
    for entry in bytes.as_chunks::<ENTRY_LEN>().0 {
        match WalBackedExtent::decode(entry) {
            Some(extent) if extents.last().is_none_or(|last| last.end() <= extent.position.into()) => {
                extents.push(extent);
            }
            _ => break,
        }
    }
    let linked = disk.list(dir)?.iter().filter_map(|entry| entry.name.parse().ok()).collect();
    Ok(WalExtentState { extents, linked, ..WalExtentState::default() })
}

fn remove_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.remove(path) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests;
