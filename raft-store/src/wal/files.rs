//! Manages the WAL's files: tracks the files in use, maintains a pool of spare files, and reads from files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use disk::mutant::{self, Mutant};
use disk::{Disk, DiskError, DiskFile, OpenOptions, Reserve, locked};
use tokio::time::Instant;

use super::config::{DirectMode, WalConfig};
use crate::layout;
use crate::observe::{Observer, WalEvent};

/// Number of spare files that are preallocated. Released files are also recycled as spares, up to the
/// configured pool size. Zeroing the entire pool on the first start would delay it by seconds.
pub(crate) const READY_MIN: usize = 2;
/// If a file fills up in less than this time, the next files are not pre-zeroed. Zeroing would use a third of
/// the disk's throughput, and filesystem journaling adds little overhead to large writes. A lightly loaded
/// WAL does need zeroed files: without them a small fsync takes twice as long until files are recycled, which
/// may take hours.
const FILLED_FAST: Duration = Duration::from_secs(3);

/// A WAL file that contains frames that may still be needed.
#[derive(Debug, Clone)]
pub(crate) struct UsedFile {
    pub(crate) first_lsn: u64,
    /// Number of bytes written, including the file header.
    pub(crate) bytes: u64,
    reader: Option<Arc<dyn DiskFile>>,
}

impl UsedFile {
    pub(crate) fn new(first_lsn: u64, bytes: u64) -> Self {
        Self { first_lsn, bytes, reader: None }
    }
}

#[derive(Debug, Default)]
struct Table {
    used: BTreeMap<u64, UsedFile>,
    /// Released files that have yet to be renamed or removed.
    leaving: BTreeSet<u64>,
    ready: BTreeSet<u64>,
    next_number: u64,
    making: usize,
    /// Whether the last attempt to create a file ran out of disk space or file descriptors.
    full: bool,
    /// Whether a write is waiting for disk space or file descriptors.
    starved: bool,
    /// Whether the disk is low on space. If so, only the minimum number of spare files is kept.
    disk_short: bool,
    /// When the newest file was started. `filled_fast` records whether the file before it filled up quickly.
    begun: Option<Instant>,
    fast: bool,
}

/// The set of files that belong to one WAL.
#[derive(Debug)]
pub(crate) struct WalFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    file_bytes: u64,
    pool_max: usize,
    keep_free: Reserve,
    /// Whether files are zeroed with direct I/O.
    direct: bool,
    observer: Observer,
    table: Mutex<Table>,
}

/// The file that will become the next active file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    /// An existing spare file, either zeroed or recycled.
    Ready(u64),
    /// No spare file was available, so this file must be created on demand.
    Hurried(u64),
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
        Err(DiskError::DirectRefused { .. }) => {
            tracing::info!("filesystem does not support direct I/O; the WAL will use buffered I/O");
            Ok((disk.open(path, OpenOptions { direct: false, ..options })?, false))
        }
        opened => Ok((opened?, direct)),
    }
}

/// File statistics for the metrics and the byte budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileCounts {
    pub(crate) used: usize,
    pub(crate) ready: usize,
    pub(crate) full: bool,
}

impl WalFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: PathBuf, config: &WalConfig) -> Self {
        Self {
            disk,
            root,
            file_bytes: config.file_bytes,
            pool_max: config.pool_files.max(READY_MIN),
            keep_free: config.keep_free,
            direct: config.direct == DirectMode::Auto,
            observer: config.observer.clone(),
            table: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        locked(&self.table)
    }

    pub(crate) fn counts(&self) -> FileCounts {
        let table = self.lock();
        FileCounts {
            used: table.used.len(),
            ready: table.ready.len(),
            // Files may have been recycled since the last failed attempt.
            full: table.starved || (table.full && table.ready.len() < READY_MIN),
        }
    }

    /// Registers a live file that was found by recovery or has just been started.
    pub(crate) fn add_used(&self, seq: u64, file: UsedFile) {
        let other = self.lock().used.insert(seq, file);
        assert!(other.is_none(), "WAL file sequence numbers must be unique");
    }

    /// Registers a spare file that was found by recovery.
    pub(crate) fn add_ready(&self, number: u64) {
        let mut table = self.lock();
        table.next_number = table.next_number.max(number.saturating_add(1));
        table.ready.insert(number);
    }

    pub(crate) fn wrote(&self, seq: u64, bytes: u64) {
        let mut table = self.lock();
        let file = table.used.get_mut(&seq);
        assert!(file.is_some(), "the file being written must be live");
        if let Some(file) = file {
            file.bytes += bytes;
        }
    }

    pub(crate) fn first_lsn(&self, seq: u64) -> Option<u64> {
        self.lock().used.get(&seq).map(|file| file.first_lsn)
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        self.lock().used.keys().next().copied()
    }

    /// Returns the oldest file that has not been renamed or removed yet.
    pub(crate) fn oldest_named(&self) -> Option<u64> {
        let table = self.lock();
        table.leaving.first().copied().or_else(|| table.used.keys().next().copied())
    }

    /// Takes a spare file from the pool, or allocates the number of a new file if the pool is empty.
    pub(crate) fn take_ready(&self, now: Instant) -> Taken {
        let mut table = self.lock();
        table.fast = table.begun.is_some_and(|begun| now.saturating_duration_since(begun) < FILLED_FAST);
        table.begun = Some(now);
        match table.ready.pop_first() {
            Some(number) => Taken::Ready(number),
            None => {
                table.next_number += 1;
                Taken::Hurried(table.next_number - 1)
            }
        }
    }

    /// Returns a file that could not be started to the pool. A file that was created on demand is removed
    /// instead, because a partially created file is useless.
    pub(crate) fn give_back(&self, taken: Taken) {
        match taken {
            Taken::Ready(number) => drop(self.lock().ready.insert(number)),
            Taken::Hurried(number) => drop(self.disk.remove(&layout::recycle_file(&self.root, number))),
        }
    }

    /// Sets whether a write is waiting for disk space or file descriptors. Returns `true` if the value
    /// changed.
    pub(crate) fn note_starved(&self, starved: bool) -> bool {
        std::mem::replace(&mut self.lock().starved, starved) != starved
    }

    pub(crate) fn is_disk_short(&self) -> bool {
        self.lock().disk_short
    }

    /// Sets whether the disk is low on space. If it is, all spare files except the minimum are removed.
    pub(crate) fn set_disk_short(&self, disk_short: bool) -> Result<(), DiskError> {
        loop {
            let surplus = {
                let mut table = self.lock();
                table.disk_short = disk_short;
                if !disk_short || table.ready.len() <= READY_MIN {
                    return Ok(());
                }
                table.ready.pop_last()
            };
            if let Some(number) = surplus {
                self.disk.remove(&layout::recycle_file(&self.root, number))?;
            }
        }
    }

    /// Returns the sequence number of the newest live file.
    pub(crate) fn newest(&self) -> u64 {
        self.lock().used.keys().next_back().copied().unwrap_or(0)
    }

    /// Reserves a number for a new spare file, or returns `None` if there are enough spare files.
    pub(crate) fn want_file(&self) -> Option<u64> {
        let mut table = self.lock();
        if table.ready.len() + table.making >= READY_MIN {
            return None;
        }
        table.making += 1;
        table.next_number += 1;
        Some(table.next_number - 1)
    }

    /// Creates the spare file whose number [`WalFiles::reserve_spare_number`] returned. The file is zeroed
    /// and synced, so that later writes need no filesystem journal updates. If files are filling up too
    /// quickly for that, its space is only preallocated.
    pub(crate) fn make_file(&self, number: u64) -> Result<(), DiskError> {
        let path = layout::recycle_file(&self.root, number);
        let (fast, making) = {
            let table = self.lock();
            (table.fast, table.making as u64)
        };
        let made = self.check_room(making).and_then(|()| self.new_file(&path, fast));
        let mut table = self.lock();
        assert!(table.making > 0, "a spare file number must be reserved before the file is created");
        table.making -= 1;
        table.full = made.as_ref().is_err_and(DiskError::is_shortage);
        if made.is_ok() {
            table.ready.insert(number);
        } else {
            drop(table);
            // A partially created file is useless and occupies space that other writers may need.
            let _ = self.disk.remove(&path);
        }
        made
    }

    /// Fails if the files being created would use more than the WAL's half of the disk reserve. Checking
    /// first avoids briefly filling the disk, which would take the space from all other writers.
    fn check_room(&self, making: u64) -> Result<(), DiskError> {
        let space = self.disk.space(&self.root)?;
        match self.keep_free.allows(space, making * self.file_bytes) {
            true => Ok(()),
            false => Err(DiskError::Full { path: self.root.clone() }),
        }
    }

    fn new_file(&self, path: &Path, fast: bool) -> Result<(), DiskError> {
        let (file, _) = open_file(self.disk.as_ref(), path, self.direct)?;
        match fast {
            true => file.reserve(self.file_bytes)?,
            false => file.zero(0, self.file_bytes)?,
        }
        file.sync_data()
    }

    /// Releases all files with a sequence number below `oldest_needed`. Each one is recycled as a spare or
    /// removed. Returns the number of files and their total size in bytes.
    pub(crate) fn release(&self, floor: u64) -> Result<(usize, u64), DiskError> {
        let bytes = {
            let mut table = self.lock();
            let newest = table.used.keys().next_back();
            assert!(newest.is_some_and(|newest| floor <= *newest), "the active file must not be released");
            let kept = table.used.split_off(&floor);
            let gone = std::mem::replace(&mut table.used, kept);
            table.leaving.extend(gone.keys());
            gone.values().map(|file| file.bytes).sum()
        };
        let mut count = 0;
        loop {
            let Some(seq) = self.lock().leaving.first().copied() else { break };
            match self.retire(seq) {
                // The file keeps its current name until the next attempt.
                Err(error) if error.is_shortage() => {
                    tracing::warn!(%error, file = seq, "failed to remove released WAL file; will retry");
                    break;
                }
                other => other?,
            }
            self.lock().leaving.remove(&seq);
            count += 1;
        }
        Ok((count, bytes))
    }

    /// Recycles a released file as a spare, or removes it. A file that is also hard-linked by segments is
    /// never recycled, so its contents and its other links stay intact.
    pub(crate) fn retire(&self, seq: u64) -> Result<(), DiskError> {
        self.observer.note(|| WalEvent::FileReleased { file: seq });
        let path = &layout::wal_file(&self.root, seq);
        let length = self.disk.open(path, OpenOptions::default())?.len()?;
        let number = {
            let mut table = self.lock();
            let most = if table.disk_short { READY_MIN } else { self.pool_max };
            let wanted = length == self.file_bytes && table.ready.len() < most;
            wanted.then(|| {
                table.next_number += 1;
                table.next_number - 1
            })
        };
        let Some(number) = number else { return self.disk.remove(path) };
        let ready = layout::recycle_file(&self.root, number);
        self.disk.rename(path, &ready)?;
        // Hard links are created from the old name, so no link can be added after the rename.
        if self.disk.links(&ready)? > 1 && !mutant::on(Mutant::SharedFileRecycled) {
            return self.disk.remove(&ready);
        }
        self.lock().ready.insert(number);
        Ok(())
    }

    /// Reads from a live file. This call blocks.
    pub(crate) fn read(&self, seq: u64, offset: u64, buf: &mut [u8]) -> Result<(), DiskError> {
        let path = layout::wal_file(&self.root, seq);
        let opened = {
            let table = self.lock();
            let file = table.used.get(&seq).ok_or(DiskError::NotFound { path: path.clone() })?;
            file.reader.clone()
        };
        let reader = match opened {
            Some(reader) => reader,
            None => {
                let reader = self.disk.open(&path, OpenOptions::default())?;
                if let Some(file) = self.lock().used.get_mut(&seq) {
                    file.reader = Some(Arc::clone(&reader));
                }
                reader
            }
        };
        reader.read_exact_at(buf, offset)
    }
}
