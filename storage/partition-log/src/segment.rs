//! A log segment, either growing or sealed: its log file and its indexes.

mod damage;
pub(crate) mod extension;
mod extension_progress;
mod extent_copy;
pub(crate) mod index_rebuild;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use disk::{Disk, DiskError, DiskFile, OpenOptions, locked_for_io, saturating_usize};
use wire::ids::Offset;
use wire::record::append_checksum;

use self::extension_progress::ExtensionProgress;
use self::index_rebuild::rebuild_index;
use crate::batch_scanner::{BatchScanner, BlockingIoMode, MAX_READ_BYTES};
use crate::cached_range::CachedRange;
use crate::index::{
    IndexEntry, IndexPrefix, OFFSET_ENTRY_LEN, SegmentIndex, THINNED_INTERVAL_BYTES, TIME_ENTRY_LEN,
};
use crate::offset_assigned_batch::OffsetAssignedBatch;
use crate::open_segment_cache::{OpenSegment, OpenSegmentCache};
use crate::paths::{SUFFIXES, extents_dir, segment_dir, segment_file};
use crate::segment_append_times::AppendTimeRange;
use crate::segment_data_file::{SegmentDataFile, WalBatchLocation, open_segment};
use crate::state_snapshot::SegmentInfo;
use crate::wal_links::extent_table::WalBackedExtent;
use crate::wal_links::{LinkedWalFiles, SegmentLinks};
use crate::{LogError, sealed_segment_footer};

/// The requested batch starts up to this many bytes after its index entry, with the default index interval.
const MAX_SKIPPED_BYTES: u64 = 4 << 10;

/// A log's directory, together with the disk and shared caches used to access its files.
#[derive(Debug, Clone)]
pub(crate) struct LogDirContext {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) cache: OpenSegmentCache,
    pub(crate) wal_files: LinkedWalFiles,
    /// See [`SegmentInfo::generation`].
    pub(crate) generation: u32,
}

impl LogDirContext {
    /// Returns the directory of this log's segment with the given generation.
    pub(crate) fn for_generation(&self, generation: u32) -> Self {
        assert_eq!(self.generation, 0, "must be called on the log's top-level directory");
        Self { dir: segment_dir(&self.dir, generation), generation, ..self.clone() }
    }

    pub(crate) fn open_log(
        &self,
        base: u64,
        options: OpenOptions,
    ) -> Result<Arc<SegmentDataFile>, DiskError> {
        Ok(Arc::new(SegmentDataFile::open(
            &self.disk,
            self.wal_files.open_links(),
            &self.dir,
            base,
            options,
        )?))
    }

    fn new_links(&self, base: u64) -> Arc<SegmentLinks> {
        SegmentLinks::new(self.disk.clone(), self.wal_files.clone(), &self.dir, base)
    }

    /// Recreates the directory if it was deleted while the log was open, so that writes can continue.
    pub(crate) fn recreate_if_missing(&self) -> Result<(), DiskError> {
        if self.disk.exists(&self.dir) { Ok(()) } else { disk::create_dir_durably(&*self.disk, &self.dir, 3) }
    }

    fn open(&self, base: u64, suffix: &str, options: OpenOptions) -> Result<Arc<dyn DiskFile>, DiskError> {
        self.disk.open(&segment_file(&self.dir, base, suffix), options)
    }
}

/// A log segment. Readers hold a reference while they read, and the files are not deleted while any reference
/// exists.
#[derive(Debug)]
pub(crate) struct Segment {
    log_dir: LogDirContext,
    base: u64,
    /// Key in the cache of open segments.
    cache_key: u64,
    links: Arc<SegmentLinks>,
    state: Mutex<SegmentState>,
}

#[derive(Debug)]
struct SegmentState {
    next: u64,
    len: u64,
    crc: u32,
    append_times: Option<AppendTimeRange>,
    kind: SegmentKind,
    extension: ExtensionProgress,
}

#[derive(Debug)]
enum SegmentKind {
    /// The index is in memory. This is the active segment, or a full one that is not sealed yet.
    Growing {
        file: Arc<SegmentDataFile>,
        index: SegmentIndex,
        /// The entries that are already in the index files.
        index_written: IndexPrefix,
        /// File position up to which write-back has been started.
        writeback_end: u64,
    },
    /// The index and the file are opened on demand.
    Sealed(SegmentInfo),
}

/// A batch to append, with the metadata that the segment records for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchToAppend<'a> {
    pub(crate) batch: &'a OffsetAssignedBatch,
    pub(crate) max_timestamp: i64,
    /// Timestamp of the Raft entry that contains the batch.
    pub(crate) time_ms: i64,
    pub(crate) index_interval: u32,
    /// The batch's location in the WAL, if the segment may reference it there.
    pub(crate) wal_location: Option<&'a WalBatchLocation>,
}

impl Segment {
    /// Creates the log file of a new segment. Its directory entry is durable only after a directory sync.
    pub(crate) fn create(log_dir: LogDirContext, base: u64) -> Result<Self, DiskError> {
        let options =
            OpenOptions { create_new: true, write: true, long_lived: true, ..OpenOptions::default() };
        log_dir.recreate_if_missing()?;
        let file = log_dir.open_log(base, options)?;
        let (index, index_written) = Default::default();
        let kind = SegmentKind::Growing { file, index, index_written, writeback_end: 0 };
        let cache_key = log_dir.cache.new_key();
        let links = log_dir.new_links(base);
        Ok(Self {
            log_dir,
            base,
            cache_key,
            links,
            state: Mutex::new(SegmentState {
                next: base,
                len: 0,
                crc: 0,
                append_times: None,
                kind,
                extension: ExtensionProgress::default(),
            }),
        })
    }

    /// Creates a sealed segment whose `.sealed` file matches the state.
    pub(crate) fn sealed(log_dir: LogDirContext, info: SegmentInfo) -> Self {
        let cache_key = log_dir.cache.new_key();
        let (next, len, crc, append_times) = (info.next.0, info.len, info.crc, info.append_times);
        let state = Mutex::new(SegmentState {
            next,
            len,
            crc,
            append_times,
            kind: SegmentKind::Sealed(info),
            extension: ExtensionProgress::default(),
        });
        let links = log_dir.new_links(info.base.0);
        links.defer_load(info);
        Self { log_dir, base: info.base.0, cache_key, links, state }
    }

    /// Reopens the active segment of a restored state: truncates it to its recorded length and loads or
    /// rebuilds its index. The returned flag is true if the index was rebuilt.
    pub(crate) fn reopen(
        log_dir: LogDirContext,
        info: &SegmentInfo,
        index_interval: u32,
    ) -> Result<(Self, bool), LogError> {
        let base = info.base.0;
        let file = log_dir
            .open_log(base, OpenOptions { write: true, long_lived: true, ..OpenOptions::default() })?;
        let (mut index, rebuilt) = match load_index(&log_dir, info)? {
            Some(index) => (index, false),
            None => (rebuild_index(file.clone(), info, index_interval)?, true),
        };
        file.set_len(info.len)?;
        let index_written = if rebuilt { IndexPrefix::default() } else { index.as_prefix() };
        index.thin(index_written);
        if index_written.entries == 0 {
            // The creation of these files may have been interrupted.
            for path in ["index", "timeindex"].map(|suffix| segment_file(&log_dir.dir, base, suffix)) {
                if log_dir.disk.exists(&path) {
                    log_dir.disk.remove(&path)?;
                }
            }
        }
        let growing = file.clone();
        let kind = SegmentKind::Growing { file: growing, index, index_written, writeback_end: info.len };
        let (next, len, crc, append_times) = (info.next.0, info.len, info.crc, info.append_times);
        let state = Mutex::new(SegmentState {
            next,
            len,
            crc,
            append_times,
            kind,
            extension: ExtensionProgress::default(),
        });
        let cache_key = log_dir.cache.new_key();
        let links = log_dir.new_links(base);
        links.load_from(&file);
        file.forget_unlinked_extents();
        Ok((Self { log_dir, base, cache_key, links, state }, rebuilt))
    }

    /// Returns the directory that holds the segment's files.
    pub(crate) fn dir(&self) -> &Path {
        &self.log_dir.dir
    }

    pub(crate) fn base(&self) -> u64 {
        self.base
    }

    /// Returns the offset after the last record.
    pub(crate) fn next_offset(&self) -> u64 {
        self.lock().next
    }

    pub(crate) fn len(&self) -> u64 {
        self.lock().len
    }

    pub(crate) fn max_timestamp(&self) -> i64 {
        match &self.lock().kind {
            SegmentKind::Growing { index, .. } => index.max_timestamp(),
            SegmentKind::Sealed(info) => info.max_timestamp,
        }
    }

    /// Returns the append times of the records, or `None` if the segment is empty or the times were not
    /// recorded.
    pub(crate) fn append_times(&self) -> Option<AppendTimeRange> {
        self.lock().append_times
    }

    pub(crate) fn set_append_times(&self, append_times: AppendTimeRange) {
        self.lock().append_times = Some(append_times);
    }

    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.lock().kind, SegmentKind::Sealed(_))
    }

    pub(crate) fn info(&self) -> SegmentInfo {
        let state = self.lock();
        match &state.kind {
            SegmentKind::Sealed(info) => {
                SegmentInfo { append_times: state.append_times, generation: self.log_dir.generation, ..*info }
            }
            SegmentKind::Growing { index, .. } => {
                let (index_crc, time_index_crc) = index.checksums();
                SegmentInfo {
                    base: Offset(self.base),
                    next: Offset(state.next),
                    len: state.len,
                    max_timestamp: index.max_timestamp(),
                    crc: state.crc,
                    index_entries: u32::try_from(index.len()).unwrap_or(u32::MAX),
                    index_crc,
                    time_index_crc,
                    append_times: state.append_times,
                    generation: self.log_dir.generation,
                }
            }
        }
    }

    /// Appends a batch. Only the log's single writer calls this.
    pub(crate) fn append(&self, request: BatchToAppend<'_>) -> Result<(), LogError> {
        let BatchToAppend { batch, max_timestamp, time_ms, index_interval, wal_location } = request;
        let (header, rest) = batch.header_and_body();
        let (file, len) = match &*self.lock() {
            SegmentState { kind: SegmentKind::Growing { file, .. }, len, next, .. } => {
                assert_eq!(batch.base, *next, "the batches of a segment must be contiguous");
                (file.clone(), *len)
            }
            SegmentState { kind: SegmentKind::Sealed(_), .. } => return Err(LogError::Failed),
        };
        // Write without holding the lock, so that readers are not blocked during the copy to the page cache.
        let is_linked =
            match (wal_location, header.first_chunk(), u32::try_from(len), u32::try_from(batch.len())) {
                (Some(location), Some(&head), Ok(position), Ok(len)) => {
                    let extent =
                        WalBackedExtent { position, len, file: location.file, offset: location.offset, head };
                    self.links.append(&file, extent, &location.path)?
                }
                _ => false,
            };
        if !is_linked {
            file.write_vectored_at(&[&header, rest], len)?;
        }
        let mut state =
            self.record_append(batch.base, batch.next, len, batch.len(), max_timestamp, index_interval);
        // Any earlier records without an append time are older, so this time is a valid upper bound for them
        // too.
        state.append_times = Some(
            state
                .append_times
                .map_or(AppendTimeRange::at(time_ms), |append_times| append_times.extended_to(time_ms)),
        );
        state.crc = append_checksum(state.crc, &header, rest);
        Ok(())
    }

    /// Appends batches that are already stamped, such as compaction output. Only the segment's creator calls
    /// this.
    pub(crate) fn append_stamped(
        &self,
        bytes: &[u8],
        offsets: Range<u64>,
        max_timestamp: i64,
    ) -> Result<(), LogError> {
        let (file, len) = match &*self.lock() {
            SegmentState { kind: SegmentKind::Growing { file, .. }, len, .. } => (file.clone(), *len),
            SegmentState { kind: SegmentKind::Sealed(_), .. } => return Err(LogError::Failed),
        };
        file.write_at(bytes, len)?;
        let mut state = self.record_append(offsets.start, offsets.end, len, bytes.len(), max_timestamp, 0);
        state.crc = crc32c::crc32c_append(state.crc, bytes);
        Ok(())
    }

    /// Updates the index, length and next offset after a write at the end of the file. The caller updates the
    /// checksum.
    fn record_append(
        &self,
        base: u64,
        next: u64,
        len: u64,
        added_len: usize,
        max_timestamp: i64,
        index_interval: u32,
    ) -> MutexGuard<'_, SegmentState> {
        let mut state = self.lock();
        assert_eq!(
            (state.len, state.next),
            (len, base),
            "a segment must have a single writer and contiguous batches"
        );
        let (relative, position) = (u32::try_from(base - self.base), u32::try_from(len));
        assert!(
            relative.is_ok() && position.is_ok(),
            "a segment must be rolled before its offsets or positions overflow the index"
        );
        if let (SegmentKind::Growing { index, .. }, Ok(relative), Ok(position)) =
            (&mut state.kind, relative, position)
        {
            index.add_batch(relative, position, max_timestamp, index_interval);
        }
        state.next = next;
        state.len += added_len as u64;
        state
    }

    /// Deletes the segment's files. No other reference to the segment may exist.
    pub(crate) fn remove_files(&self) -> Result<(), DiskError> {
        let LogDirContext { disk, dir, generation, wal_files, .. } = &self.log_dir;
        if *generation > 0 {
            return disk.remove_dir_all(dir);
        }
        wal_files.remove_dir(&**disk, &extents_dir(dir, self.base))?;
        for suffix in SUFFIXES {
            match disk.remove(&segment_file(dir, self.base, suffix)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes the log bytes durable, and writes the new index entries. Those can be rebuilt, so only the first
    /// are synced.
    pub(crate) fn flush(&self) -> Result<(), LogError> {
        let (file, from, bytes, written) = match &*self.lock() {
            SegmentState { kind: SegmentKind::Growing { file, index, index_written, .. }, .. } => (
                file.clone(),
                index_written.entries,
                index.encode_from(index_written.entries),
                index.as_prefix(),
            ),
            SegmentState { kind: SegmentKind::Sealed(_), .. } => return Ok(()),
        };
        file.sync_data()?;
        if bytes.0.is_empty() {
            return Ok(());
        }
        for (suffix, entry_len, bytes) in
            [("index", OFFSET_ENTRY_LEN, &bytes.0), ("timeindex", TIME_ENTRY_LEN, &bytes.1)]
        {
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = self.log_dir.open(self.base, suffix, options)?;
            file.write_at(bytes, (from * entry_len) as u64)?;
            if from == 0 {
                // A power loss could otherwise tear the header of an encrypted file, which a scrub reports as damage.
                file.sync_data()?;
            }
        }
        if let SegmentKind::Growing { index, index_written, .. } = &mut self.lock().kind {
            *index_written = written;
            index.thin(written);
        }
        Ok(())
    }

    /// Flushes a full segment and writes its `.sealed` file. The new directory entries are durable only after
    /// a directory sync.
    pub(crate) fn seal(&self) -> Result<(), LogError> {
        if matches!(self.lock().kind, SegmentKind::Sealed(_)) {
            return Ok(());
        }
        let extended = match &*self.lock() {
            SegmentState { kind: SegmentKind::Growing { file, .. }, extension, len, .. } => {
                extension.has_unverified_bytes().then(|| (file.clone(), *len))
            }
            SegmentState { kind: SegmentKind::Sealed(_), .. } => None,
        };
        if let Some((file, len)) = extended {
            file.set_len(len)?;
        }
        self.flush()?;
        let info = self.info();
        assert!(info.len > 0 && info.base < info.next, "a segment being sealed must not be empty");
        for (suffix, entry_len) in [("index", OFFSET_ENTRY_LEN), ("timeindex", TIME_ENTRY_LEN)] {
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = self.log_dir.open(self.base, suffix, options)?;
            file.set_len(u64::from(info.index_entries) * entry_len as u64)?;
            file.sync_data()?;
        }
        sealed_segment_footer::write(
            &*self.log_dir.disk,
            &segment_file(&self.log_dir.dir, self.base, "sealed"),
            &info,
        )?;
        let mut state = self.lock();
        if let SegmentKind::Growing { file, index, .. } =
            std::mem::replace(&mut state.kind, SegmentKind::Sealed(info))
        {
            self.log_dir.cache.put(self.cache_key, Arc::new(OpenSegment { file, index }));
        }
        Ok(())
    }

    /// Returns true if at least `min_bytes` have been appended since write-back was last started.
    pub(crate) fn needs_writeback(&self, min_bytes: u64) -> bool {
        let state = self.lock();
        matches!(state.kind, SegmentKind::Growing { writeback_end, .. } if state.len - writeback_end >= min_bytes)
    }

    /// Starts write-back of the bytes appended since the last write-back, if there are at least `min_bytes`.
    pub(crate) fn start_writeback(&self, min_bytes: u64) -> Result<Option<CachedRange>, DiskError> {
        let (file, from, len) = match &mut *self.lock() {
            SegmentState { kind: SegmentKind::Growing { file, writeback_end, .. }, len, .. }
                if *len - *writeback_end >= min_bytes =>
            {
                (file.clone(), std::mem::replace(writeback_end, *len), *len)
            }
            _ => return Ok(None),
        };
        let file: Arc<dyn DiskFile> = file;
        file.start_writeback(from, len - from)?;
        Ok(Some(CachedRange { file: Arc::downgrade(&file), position: from, len: len - from }))
    }

    /// Returns the log file, which it opens if necessary.
    pub(crate) fn open_log_file(&self) -> Result<Option<Arc<dyn DiskFile>>, LogError> {
        let state = self.lock();
        let growing: Option<Arc<dyn DiskFile>> = match &state.kind {
            SegmentKind::Growing { file, .. } => Some(file.clone()),
            SegmentKind::Sealed(_) => None,
        };
        drop(state);
        let opened = if growing.is_none() { self.open_sealed(BlockingIoMode::Allowed)? } else { None };
        Ok(growing.or_else(|| opened.map(|open| open.file.clone())))
    }

    /// Reads up to `len` bytes of the log file at `position`. Returns `None` if the segment is shorter than
    /// `position`.
    pub(crate) fn read_range(&self, position: u64, len: usize) -> Result<Option<Bytes>, LogError> {
        let (limit, Some(file)) = (self.len(), self.open_log_file()?) else { return Ok(None) };
        let Some(remaining) = limit.checked_sub(position) else { return Ok(None) };
        let mut buf = vec![0; saturating_usize(remaining).min(len)];
        file.read_exact_at(&mut buf, position).map_err(|error| self.to_read_error(error))?;
        Ok(Some(Bytes::from(buf)))
    }

    /// Returns a scan that starts at or before `offset`, or `None` if opening the segment would block.
    /// `max_bytes` is the amount that the caller expects to read. It only affects the size of the first read.
    pub(crate) fn scan_for_offset(
        &self,
        offset: u64,
        max_bytes: usize,
        blocking: BlockingIoMode,
    ) -> Result<Option<BatchScanner>, LogError> {
        let relative = offset - self.base;
        self.scan(max_bytes, blocking, |index| {
            let entry = index.lookup_offset(relative)?;
            let is_inexact = u64::from(entry.relative_offset) < relative && index.is_thinned_at(entry);
            Some((entry, if is_inexact { THINNED_INTERVAL_BYTES } else { 0 }))
        })
    }

    /// Returns a scan that starts at a position before which all records are older than `timestamp`.
    pub(crate) fn scan_for_time(&self, timestamp: i64) -> Result<Option<BatchScanner>, LogError> {
        self.scan(MAX_READ_BYTES, BlockingIoMode::Allowed, |index| Some((index.lookup_time(timestamp)?, 0)))
    }

    /// `find_start` returns the entry at which the scan starts, and how many more bytes than usual it may skip.
    fn scan(
        &self,
        max_bytes: usize,
        blocking: BlockingIoMode,
        find_start: impl Fn(&SegmentIndex) -> Option<(IndexEntry, u32)>,
    ) -> Result<Option<BatchScanner>, LogError> {
        let state = self.lock();
        let limit = state.len;
        let lookup = |index: &SegmentIndex| {
            let (relative, position, skipped) = find_start(index).map_or((0, 0, 0), |(entry, skipped)| {
                (entry.relative_offset, u64::from(entry.position), skipped)
            });
            let read_end =
                position + MAX_SKIPPED_BYTES + u64::from(skipped) + max_bytes.min(MAX_READ_BYTES) as u64;
            // A thinned index does not know the last batch that fits.
            let boundary = index
                .lookup_position(read_end)
                .filter(|entry| read_end < limit && !index.is_thinned_at(*entry));
            (relative, position, skipped, boundary)
        };
        let found: Option<(Arc<dyn DiskFile>, _)> = match &state.kind {
            SegmentKind::Growing { file, index, .. } => Some((file.clone(), lookup(index))),
            SegmentKind::Sealed(_) => None,
        };
        drop(state);
        let (file, (relative, position, skipped, boundary)) = match found {
            Some(found) => found,
            None => match self.open_sealed(blocking)? {
                Some(open) => (open.file.clone(), lookup(&open.index)),
                None => return Ok(None),
            },
        };
        let expected = self.base + u64::from(relative);
        let mut scan = BatchScanner::new(file, self.base, expected, position, limit).blocking(blocking);
        scan.extend_first_read(saturating_usize(skipped));
        if let Some(entry) = boundary {
            scan.stop_reads_at(entry.position.into());
        }
        Ok(Some(scan))
    }

    fn open_sealed(&self, blocking: BlockingIoMode) -> Result<Option<Arc<OpenSegment>>, LogError> {
        if let Some(open) = self.log_dir.cache.get(self.cache_key) {
            return Ok(Some(open));
        }
        if blocking == BlockingIoMode::Never {
            return Ok(None);
        }
        let info = self.info();
        let opened = self.log_dir.open_log(self.base, OpenOptions::default());
        let file = opened.map_err(|error| self.to_read_error(error))?;
        let index = match load_index(&self.log_dir, &info).map_err(|error| self.to_read_error(error))? {
            Some(index) => index,
            None => {
                tracing::warn!(
                    segment = self.base,
                    "segment index is missing or corrupt; rebuilding it from the log file"
                );
                let index = rebuild_index(file.clone(), &info, REBUILD_INDEX_INTERVAL)?;
                if let Err(error) = self.save_rebuilt_index(&info, &index) {
                    tracing::warn!(segment = self.base, %error, "failed to save the rebuilt segment index");
                }
                index
            }
        };
        let open = Arc::new(OpenSegment { file, index });
        self.log_dir.cache.put(self.cache_key, open.clone());
        Ok(Some(open))
    }

    pub(crate) fn to_read_error(&self, error: DiskError) -> LogError {
        LogError::from_read(Offset(self.base), error)
    }

    /// Writes the index files of a sealed segment, and its footer, because the original index may have had
    /// other entries. Nothing is synced: each file has a checksum, and is rebuilt if a crash tears it.
    fn save_rebuilt_index(&self, info: &SegmentInfo, index: &SegmentIndex) -> Result<(), DiskError> {
        let ((offsets, times), (index_crc, time_index_crc)) = (index.encode_from(0), index.checksums());
        let index_entries = u32::try_from(index.len()).unwrap_or(u32::MAX);
        let info = SegmentInfo { index_entries, index_crc, time_index_crc, ..*info };
        let footer = sealed_segment_footer::encode(&info).to_vec();
        for (suffix, bytes) in [("index", offsets), ("timeindex", times), ("sealed", footer)] {
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = self.log_dir.open(self.base, suffix, options)?;
            file.write_at(&bytes, 0)?;
            file.set_len(bytes.len() as u64)?;
            file.sync_data()?;
        }
        self.lock().kind = SegmentKind::Sealed(info);
        Ok(())
    }

    /// Returns the memory of the segment, without an index that is in the cache of open segments.
    pub(crate) fn memory_bytes(&self) -> usize {
        let growing = match &self.lock().kind {
            SegmentKind::Growing { file, index, .. } => file.memory_bytes() + index.memory_bytes(),
            SegmentKind::Sealed(_) => 0,
        };
        size_of::<Self>() + size_of::<SegmentLinks>() + growing
    }

    fn lock(&self) -> MutexGuard<'_, SegmentState> {
        // Nothing panics while the lock is held, and every field would stay valid even if something did.
        locked_for_io(&self.state)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.log_dir.cache.remove(self.cache_key);
    }
}

/// Index interval, in bytes, for an index that is rebuilt during a read.
const REBUILD_INDEX_INTERVAL: u32 = 4096;

/// Loads a segment's index files. Returns `None` if they are missing or do not match `info`.
pub(crate) fn load_index(
    log_dir: &LogDirContext,
    info: &SegmentInfo,
) -> Result<Option<SegmentIndex>, DiskError> {
    let entries = saturating_usize(info.index_entries);
    let read = |suffix, entry_len: usize| {
        let file = match log_dir.open(info.base.0, suffix, OpenOptions::default()) {
            Err(DiskError::NotFound { .. }) => return Ok(None),
            other => other?,
        };
        let expected_len = entries.saturating_mul(entry_len);
        if file.len()? < expected_len as u64 {
            return Ok(None);
        }
        let mut bytes = vec![0; expected_len];
        let complete = file.read_at(&mut bytes, 0)? == expected_len;
        Ok(complete.then_some(bytes))
    };
    let Some(offsets) = read("index", OFFSET_ENTRY_LEN)? else { return Ok(None) };
    let Some(times) = read("timeindex", TIME_ENTRY_LEN)? else { return Ok(None) };
    let checksums = (info.index_crc, info.time_index_crc);
    Ok(SegmentIndex::from_bytes(&offsets, &times, checksums, info.max_timestamp))
}

/// Returns true if the segment's log file exists and is at least as long as `info` says.
pub(crate) fn has_complete_file(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    info: &SegmentInfo,
) -> Result<bool, DiskError> {
    match open_segment(disk, dir, info.base) {
        Err(DiskError::NotFound { .. }) => Ok(false),
        other => Ok(other?.len()? >= info.len),
    }
}
