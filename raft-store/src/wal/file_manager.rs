//! Manages the WAL's files: tracks the files in use, maintains a pool of spare files, and reads from files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use disk::{Disk, DiskError, DiskFile, FreeSpaceReserve, OpenOptions, locked_for_io};
use mutant::Mutant;
use tokio::time::Instant;

use super::config::{DirectIoMode, WalConfig};
use crate::data_dir_layout;
use crate::wal_event_observer::{WalEvent, WalEventObserver};

/// Number of spare files that are preallocated. Released files are also recycled as spares, up to the
/// configured pool size. Zeroing the entire pool on the first start would delay it by seconds.
pub(crate) const MIN_SPARE_FILES: usize = 2;
/// If a file fills up in less than this time, the next files are not pre-zeroed. Zeroing would use a third of
/// the disk's throughput, and filesystem journaling adds little overhead to large writes. A lightly loaded
/// WAL does need zeroed files: without them a small fsync takes twice as long until files are recycled, which
/// may take hours.
const FAST_FILL_THRESHOLD: Duration = Duration::from_secs(3);
/// The same holds if a file was filled by writes of this size on average, however slowly. Segments link to such files, so
/// they are not recycled, and zeroing each would write every record twice.
const LARGE_WRITE_BYTES: u64 = 64 << 10;

/// A WAL file that contains frames that may still be needed.
#[derive(Debug, Clone)]
pub(crate) struct LiveFile {
    pub(crate) first_lsn: u64,
    /// Number of bytes written, including the file header.
    pub(crate) bytes: u64,
    /// Number of writes by this process.
    writes: u64,
    reader: Option<Arc<dyn DiskFile>>,
}

impl LiveFile {
    pub(crate) fn new(first_lsn: u64, bytes: u64) -> Self {
        Self { first_lsn, bytes, writes: 0, reader: None }
    }
}

#[derive(Debug, Default)]
struct FileTable {
    live: BTreeMap<u64, LiveFile>,
    /// Released files that have yet to be renamed or removed.
    retiring: BTreeSet<u64>,
    spare: BTreeSet<u64>,
    /// The spare files that were preallocated instead of zeroed.
    unzeroed: BTreeSet<u64>,
    /// The spare files that this process has created, which hold no old entries.
    never_written: BTreeSet<u64>,
    /// Files with lower sequence numbers are not recycled.
    first_recyclable: u64,
    next_number: u64,
    creating: usize,
    /// Whether the last attempt to create a file ran out of disk space or file descriptors.
    creation_blocked: bool,
    /// Whether a write is waiting for disk space or file descriptors.
    stalled: bool,
    /// Whether the disk is low on space. If so, only the minimum number of spare files is kept.
    low_space: bool,
    /// When the newest file was started.
    newest_started_at: Option<Instant>,
    /// Whether the file before it filled up quickly or with large writes.
    skips_zeroing: bool,
}

impl FileTable {
    fn reserve_number(&mut self) -> u64 {
        self.creating += 1;
        self.next_number += 1;
        self.next_number - 1
    }
}

/// The set of files that belong to one WAL.
#[derive(Debug)]
pub(crate) struct WalFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    file_bytes: u64,
    max_spare_files: usize,
    disk_reserve: FreeSpaceReserve,
    /// Whether files are zeroed with direct I/O.
    direct: bool,
    observer: WalEventObserver,
    table: Mutex<FileTable>,
}

/// The file that will become the next active file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextWalFileSource {
    /// An existing spare file, either zeroed or recycled.
    Spare(u64),
    /// An existing spare file whose blocks have never been written.
    Preallocated(u64),
    /// No spare file was available, so this file must be created on demand.
    OnDemand(u64),
}

/// Opens a file for writing, with direct I/O if it is requested and the filesystem supports it. Returns the
/// file and whether it uses direct I/O.
pub(crate) fn open_file(
    disk: &dyn Disk,
    path: &Path,
    direct: bool,
) -> Result<(Arc<dyn DiskFile>, bool), DiskError> {
    let options = OpenOptions { create: true, write: true, direct, ..OpenOptions::default() };
    match disk.open(path, options) {
        Err(DiskError::DirectIoUnsupported { .. }) => {
            tracing::info!("filesystem does not support direct I/O; the WAL will use buffered I/O");
            Ok((disk.open(path, OpenOptions { direct: false, ..options })?, false))
        }
        opened => Ok((opened?, direct)),
    }
}

/// File statistics for the metrics and the byte budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileCounts {
    pub(crate) live: usize,
    pub(crate) spare: usize,
    pub(crate) exhausted: bool,
}

impl WalFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: PathBuf, config: &WalConfig) -> Self {
        Self {
            disk,
            root,
            file_bytes: config.file_bytes,
            max_spare_files: config.pool_files.max(MIN_SPARE_FILES),
            disk_reserve: config.disk_reserve,
            direct: config.direct == DirectIoMode::Auto,
            observer: config.observer.clone(),
            table: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, FileTable> {
        locked_for_io(&self.table)
    }

    pub(crate) fn counts(&self) -> FileCounts {
        let table = self.lock();
        FileCounts {
            live: table.live.len(),
            spare: table.spare.len(),
            // Files may have been recycled since the last failed attempt.
            exhausted: table.stalled || (table.creation_blocked && table.spare.len() < MIN_SPARE_FILES),
        }
    }

    /// Registers a live file that was found by recovery or has just been started.
    pub(crate) fn add_live(&self, seq: u64, file: LiveFile) {
        let previous = self.lock().live.insert(seq, file);
        assert!(previous.is_none(), "WAL file sequence numbers must be unique");
    }

    /// Registers a spare file that was found by recovery.
    pub(crate) fn add_spare(&self, number: u64) {
        let mut table = self.lock();
        table.next_number = table.next_number.max(number.saturating_add(1));
        table.spare.insert(number);
    }

    pub(crate) fn record_written(&self, seq: u64, bytes: u64) {
        let mut table = self.lock();
        let file = table.live.get_mut(&seq);
        assert!(file.is_some(), "the file being written must be live");
        if let Some(file) = file {
            file.bytes += bytes;
            file.writes += 1;
        }
    }

    pub(crate) fn live_file(&self, seq: u64) -> Option<LiveFile> {
        self.lock().live.get(&seq).cloned()
    }

    /// Takes the spare files that are missing or have the wrong length out of the pool, and returns their paths.
    pub(crate) fn remove_damaged_spares(&self) -> Result<Vec<PathBuf>, DiskError> {
        let (spares, mut damaged) = (self.lock().spare.clone(), Vec::new());
        for number in spares {
            let path = data_dir_layout::recycle_file(&self.root, number);
            match self.disk.open(&path, OpenOptions::default()).and_then(|file| file.len()) {
                Err(error) if error.is_resource_exhausted() => return Err(error),
                Ok(length) if length == self.file_bytes => {}
                _ if self.lock().spare.remove(&number) => {
                    drop(self.disk.remove(&path));
                    damaged.push(path);
                }
                _ => {}
            }
        }
        Ok(damaged)
    }

    pub(crate) fn first_lsn(&self, seq: u64) -> Option<u64> {
        self.lock().live.get(&seq).map(|file| file.first_lsn)
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        self.lock().live.keys().next().copied()
    }

    /// Returns the oldest file that has not been renamed or removed yet.
    pub(crate) fn oldest_existing(&self) -> Option<u64> {
        let table = self.lock();
        table.retiring.first().copied().or_else(|| table.live.keys().next().copied())
    }

    /// Removes the spare files that are encrypted with an earlier key, so that new frames get the current one.
    pub(crate) fn remove_spares_with_old_key(&self) -> Result<(), DiskError> {
        if !self.disk.is_encrypted() {
            return Ok(());
        }
        let spares = self.lock().spare.clone();
        for number in spares {
            let path = data_dir_layout::recycle_file(&self.root, number);
            if self.disk.has_old_key(&path) && self.lock().spare.remove(&number) {
                self.disk.remove(&path)?;
            }
        }
        Ok(())
    }

    /// Takes a spare file from the pool, or allocates the number of a new file if the pool is empty.
    pub(crate) fn take_next_file(&self, now: Instant) -> NextWalFileSource {
        let mut table = self.lock();
        let filled_fast = table.newest_started_at.is_some_and(|newest_started_at| {
            now.saturating_duration_since(newest_started_at) < FAST_FILL_THRESHOLD
        });
        let previous = table.live.values().next_back().filter(|file| file.writes > 0);
        table.skips_zeroing =
            filled_fast || previous.is_some_and(|file| file.bytes / file.writes >= LARGE_WRITE_BYTES);
        table.newest_started_at = Some(now);
        match table.spare.pop_first() {
            Some(number) if table.unzeroed.contains(&number) => NextWalFileSource::Preallocated(number),
            Some(number) => NextWalFileSource::Spare(number),
            None => {
                table.next_number += 1;
                NextWalFileSource::OnDemand(table.next_number - 1)
            }
        }
    }

    /// Returns a file that could not be started to the pool. A file that was created on demand is removed
    /// instead, because a partially created file is useless.
    pub(crate) fn return_to_pool(&self, next_file: NextWalFileSource) {
        match next_file {
            NextWalFileSource::Spare(number) | NextWalFileSource::Preallocated(number) => {
                self.lock().spare.insert(number);
            }
            NextWalFileSource::OnDemand(number) => {
                drop(self.disk.remove(&data_dir_layout::recycle_file(&self.root, number)))
            }
        }
    }

    /// Sets whether a write is waiting for disk space or file descriptors. Returns `true` if the value
    /// changed.
    pub(crate) fn set_stalled(&self, stalled: bool) -> bool {
        std::mem::replace(&mut self.lock().stalled, stalled) != stalled
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.lock().low_space
    }

    /// Sets whether the disk is low on space. If it is, all spare files except the minimum are removed.
    pub(crate) fn set_low_disk_space(&self, low_space: bool) -> Result<(), DiskError> {
        loop {
            let surplus = {
                let mut table = self.lock();
                table.low_space = low_space;
                if !low_space || table.spare.len() <= MIN_SPARE_FILES {
                    return Ok(());
                }
                table.spare.pop_last()
            };
            if let Some(number) = surplus {
                self.disk.remove(&data_dir_layout::recycle_file(&self.root, number))?;
            }
        }
    }

    /// Removes one of the spare files, unless it is the last.
    pub(crate) fn remove_spare(&self) -> Result<(), DiskError> {
        let mut table = self.lock();
        let number = if table.spare.len() > 1 { table.spare.pop_last() } else { None };
        drop(table);
        number.map_or(Ok(()), |number| self.disk.remove(&data_dir_layout::recycle_file(&self.root, number)))
    }

    /// Makes released files be removed until [`WalFiles::recycle_from`] is called. Fails if there is no space for the files
    /// that replace them.
    pub(crate) fn stop_recycling(&self) -> Result<(), DiskError> {
        self.check_free_space(MIN_SPARE_FILES as u64 + 1)?;
        self.recycle_from(u64::MAX);
        Ok(())
    }

    /// Lets the files from this sequence number on be recycled.
    pub(crate) fn recycle_from(&self, seq: u64) {
        self.lock().first_recyclable = seq;
    }

    /// Removes the spare files that may hold old entries. A new one is created first, so that the writer finds one.
    pub(crate) fn replace_recycled_spares(&self) -> Result<(), DiskError> {
        let new_number = {
            let mut table = self.lock();
            table.spare.is_disjoint(&table.never_written).then(|| table.reserve_number())
        };
        new_number.map_or(Ok(()), |number| self.create_spare(number))?;
        loop {
            let recycled = {
                let FileTable { spare, never_written, .. } = &mut *self.lock();
                spare.extract_if(.., |number| !never_written.contains(number)).next()
            };
            let Some(number) = recycled else { return Ok(()) };
            match self.disk.remove(&data_dir_layout::recycle_file(&self.root, number)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the sequence number of the newest live file.
    pub(crate) fn newest(&self) -> u64 {
        self.lock().live.keys().next_back().copied().unwrap_or(0)
    }

    /// Reserves a number for a new spare file, or returns `None` if there are enough spare files.
    pub(crate) fn reserve_spare_number(&self) -> Option<u64> {
        let mut table = self.lock();
        (table.spare.len() + table.creating < MIN_SPARE_FILES).then(|| table.reserve_number())
    }

    /// Creates the spare file whose number [`WalFiles::reserve_spare_number`] returned. The file is zeroed
    /// and synced, so that later writes need no filesystem journal updates. If writes are too
    /// fast or too large to gain from that, its space is only preallocated.
    pub(crate) fn create_spare(&self, number: u64) -> Result<(), DiskError> {
        let path = data_dir_layout::recycle_file(&self.root, number);
        let (skips_zeroing, creating) = {
            let table = self.lock();
            (table.skips_zeroing, table.creating as u64)
        };
        let result = self.check_free_space(creating).and_then(|()| self.allocate_file(&path, skips_zeroing));
        let mut table = self.lock();
        assert!(table.creating > 0, "a spare file number must be reserved before the file is created");
        table.creating -= 1;
        table.creation_blocked = result.as_ref().is_err_and(DiskError::is_resource_exhausted);
        if result.is_ok() {
            let FileTable { spare, unzeroed, never_written, .. } = &mut *table;
            spare.insert(number);
            unzeroed.retain(|number| spare.contains(number));
            unzeroed.extend(skips_zeroing.then_some(number));
            never_written.retain(|number| spare.contains(number));
            never_written.insert(number);
        } else {
            drop(table);
            // A partially created file is useless and occupies space that other writers may need.
            let _ = self.disk.remove(&path);
        }
        result
    }

    /// Fails if the files being created would use more than the WAL's half of the disk reserve. Checking
    /// first avoids briefly filling the disk, which would take the space from all other writers.
    fn check_free_space(&self, creating: u64) -> Result<(), DiskError> {
        let space = self.disk.space(&self.root)?;
        match self.disk_reserve.allows_write(space, creating * self.file_bytes) {
            true => Ok(()),
            false => Err(DiskError::Full { path: self.root.clone() }),
        }
    }

    fn allocate_file(&self, path: &Path, skips_zeroing: bool) -> Result<(), DiskError> {
        let (file, _) = open_file(self.disk.as_ref(), path, self.direct)?;
        match skips_zeroing {
            true => file.preallocate(self.file_bytes)?,
            false => file.zero_range(0, self.file_bytes)?,
        }
        file.sync_data()
    }

    /// Releases all files with a sequence number below `oldest_needed`. Each one is recycled as a spare or
    /// removed. Returns the number of files and their total size in bytes.
    pub(crate) fn release(&self, oldest_needed: u64) -> Result<(usize, u64), DiskError> {
        let bytes = {
            let mut table = self.lock();
            let newest = table.live.keys().next_back();
            assert!(
                newest.is_some_and(|newest| oldest_needed <= *newest),
                "the active file must not be released"
            );
            let retained = table.live.split_off(&oldest_needed);
            let released = std::mem::replace(&mut table.live, retained);
            table.retiring.extend(released.keys());
            released.values().map(|file| file.bytes).sum()
        };
        let mut count = 0;
        loop {
            let Some(seq) = self.lock().retiring.first().copied() else { break };
            match self.retire(seq) {
                // The file keeps its current name until the next attempt.
                Err(error) if error.is_resource_exhausted() => {
                    tracing::warn!(%error, file = seq, "failed to remove released WAL file; will retry");
                    break;
                }
                other => other?,
            }
            self.lock().retiring.remove(&seq);
            count += 1;
        }
        Ok((count, bytes))
    }

    /// Recycles a released file as a spare, or removes it. A file that is also hard-linked by segments is
    /// never recycled, so its contents and its other links stay intact.
    pub(crate) fn retire(&self, seq: u64) -> Result<(), DiskError> {
        self.observer.emit(|| WalEvent::FileReleased { file: seq });
        let path = &data_dir_layout::wal_file(&self.root, seq);
        let length = match self.disk.open(path, OpenOptions::default()) {
            Err(DiskError::NotFound { .. }) => return Ok(()),
            file => file?.len()?,
        };
        let is_reusable = length == self.file_bytes && !self.disk.has_old_key(path);
        let number = {
            let mut table = self.lock();
            let limit = if table.low_space { MIN_SPARE_FILES } else { self.max_spare_files };
            let recycle = is_reusable && table.spare.len() < limit && seq >= table.first_recyclable;
            recycle.then(|| {
                table.next_number += 1;
                table.next_number - 1
            })
        };
        let Some(number) = number else { return self.disk.remove(path) };
        let spare_path = data_dir_layout::recycle_file(&self.root, number);
        self.disk.rename(path, &spare_path)?;
        // Hard links are created from the old name, so no link can be added after the rename.
        if self.disk.link_count(&spare_path)? > 1 && !mutant::is_active(Mutant::SharedFileRecycled) {
            return self.disk.remove(&spare_path);
        }
        self.lock().spare.insert(number);
        Ok(())
    }

    /// Reads from a live file. This call blocks.
    pub(crate) fn read(&self, seq: u64, offset: u64, buf: &mut [u8]) -> Result<(), DiskError> {
        let path = data_dir_layout::wal_file(&self.root, seq);
        let cached_reader = {
            let table = self.lock();
            let file = table.live.get(&seq).ok_or(DiskError::NotFound { path: path.clone() })?;
            file.reader.clone()
        };
        let reader = match cached_reader {
            Some(reader) => reader,
            None => {
                let reader = self.disk.open(&path, OpenOptions::default())?;
                if let Some(file) = self.lock().live.get_mut(&seq) {
                    file.reader = Some(Arc::clone(&reader));
                }
                reader
            }
        };
        reader.read_exact_at(buf, offset)
    }
}
