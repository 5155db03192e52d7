//! Finds the extents that the open segments have in given WAL files, without keeping them in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use disk::{Disk, DiskError, DiskFile as _, OpenOptions, locked, locked_for_io};
use wire::ids::Offset;

use super::extent_table::{self, WalBackedExtent};
use super::open_link_cache::OpenLinkCache;
use crate::paths::extents_dir;
use crate::segment_data_file::SegmentDataFile;
use crate::{LogError, SegmentInfo};

/// The table is read in chunks of this many entries.
const CHUNK_ENTRIES: usize = 1024;

/// The links of all open segments of a broker. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct LinkedWalFiles(Arc<LinkedWalFilesState>);

#[derive(Debug, Default)]
struct LinkedWalFilesState {
    /// By extents directory. A log that is opened again replaces the entries of its predecessor, which readers may
    /// still hold, but which does not see new extents.
    segments: Mutex<BTreeMap<PathBuf, Weak<SegmentLinks>>>,
    /// Files with lower numbers accept no new extents.
    released_below: AtomicU64,
    /// The files that have lost a link since they were last taken.
    unlinked: Mutex<BTreeSet<u64>>,
    referenced_bytes: AtomicU64,
    open_links: Arc<OpenLinkCache>,
}

impl LinkedWalFiles {
    /// Creates the state of a broker that keeps at most `max_open_files` WAL files open for reading.
    #[must_use]
    pub fn new(max_open_files: usize) -> Self {
        let open_links = Arc::new(OpenLinkCache::new(max_open_files));
        Self(Arc::new(LinkedWalFilesState { open_links, ..LinkedWalFilesState::default() }))
    }

    /// Returns the bytes that the [loaded](SegmentLinks::load) segments have in WAL files.
    #[must_use]
    pub fn referenced_bytes(&self) -> u64 {
        self.0.referenced_bytes.load(Ordering::Relaxed)
    }

    /// Records that the WAL no longer uses the files below `file`. From now on, their references only decrease.
    pub fn mark_released_below(&self, file: u64) {
        self.0.released_below.fetch_max(file, Ordering::SeqCst);
    }

    /// Returns the open segments that have an extents directory.
    #[must_use]
    pub fn segments(&self) -> Vec<Arc<SegmentLinks>> {
        let mut segments = locked(&self.0.segments);
        segments.retain(|_, segment| segment.strong_count() > 0);
        segments.values().filter_map(Weak::upgrade).collect()
    }

    /// Returns up to `count` consecutive numbers from `files`, beginning with the first that a segment which satisfies
    /// `filter` may link to.
    #[must_use]
    pub fn next_linked(
        &self,
        files: Range<u64>,
        count: usize,
        filter: impl Fn(&SegmentLinks) -> bool,
    ) -> BTreeSet<u64> {
        let segments = self.segments();
        let firsts = segments
            .iter()
            .filter(|segment| filter(segment))
            .filter_map(|segment| segment.next_file(files.start));
        (firsts.min().unwrap_or(files.end)..files.end).take(count).collect()
    }

    /// Takes the numbers of the files that have lost a link since the previous call.
    #[must_use]
    pub fn take_unlinked(&self) -> BTreeSet<u64> {
        std::mem::take(&mut *locked(&self.0.unlinked))
    }

    /// Removes the directory of a log, or one within it, and records which files have lost a link. Succeeds if
    /// the directory does not exist.
    ///
    /// # Errors
    /// Returns any operating system error.
    pub fn remove_dir(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        // A directory that cannot be listed may still be removable. The next sweep then finds the files.
        let mut files = find_linked_files(disk, dir).unwrap_or_default();
        let result = disk.remove_dir_all(dir);
        locked(&self.0.unlinked).append(&mut files);
        result
    }

    pub(crate) fn open_links(&self) -> &Arc<OpenLinkCache> {
        &self.0.open_links
    }

    pub(super) fn released_below(&self) -> u64 {
        self.0.released_below.load(Ordering::SeqCst)
    }
}

/// Returns the numbers of the WAL files that are linked from anywhere below `dir`, which need not exist.
///
/// # Errors
/// Returns any operating system error.
pub fn find_linked_files(disk: &dyn Disk, dir: &Path) -> Result<BTreeSet<u64>, DiskError> {
    let mut files = BTreeSet::new();
    for entry in if disk.exists(dir) { disk.list(dir)? } else { Vec::new() } {
        match entry.is_dir {
            true => files.extend(find_linked_files(disk, &dir.join(&entry.name))?),
            false => files.extend(entry.name.parse::<u64>()),
        }
    }
    Ok(files)
}

/// The links of one segment to WAL files.
#[derive(Debug)]
pub struct SegmentLinks {
    disk: Arc<dyn Disk>,
    wal_files: LinkedWalFiles,
    /// The directory of the segment's log file.
    log_dir: PathBuf,
    base: u64,
    /// Held while an extent is appended.
    state: Mutex<TableState>,
}

#[derive(Debug)]
enum TableState {
    /// A start does not read the tables of sealed segments.
    NotLoaded {
        info: SegmentInfo,
        has_failed: bool,
    },
    Loaded(TableSummary),
}

#[derive(Debug, Default)]
struct TableSummary {
    entries: usize,
    /// The total length of all extents, and of those whose WAL file is still linked.
    bytes: u64,
    linked_bytes: u64,
    /// The lowest and highest linked file in each chunk of the table.
    chunks: Vec<Option<RangeInclusive<u64>>>,
    /// Links that no extent uses, which a crash or a full disk can leave.
    unused_links: BTreeSet<u64>,
    /// Whether a link may have been removed without a sync. A power failure must not bring it back once its file has
    /// holes.
    needs_dir_sync: bool,
}

impl TableSummary {
    fn push(&mut self, extent: &WalBackedExtent, is_linked: bool) {
        self.chunks.resize(self.entries / CHUNK_ENTRIES + 1, None);
        self.entries += 1;
        self.bytes += u64::from(extent.len);
        if let Some(chunk) = self.chunks.last_mut().filter(|_| is_linked) {
            let (first, last) = chunk.take().map_or((extent.file, extent.file), RangeInclusive::into_inner);
            *chunk = Some(first.min(extent.file)..=last.max(extent.file));
            self.linked_bytes += u64::from(extent.len);
            self.unused_links.remove(&extent.file);
        }
    }
}

impl SegmentLinks {
    /// Creates the links of a segment that has no extents yet.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        wal_files: LinkedWalFiles,
        log_dir: &Path,
        base: u64,
    ) -> Arc<Self> {
        let state = Mutex::new(TableState::Loaded(TableSummary::default()));
        Arc::new(Self { disk, wal_files, log_dir: log_dir.to_path_buf(), base, state })
    }

    /// Makes a later [`SegmentLinks::load`] read the table of a sealed segment, if it has one.
    pub(crate) fn defer_load(self: &Arc<Self>, info: SegmentInfo) {
        if self.disk.exists(&self.dir()) {
            *self.lock() = TableState::NotLoaded { info, has_failed: false };
            self.register();
        }
    }

    /// Returns the directory of the segment's log file.
    #[must_use]
    pub fn log_dir(&self) -> &Path {
        &self.log_dir
    }

    /// Returns true once the table has been read and checked.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        matches!(*self.lock(), TableState::Loaded(_))
    }

    /// Returns true if the last [`SegmentLinks::load`] has found damage.
    #[must_use]
    pub fn has_failed_to_load(&self) -> bool {
        matches!(*self.lock(), TableState::NotLoaded { has_failed: true, .. })
    }

    /// Reads and checks the table of a sealed segment. Until then, its links are unknown. Blocks on disk I/O.
    ///
    /// # Errors
    /// An error with a [`LogError::damaged_segment`] if extents or their bytes are missing, or [`LogError::Disk`].
    pub fn load(&self) -> Result<(), LogError> {
        let TableState::NotLoaded { info, .. } = *self.lock() else { return Ok(()) };
        let open = || {
            SegmentDataFile::open(
                &self.disk,
                self.wal_files.open_links(),
                &self.log_dir,
                self.base,
                OpenOptions::default(),
            )
        };
        let result = open().map_err(|error| LogError::from_read(info.base, error)).and_then(|file| {
            let file = Arc::new(file);
            if file.len()? < info.len {
                return Err(LogError::Unrestorable {
                    segment: info.base,
                    reason: "the log file is too short",
                });
            }
            file.check_extents(&info)?;
            Ok(self.summarize(&file))
        });
        // The segment may have been reopened for appends meanwhile, which loads the table too.
        let mut state = self.lock();
        match (result, &*state) {
            (_, TableState::Loaded(_)) => {}
            (Ok(summary), _) => self.set_summary(&mut state, summary),
            (Err(error), _) => {
                *state = TableState::NotLoaded { info, has_failed: !error.is_resource_exhausted() };
                return Err(error);
            }
        }
        Ok(())
    }

    /// Summarizes the extents of a file that was just opened and checked.
    pub(crate) fn load_from(self: &Arc<Self>, file: &SegmentDataFile) {
        let summary = self.summarize(file);
        self.set_summary(&mut self.lock(), summary);
        if self.disk.exists(&self.dir()) {
            self.register();
        }
    }

    fn summarize(&self, file: &SegmentDataFile) -> TableSummary {
        let (extents, linked) = file.extents_and_links();
        let mut summary = TableSummary { unused_links: linked.clone(), ..TableSummary::default() };
        extents.iter().for_each(|extent| summary.push(extent, linked.contains(&extent.file)));
        // The previous process may have died right after it removed a link.
        summary.needs_dir_sync =
            (summary.linked_bytes < summary.bytes || linked.is_empty()) && self.disk.exists(&self.dir());
        summary
    }

    fn set_summary(&self, state: &mut TableState, summary: TableSummary) {
        let referenced_bytes = &self.wal_files.0.referenced_bytes;
        referenced_bytes.fetch_add(summary.linked_bytes, Ordering::Relaxed);
        if let TableState::Loaded(previous) = std::mem::replace(state, TableState::Loaded(summary)) {
            referenced_bytes.fetch_sub(previous.linked_bytes, Ordering::Relaxed);
        }
    }

    /// Returns the lowest number, from `from` on, of a file that the segment may link to.
    pub(super) fn next_file(&self, from: u64) -> Option<u64> {
        let TableState::Loaded(summary) = &*self.lock() else { return None };
        let ranges =
            summary.chunks.iter().flatten().filter(|files| summary.linked_bytes > 0 && *files.end() >= from);
        let unused = summary.unused_links.range(from..).next().copied();
        ranges.map(|files| from.max(*files.start())).chain(unused).min()
    }

    /// Returns true if the segment has bytes in WAL files, and its extents are shorter than `len` on average.
    #[must_use]
    pub fn has_extents_below(&self, len: u64) -> bool {
        let TableState::Loaded(summary) = &*self.lock() else { return false };
        summary.linked_bytes > 0 && summary.bytes < len.saturating_mul(summary.entries as u64)
    }

    /// Appends an extent to `file`, unless the WAL has released the extent's file or it cannot be linked. Returns
    /// false in that case, and the caller must write the bytes.
    pub(crate) fn append(
        self: &Arc<Self>,
        file: &SegmentDataFile,
        extent: WalBackedExtent,
        wal_path: &Path,
    ) -> Result<bool, DiskError> {
        let TableState::Loaded(summary) = &mut *self.lock() else { return Ok(false) };
        if summary.entries == 0 {
            self.register();
        }
        // This check follows the registration and holds the lock, so a collection of the references to a released
        // file sees every extent in it.
        if extent.file < self.wal_files.released_below() {
            return Ok(false);
        }
        if !file.is_linked(extent.file) {
            if !file.link_wal_file(extent.file, wal_path)? {
                return Ok(false);
            }
            summary.unused_links.insert(extent.file);
        }
        file.append_extent(extent)?;
        summary.push(&extent, true);
        self.wal_files.0.referenced_bytes.fetch_add(extent.len.into(), Ordering::Relaxed);
        Ok(true)
    }

    /// Returns the extents in each of `files` that the segment links to.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the table has lost entries, or [`LogError::Disk`].
    pub(crate) fn read_extents(
        &self,
        files: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, Vec<WalBackedExtent>>, LogError> {
        self.sync_removals()?;
        let mut by_file: BTreeMap<u64, Vec<WalBackedExtent>> = BTreeMap::new();
        let (mut chunks, mut entries) = (Vec::new(), 0);
        if let TableState::Loaded(summary) = &*self.lock() {
            entries = summary.entries;
            by_file.extend(summary.unused_links.intersection(files).map(|file| (*file, Vec::new())));
            for (index, linked) in summary.chunks.iter().enumerate().filter(|_| summary.linked_bytes > 0) {
                if linked.clone().is_some_and(|linked| files.range(linked).next().is_some()) {
                    chunks.push(index * CHUNK_ENTRIES..entries.min((index + 1) * CHUNK_ENTRIES));
                }
            }
        }
        if chunks.is_empty() && by_file.is_empty() {
            return Ok(by_file);
        }
        let table = extent_table::open_table(&*self.disk, &self.dir())?;
        // The table has further entries if its file was replaced, and a restart would need their bytes.
        chunks.push(entries..entries + CHUNK_ENTRIES);
        for chunk in chunks {
            let extents = table.as_ref().map(|table| extent_table::read_entries(&**table, chunk.clone()));
            let extents = extents.transpose()?.unwrap_or_default();
            if chunk.start < entries && extents.len() < chunk.len() {
                let segment = Offset(self.base);
                return Err(LogError::Corrupt {
                    segment,
                    offset: segment,
                    reason: "the extent table is damaged",
                });
            }
            for extent in extents.into_iter().filter(|extent| files.contains(&extent.file)) {
                by_file.entry(extent.file).or_default().push(extent);
            }
        }
        by_file.retain(|file, _| self.disk.exists(&self.link_path(*file)));
        Ok(by_file)
    }

    /// Removes the links of extents whose bytes are now durable in the log file.
    pub(crate) fn remove_links(&self, copied: &BTreeMap<u64, Vec<WalBackedExtent>>) -> Result<(), DiskError> {
        for (file, extents) in copied {
            match self.disk.remove(&self.link_path(*file)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
            locked(&self.wal_files.0.unlinked).insert(*file);
            if let TableState::Loaded(summary) = &mut *self.lock() {
                let bytes =
                    extents.iter().map(|extent| u64::from(extent.len)).sum::<u64>().min(summary.linked_bytes);
                summary.linked_bytes -= bytes;
                summary.unused_links.remove(file);
                summary.needs_dir_sync = true;
                self.wal_files.0.referenced_bytes.fetch_sub(bytes, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    fn sync_removals(&self) -> Result<(), DiskError> {
        if !matches!(&*self.lock(), TableState::Loaded(summary) if summary.needs_dir_sync) {
            return Ok(());
        }
        match self.disk.sync_dir(&self.dir()) {
            // The segment was removed, and no state references it.
            Ok(()) | Err(DiskError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        if let TableState::Loaded(summary) = &mut *self.lock() {
            summary.needs_dir_sync = false;
        }
        Ok(())
    }

    pub(crate) fn link_path(&self, file: u64) -> PathBuf {
        extent_table::link_path(&self.dir(), file)
    }

    fn dir(&self) -> PathBuf {
        extents_dir(&self.log_dir, self.base)
    }

    fn register(self: &Arc<Self>) {
        locked(&self.wal_files.0.segments).insert(self.dir(), Arc::downgrade(self));
    }

    fn lock(&self) -> MutexGuard<'_, TableState> {
        locked_for_io(&self.state)
    }
}

impl Drop for SegmentLinks {
    fn drop(&mut self) {
        if let TableState::Loaded(summary) = &*self.lock() {
            self.wal_files.0.referenced_bytes.fetch_sub(summary.linked_bytes, Ordering::Relaxed);
        }
    }
}
