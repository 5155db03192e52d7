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

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use disk::mutant::{self, Mutant};
use disk::{Disk, DiskError, DiskFile, OpenOptions, locked, memory_len};
use wire::ids::Offset;

use crate::paths::{extents_dir, segment_file};
use crate::scan::Wait;

/// Number of leading bytes of an extent that are stored in the table, because they contain the fields that
/// the log stamps on a batch.
pub(crate) const HEAD: usize = 16;
/// Length of an extent table entry in bytes.
const ENTRY: usize = 44;
/// Maximum number of WAL files that one segment keeps open.
const OPEN_MAX: usize = 4;

/// The location of a batch that is durable in a WAL file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableCopy {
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
struct Extent {
    position: u32,
    len: u32,
    file: u64,
    offset: u64,
    head: [u8; HEAD],
}

impl Extent {
    fn end(&self) -> u64 {
        u64::from(self.position) + u64::from(self.len)
    }

    fn encode(&self) -> [u8; ENTRY] {
        let mut bytes = [0; ENTRY];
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
    fn decode(bytes: &[u8; ENTRY]) -> Option<Self> {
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
    Ok(Box::new(LogFile::open(disk, dir, base.0, OpenOptions::default())?))
}

/// A segment's log file together with its WAL extents. It has a single writer.
#[derive(Debug)]
pub(crate) struct LogFile {
    disk: Arc<dyn Disk>,
    own: Arc<dyn DiskFile>,
    /// The file that replaced `local` during a snapshot installation. It is opened when a reader finds a WAL
    /// link missing, and contains all bytes.
    installed: OnceLock<Arc<dyn DiskFile>>,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Sorted by position.
    extents: Vec<Extent>,
    /// Numbers of the WAL files that are hard-linked in the extents directory.
    named: BTreeSet<u64>,
    /// The most recently opened WAL files, kept open for reads.
    open: Vec<(u64, Arc<dyn DiskFile>)>,
    /// The extent table file, opened on the first write to it.
    table: Option<Arc<dyn DiskFile>>,
    pending_sync: PendingSync,
    /// WAL files up to this number have been or are being copied into the log file, and accept no new
    /// extents.
    copied_upto: Option<u64>,
}

impl State {
    fn is_copied(&self, file: u64) -> bool {
        self.copied_upto >= Some(file)
    }
}

/// The files that the next sync must cover. After opening an existing log file this is everything, because
/// the previous process may not have synced it.
#[derive(Debug, Clone, Copy, Default)]
struct PendingSync {
    own: bool,
    extents: bool,
    dir: bool,
}

/// Where the bytes at a position are stored, and the position at which that changes.
enum Part {
    Own { upto: u64 },
    Head { bytes: [u8; HEAD], from: usize },
    InWal { file: u64, offset: u64, upto: u64 },
}

impl LogFile {
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        base: u64,
        options: OpenOptions,
    ) -> Result<Self, DiskError> {
        let own = disk.open(&segment_file(dir, base, "log"), options)?;
        let dir = extents_dir(dir, base);
        let mut state = if options.create_new { State::default() } else { load(&**disk, &dir)? };
        let has_extents = !state.extents.is_empty();
        state.pending_sync = PendingSync { own: !options.create_new, extents: has_extents, dir: has_extents };
        Ok(Self { disk: disk.clone(), own, installed: OnceLock::new(), dir, state: Mutex::new(state) })
    }

    /// Returns how many bytes of this segment are stored in each WAL file.
    pub(crate) fn wal_bytes(&self) -> BTreeMap<u64, u64> {
        let state = self.lock();
        let mut wal_bytes = BTreeMap::new();
        for extent in state.extents.iter().filter(|extent| state.named.contains(&extent.file)) {
            *wal_bytes.entry(extent.file).or_default() += u64::from(extent.len);
        }
        wal_bytes
    }

    /// Appends an extent of `len` bytes at `position`, the current end of the file, that references a batch
    /// in the WAL. `head` holds the first bytes as they appear in the segment. Returns false if the WAL file
    /// cannot be referenced; the caller must then write the bytes.
    pub(crate) fn take(
        &self,
        (position, len): (u64, usize),
        head: [u8; HEAD],
        copy: &DurableCopy,
    ) -> Result<bool, DiskError> {
        assert!(len >= HEAD, "an extent must be at least as long as its head");
        let (Ok(position), Ok(len)) = (u32::try_from(position), u32::try_from(len)) else { return Ok(false) };
        let (is_copied, is_named) = {
            let state = self.lock();
            (state.is_copied(copy.file), state.named.contains(&copy.file))
        };
        if is_copied || (!is_named && !self.name(copy)?) {
            return Ok(false);
        }
        let extent = Extent { position, len, file: copy.file, offset: copy.offset, head };
        let count = self.lock().extents.len();
        // Write without holding the lock, so that readers are not blocked.
        self.table()?.write_at(&extent.encode(), (count * ENTRY) as u64)?;
        let mut state = self.lock();
        // The extents of this WAL file were copied in the meantime, and the copy did not include this one.
        if state.is_copied(copy.file) {
            return Ok(false);
        }
        let end = state.extents.last().map_or(0, Extent::end);
        assert!(end <= extent.position.into(), "extents must not overlap");
        state.extents.push(extent);
        state.pending_sync.extents = true;
        Ok(true)
    }

    /// Hard-links a WAL file into the segment's extents directory. Returns false if that is not possible.
    fn name(&self, copy: &DurableCopy) -> Result<bool, DiskError> {
        if self.lock().extents.is_empty() {
            self.disk.create_dir_all(&self.dir)?;
            self.lock().pending_sync.dir = true;
        }
        let name = self.name_of(copy.file);
        let named = match self.disk.link(&copy.path, &name) {
            // A process that died before writing the extent left this link behind.
            Err(DiskError::AlreadyExists { .. }) => {
                self.disk.remove(&name)?;
                self.disk.link(&copy.path, &name)
            }
            other => other,
        };
        match named {
            // Only the link count prevents the WAL from overwriting the file, so verify it.
            Ok(()) if self.disk.links(&name)? > 1 => {
                self.lock().named.insert(copy.file);
                Ok(true)
            }
            Ok(()) => {
                self.disk.remove(&name)?;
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
        let extents: Vec<Extent> = {
            let mut state = self.lock();
            state.copied_upto = state.copied_upto.max(Some(file));
            state.extents.iter().filter(|extent| extent.file == file).copied().collect()
        };
        for extent in extents {
            if !self.copy_here(&extent)? {
                return Ok(false);
            }
        }
        self.own.sync_data()?;
        let mut state = self.lock();
        state.named.remove(&file);
        state.open.retain(|(open, _)| *open != file);
        drop(state);
        remove(&*self.disk, &self.name_of(file)).map(|()| true)
    }

    /// Copies an extent into the local log file. Returns false if that is not possible; no data is lost in
    /// that case.
    fn copy_here(&self, extent: &Extent) -> Result<bool, DiskError> {
        let mut bytes = vec![0; memory_len(extent.len)];
        let error = match self.read_exact_at(&mut bytes, extent.position.into()) {
            Ok(()) => match self.own.write_at(&bytes, extent.position.into()) {
                Err(error @ DiskError::Full { .. }) => error,
                written => return written.map(|()| true),
            },
            Err(error) => error,
        };
        tracing::debug!(%error, "failed to copy extent; keeping the WAL file");
        Ok(false)
    }

    fn sync(&self, pending_sync: PendingSync) -> Result<(), DiskError> {
        if pending_sync.own {
            self.own.sync_data()?;
        }
        if pending_sync.extents && !mutant::on(Mutant::ExtentsNotSynced) {
            self.table()?.sync_data()?;
            self.disk.sync_dir(&self.dir)?;
        }
        match self.dir.parent() {
            Some(parent) if pending_sync.dir => self.disk.sync_dir(parent),
            _ => Ok(()),
        }
    }

    fn name_of(&self, file: u64) -> PathBuf {
        self.dir.join(format!("{file:020}"))
    }

    fn table(&self) -> Result<Arc<dyn DiskFile>, DiskError> {
        if let Some(table) = &self.lock().table {
            return Ok(table.clone());
        }
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let table = self.disk.open(&self.dir.join(TABLE), options)?;
        self.lock().table = Some(table.clone());
        Ok(table)
    }

    fn part(&self, at: u64) -> Part {
        let state = self.lock();
        let next = state.extents.partition_point(|extent| extent.end() <= at);
        let Some(extent) = state.extents.get(next) else { return Part::Own { upto: u64::MAX } };
        let Some(within) = at.checked_sub(extent.position.into()) else {
            return Part::Own { upto: extent.position.into() };
        };
        if !state.named.contains(&extent.file) {
            return Part::Own { upto: extent.end() };
        }
        match usize::try_from(within) {
            Ok(from) if from < HEAD => Part::Head { bytes: extent.head, from },
            _ => Part::InWal { file: extent.file, offset: extent.offset + within, upto: extent.end() },
        }
    }

    /// Opens the WAL file with this number. Returns `None` if it is no longer linked here.
    fn wal_file(&self, file: u64) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        if let Some(open) = self.wal_file_if_open(file) {
            return Ok(Some(open));
        }
        let opened = match self.disk.open(&self.name_of(file), OpenOptions::default()) {
            Err(DiskError::NotFound { .. }) => {
                self.lock().named.remove(&file);
                // The code that removed the link first put the bytes into the file that is now at the `.log`
                // path.
                let now = self.disk.open(self.own.path(), OpenOptions::default())?;
                self.installed.get_or_init(|| now);
                return Ok(None);
            }
            other => other?,
        };
        let mut state = self.lock();
        if state.open.len() == OPEN_MAX {
            state.open.remove(0);
        }
        state.open.push((file, opened.clone()));
        Ok(Some(opened))
    }

    fn wal_file_if_open(&self, file: u64) -> Option<Arc<dyn DiskFile>> {
        let state = self.lock();
        state.open.iter().find(|(open, _)| *open == file).map(|(_, open)| open.clone())
    }

    /// Reads up to `buf.len()` bytes. Returns `None` if the read would block and `blocking` does not allow
    /// that.
    fn read(&self, buf: &mut [u8], offset: u64, wait: Wait) -> Result<Option<usize>, DiskError> {
        let mut done = 0;
        while done < buf.len() {
            let at = offset + done as u64;
            let rest = &mut buf[done..];
            let part = self.part(at);
            let upto = match part {
                Part::Head { bytes, from } => {
                    let count = rest.len().min(HEAD - from);
                    rest[..count].copy_from_slice(&bytes[from..from + count]);
                    done += count;
                    continue;
                }
                Part::Own { upto } | Part::InWal { upto, .. } => upto,
            };
            assert!(upto > at, "each source must cover at least one byte, or the loop would not end");
            let wanted = memory_len(upto - at).min(rest.len());
            let (file, from) = match (part, wait) {
                (Part::InWal { file, offset, .. }, Wait::Allowed) => match self.wal_file(file)? {
                    Some(wal_file) => (wal_file, offset),
                    // The extent was copied in the meantime, so the bytes are now in the local file.
                    None => continue,
                },
                (Part::InWal { file, offset, .. }, Wait::Never) => match self.wal_file_if_open(file) {
                    Some(wal_file) => (wal_file, offset),
                    None => return Ok(None),
                },
                _ => (self.installed.get().unwrap_or(&self.own).clone(), at),
            };
            let read = match wait {
                Wait::Allowed => file.read_at(&mut rest[..wanted], from)?,
                Wait::Never if file.read_nowait(&mut rest[..wanted], from)? => wanted,
                Wait::Never => return Ok(None),
            };
            done += read;
            if read < wanted {
                break;
            }
        }
        Ok(Some(done))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while the lock is held, and every field would stay valid even if something did.
        locked(&self.state)
    }
}

impl DiskFile for LogFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        Ok(self.read(buf, offset, Wait::Allowed)?.unwrap_or(0))
    }

    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool, DiskError> {
        Ok(self.read(buf, offset, Wait::Never)?.is_some())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.write_vectored_at(&[buf], offset)
    }

    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.own = true;
        self.own.write_vectored_at(bufs, offset)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let pending_sync = std::mem::take(&mut self.lock().pending_sync);
        // If the sync fails, for example because no file descriptor was available, the next sync must redo
        // everything.
        self.sync(pending_sync).inspect_err(|_| {
            let now = &mut self.lock().pending_sync;
            *now = PendingSync {
                own: now.own || pending_sync.own,
                extents: now.extents || pending_sync.extents,
                dir: now.dir || pending_sync.dir,
            };
        })
    }

    fn start_writeback(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.own.start_writeback(offset, len)
    }

    /// In each WAL file, this evicts everything between the first and last extent of the range, since the
    /// bytes in between are equally old.
    fn release_cache(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.own.release_cache(offset, len)?;
        let mut ranges: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        {
            let state = self.lock();
            let first = state.extents.partition_point(|extent| extent.end() <= offset);
            let within = |extent: &&Extent| u64::from(extent.position) < offset + len;
            for extent in state.extents[first..].iter().take_while(within) {
                let (from, upto) = (extent.offset, extent.offset + u64::from(extent.len));
                let range = ranges.entry(extent.file).or_insert((from, upto));
                *range = (range.0.min(from), range.1.max(upto));
            }
        }
        for (file, (from, upto)) in ranges {
            if let Some(wal_file) = self.wal_file(file)? {
                wal_file.release_cache(from, upto - from)?;
            }
        }
        Ok(())
    }

    /// Truncates the file; never extends it. The truncation of the extent table is durable when this returns.
    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        if self.own.len()? > len {
            self.lock().pending_sync.own = true;
            self.own.set_len(len)?;
        }
        let (kept, is_cut) = {
            let mut state = self.lock();
            let kept = state.extents.partition_point(|extent| u64::from(extent.position) < len);
            let is_cut = kept < state.extents.len();
            state.extents.truncate(kept);
            (kept, is_cut)
        };
        if is_cut {
            let table = self.table()?;
            table.set_len((kept * ENTRY) as u64)?;
            table.sync_data()?;
        }
        let surplus: BTreeSet<u64> = {
            let mut state = self.lock();
            let needed: BTreeSet<u64> = state.extents.iter().map(|extent| extent.file).collect();
            let surplus = state.named.difference(&needed).copied().collect();
            state.named.retain(|file| needed.contains(file));
            surplus
        };
        surplus.iter().try_for_each(|file| remove(&*self.disk, &self.name_of(*file)))
    }

    fn zero(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.own = true;
        self.own.zero(offset, len)
    }

    fn reserve(&self, len: u64) -> Result<(), DiskError> {
        self.lock().pending_sync.own = true;
        self.own.reserve(len)
    }

    fn len(&self) -> Result<u64, DiskError> {
        let own = self.own.len()?;
        let state = self.lock();
        let last = state.extents.iter().rev().find(|extent| state.named.contains(&extent.file));
        Ok(last.map_or(own, |last| own.max(last.end())))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError> {
        let read = self.read_at(buf, offset)?;
        if read < buf.len() {
            let (path, wanted) = (self.path().to_path_buf(), buf.len());
            return Err(DiskError::ShortRead { path, offset, wanted, len: offset + read as u64 });
        }
        Ok(())
    }

    fn path(&self) -> &Path {
        self.own.path()
    }
}

const TABLE: &str = "table";

/// Loads a segment's extents and linked WAL files. The table is read up to the first corrupt entry: entries
/// torn by a crash were not part of any persisted state.
fn load(disk: &dyn Disk, dir: &Path) -> Result<State, DiskError> {
    if !disk.exists(dir) {
        return Ok(State::default());
    }
    let mut bytes = Vec::new();
    match disk.open(&dir.join(TABLE), OpenOptions::default()) {
        Ok(table) => {
            bytes.resize(memory_len(table.len()?), 0);
            let read = table.read_at(&mut bytes, 0)?;
            bytes.truncate(read);
        }
        // A power failure lost the table before anything was synced. Links may remain.
        Err(DiskError::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }
    let mut extents: Vec<Extent> = Vec::new();
    for entry in bytes.as_chunks::<ENTRY>().0 {
        match Extent::decode(entry) {
            Some(extent) if extents.last().is_none_or(|last| last.end() <= extent.position.into()) => {
                extents.push(extent);
            }
            _ => break,
        }
    }
    let named = disk.list(dir)?.iter().filter_map(|entry| entry.name.parse().ok()).collect();
    Ok(State { extents, named, ..State::default() })
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.remove(path) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use disk::faulty::{FaultyDisk, OpKind, Verdict};

    use super::*;

    #[test]
    fn an_extent_has_its_golden_bytes() {
        let extent = Extent { position: 1, len: 0x0203, file: 4, offset: 0x0506, head: [7; HEAD] };
        let bytes = extent.encode();
        #[rustfmt::skip]
        let golden = [
            &[1, 0, 0, 0, 3, 2, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 6, 5, 0, 0, 0, 0, 0, 0][..], &[7; HEAD],
        ].concat();
        assert_eq!(bytes[..40], golden);
        assert_eq!(Extent::decode(&bytes), Some(extent));
        for bit in 0..ENTRY * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Extent::decode(&damaged), None, "bit {bit}");
        }
    }

    /// Bytes 0..40 and 90..100 are in the log file, 40..90 in WAL file 1, and 100..150 in WAL file 2.
    fn mixed(disk: &Arc<dyn Disk>) -> (LogFile, Vec<u8>) {
        disk.create_dir_all(Path::new("/wal")).unwrap();
        disk.create_dir_all(Path::new("/log")).unwrap();
        let options = OpenOptions { create_new: true, write: true, ..OpenOptions::default() };
        let file = LogFile::open(disk, Path::new("/log"), 0, options).unwrap();
        let whole: Vec<u8> = (0..150).collect();
        for (number, part) in [(1, 40..90), (2, 100..150)] {
            let path = PathBuf::from(format!("/wal/{number}"));
            let wal = disk.open(&path, options).unwrap();
            // In the WAL, the batch starts with different bytes than in the segment.
            wal.write_at(&[[0; HEAD].as_slice(), &whole[part.start + HEAD..part.end]].concat(), 1000)
                .unwrap();
            let own = part.start - if number == 1 { 40 } else { 10 }..part.start;
            file.write_at(&whole[own.clone()], own.start as u64).unwrap();
            let head = *whole[part.clone()].first_chunk().unwrap();
            let copy = DurableCopy { file: number, path: path.clone(), offset: 1000 };
            assert!(file.take((part.start as u64, part.len()), head, &copy).unwrap());
            disk.remove(&path).unwrap();
        }
        (file, whole)
    }

    fn read_everywhere(file: &LogFile, whole: &[u8]) {
        assert_eq!(file.len().unwrap(), whole.len() as u64);
        for from in 0..whole.len() {
            for upto in from..=whole.len() {
                let mut read = vec![0; upto - from];
                file.read_exact_at(&mut read, from as u64).unwrap();
                assert_eq!(read, whole[from..upto], "{from}..{upto}");
                assert!(file.read_nowait(&mut read, from as u64).unwrap());
            }
        }
        assert_eq!(file.read_at(&mut [0; 5], whole.len() as u64 - 2).unwrap(), 2);
    }

    #[test]
    fn readers_see_one_run_of_bytes_before_and_after_a_copy() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let (file, whole) = mixed(&disk);
        read_everywhere(&file, &whole);
        assert_eq!(file.wal_bytes(), [(1, 50), (2, 50)].into());
        let other = LogFile::open(&disk, Path::new("/log"), 0, OpenOptions::default()).unwrap();
        file.copy_from_wal(1).unwrap();
        file.copy_from_wal(2).unwrap();
        assert_eq!(
            disk.list(Path::new("/log/00000000000000000000.extents")).unwrap().len(),
            1,
            "only the table should remain"
        );
        for file in [file, other, LogFile::open(&disk, Path::new("/log"), 0, OpenOptions::default()).unwrap()]
        {
            read_everywhere(&file, &whole);
            assert!(file.wal_bytes().is_empty());
        }
    }

    #[test]
    fn what_is_synced_outlives_a_power_cut_and_what_is_cut_does_not_come_back() {
        for seed in 0..50 {
            let simulated = FaultyDisk::new(seed);
            let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
            let (file, whole) = mixed(&disk);
            // Syncing the log file also syncs the entries of its own directory.
            for dir in ["/wal", "/"] {
                disk.sync_dir(Path::new(dir)).unwrap();
            }
            file.sync_data().unwrap();
            simulated.crash();
            let write = OpenOptions { write: true, ..OpenOptions::default() };
            let file = LogFile::open(&disk, Path::new("/log"), 0, write).unwrap();
            // The WAL's bytes were not synced here, so only lengths are compared.
            assert_eq!((file.len().unwrap(), file.wal_bytes()), (150, [(1, 50), (2, 50)].into()));
            file.set_len(100).unwrap();
            simulated.crash();
            let file = LogFile::open(&disk, Path::new("/log"), 0, write).unwrap();
            assert_eq!(file.wal_bytes(), [(1, 50)].into());
            let mut own = [0; 40];
            file.read_exact_at(&mut own, 0).unwrap();
            assert_eq!(own, whole[..40]);
        }
    }

    /// Appends `bytes` as an extent in the WAL file with this number.
    fn append_in_wal(disk: &Arc<dyn Disk>, file: &LogFile, number: u64, position: u64, bytes: &[u8]) -> bool {
        let path = PathBuf::from(format!("/wal/{number}"));
        disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })
            .and_then(|wal| wal.write_at(bytes, 0).and_then(|()| wal.sync_data()))
            .unwrap();
        disk.sync_dir(Path::new("/wal")).unwrap();
        let copy = DurableCopy { file: number, path, offset: 0 };
        file.take((position, bytes.len()), *bytes.first_chunk().unwrap(), &copy).unwrap()
    }

    #[test]
    fn an_extent_whose_name_a_power_cut_took_does_not_hide_what_comes_after() {
        let mut lost = 0;
        for seed in 0..50 {
            let simulated = FaultyDisk::new(seed);
            let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
            let (file, whole) = mixed(&disk);
            for dir in ["/wal", "/log", "/"] {
                disk.sync_dir(Path::new(dir)).unwrap();
            }
            file.sync_data().unwrap();
            assert!(append_in_wal(&disk, &file, 3, 150, &[3; 30]));
            file.table().unwrap().sync_data().unwrap();
            simulated.crash();
            let write = OpenOptions { write: true, ..OpenOptions::default() };
            let file = LogFile::open(&disk, Path::new("/log"), 0, write).unwrap();
            lost += usize::from(file.len().unwrap() == 150);
            file.set_len(150).unwrap();
            // The WAL wrote the batch again, to a different file.
            assert!(append_in_wal(&disk, &file, 4, 150, &[3; 30]));
            let mut read = [0; 30];
            file.read_exact_at(&mut read, 150).unwrap();
            assert_eq!(read, [3; 30], "seed {seed}");
            assert_eq!(whole.len(), 150);
        }
        assert!(lost > 0, "at least one seed should lose the link");
    }

    #[test]
    fn a_file_that_was_copied_takes_no_more_extents() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let (file, _) = mixed(&disk);
        assert!(append_in_wal(&disk, &file, 3, 150, &[3; 30]));
        file.copy_from_wal(3).unwrap();
        assert!(
            !append_in_wal(&disk, &file, 3, 180, &[4; 30]),
            "the extent should be rejected because it would be lost with the link"
        );
        file.write_at(&[4; 30], 180).unwrap();
        assert!(append_in_wal(&disk, &file, 4, 210, &[5; 30]));
        let mut read = [0; 90];
        file.read_exact_at(&mut read, 150).unwrap();
        assert_eq!(read, *[[3; 30], [4; 30], [5; 30]].as_flattened());
    }

    #[test]
    fn without_room_to_copy_a_file_nothing_fails_and_nothing_is_lost() {
        let simulated = FaultyDisk::new(1);
        let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
        let (file, whole) = mixed(&disk);
        simulated.set_hook(|op| match op.kind {
            OpKind::Write => Verdict::Full,
            _ => Verdict::Proceed,
        });
        assert!(!file.copy_from_wal(1).unwrap());
        read_everywhere(&file, &whole);
        simulated.clear_hook();
        let file =
            LogFile::open(&disk, Path::new("/log"), 0, OpenOptions { write: true, ..OpenOptions::default() });
        let file = file.unwrap();
        assert_eq!(file.wal_bytes(), [(1, 50), (2, 50)].into());
        assert!(file.copy_from_wal(1).unwrap());
        assert_eq!(file.wal_bytes(), [(2, 50)].into());
        read_everywhere(&file, &whole);
    }
}
