//! [`KeyIndex`]: a write buffer in front of the bucket store.
//!
//! Changes collect in the buffer, sorted by hash, and are merged into the buckets in one ascending pass when
//! the buffer is full. sled is far faster at that than at one random write per record, and a key that is
//! written often reaches it only once per pass.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use aws_lc_rs::hmac;
use disk::framed_file::{read_framed, write_framed};
use disk::{Disk, locked};

use crate::bucket::{ENTRY_LEN, Entry, bucket_for, decode_bucket};
use crate::bucket_store::{BucketStore, MemoryBucketStore, SledBucketStore};
use crate::error::KeyIndexError;
use crate::marker::{IndexMarker, MAGIC, MisplacedKeys, ReplicaKey, Table, TableId, VERSION};

const DATABASE_DIR: &str = "db";
const MARKER_FILE: &str = "marker";
/// Size of one change in the write buffer, without the overhead of the map.
const BUFFERED_CHANGE_BYTES: u64 = 32;
/// One result of a bucket read is kept for this many bytes of the cache size.
const CACHE_BYTES_PER_RECENT_READ: u64 = 256;
/// The offset that marks a buffered change as a deletion.
const DELETED: u64 = u64::MAX;

/// The directory of an index that is stored on disk.
#[derive(Debug, Clone)]
pub struct KeyIndexLocation {
    /// Accesses the directory and the marker. Must be backed by the operating system's files, which sled uses.
    pub disk: Arc<dyn Disk>,
    /// The directory, which contains nothing but the index.
    pub dir: PathBuf,
}

/// The settings for opening an index.
#[derive(Debug, Clone)]
pub struct KeyIndexConfig {
    /// `None` keeps the index in memory.
    pub location: Option<KeyIndexLocation>,
    /// The size of sled's cache, and also of the write buffer.
    pub cache_bytes: u64,
}

/// The size of an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyIndexSize {
    /// Stored entries plus buffered changes, without those of dropped tables.
    pub entries: u64,
    /// The size of sled's files when the write buffer was last merged.
    pub disk_bytes: u64,
}

impl KeyIndexSize {
    /// True if the files are far larger than their entries. sled does not always reclaim space.
    #[must_use]
    pub fn is_bloated(&self) -> bool {
        self.disk_bytes > (256 << 20) + 8 * self.entries * ENTRY_LEN as u64
    }
}

/// Changes to one table, in offset order. Created by [`KeyIndex::begin_changes`].
pub struct KeyChanges<'a> {
    index: &'a KeyIndex,
    table: TableId,
    changes: Vec<(u128, u64)>,
    /// The last change of each misplaced key.
    misplaced: BTreeMap<u128, Option<u64>>,
}

/// Maps the keys of a broker's indexed replicas to the offsets of their newest records. Methods block, and
/// lookups can run concurrently with all changes.
pub struct KeyIndex {
    hash_key: hmac::Key,
    config: KeyIndexConfig,
    /// `None` once the index is closed.
    state: RwLock<Option<OpenIndex>>,
    /// Serializes changes. A merge holds only the read lock of `state`, so that lookups continue, and this
    /// lock keeps a waiting writer from blocking them.
    writer: Mutex<()>,
    has_failed: AtomicBool,
    /// Interrupts a merge, so that a shutdown does not wait for it.
    is_closing: AtomicBool,
    is_rebuilt: bool,
}

struct OpenIndex {
    store: Box<dyn BucketStore>,
    marker: IndexMarker,
    /// The table and the new offset of each changed hash.
    buffer: BTreeMap<u128, (TableId, u64)>,
    /// The results of recent bucket reads, by hash. `buffer` overrides them, so they are cleared with it.
    recent_reads: Mutex<BTreeMap<u128, Option<u64>>>,
    disk_bytes: u64,
}

impl KeyIndex {
    /// Opens the index that a clean shutdown left. If there is none, or it is not valid, creates an empty one
    /// whose keys are hashed with `new_secret`.
    ///
    /// # Errors
    /// Fails if an empty index cannot be created.
    pub fn open(config: KeyIndexConfig, new_secret: [u8; 32]) -> Result<Self, KeyIndexError> {
        let mut is_rebuilt = false;
        let mut open = match &config.location {
            None => OpenIndex::new(Box::<MemoryBucketStore>::default(), IndexMarker::new(new_secret)),
            Some(location) => match reopen(location, config.cache_bytes) {
                Ok(open) => open,
                Err(error) => {
                    if location.disk.exists(&location.dir) {
                        tracing::info!(%error, "rebuilding the key index");
                    }
                    is_rebuilt = true;
                    location.disk.remove_dir_all(&location.dir)?;
                    let store = SledBucketStore::open(&location.dir.join(DATABASE_DIR), config.cache_bytes)?;
                    OpenIndex::new(Box::new(store), IndexMarker::new(new_secret))
                }
            },
        };
        open.disk_bytes = open.store.flush()?;
        Ok(Self {
            hash_key: hmac::Key::new(hmac::HMAC_SHA256, &open.marker.secret),
            config,
            state: RwLock::new(Some(open)),
            writer: Mutex::default(),
            has_failed: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            is_rebuilt,
        })
    }

    /// Returns true if the index started empty, because its files were missing or did not match their digest.
    #[must_use]
    pub fn is_rebuilt(&self) -> bool {
        self.is_rebuilt
    }

    /// Makes the index hold one table for each of `replicas`, which are given with their high watermarks, and
    /// drops all other tables. A table that is ahead of its log is replaced by an empty one.
    ///
    /// # Errors
    /// [`KeyIndexError::Dropped`].
    pub fn assign_tables(
        &self,
        replicas: &BTreeMap<ReplicaKey, u64>,
    ) -> Result<BTreeMap<TableId, Table>, KeyIndexError> {
        let _writer = locked(&self.writer);
        self.write(|OpenIndex { marker, buffer, .. }| {
            let (mut missing, table_count) = (replicas.clone(), marker.tables.len());
            marker.tables.retain(|_, table| {
                replicas.get(&table.replica).is_some_and(|end| table.next_offset <= *end)
                    && missing.remove(&table.replica).is_some()
            });
            if marker.tables.len() < table_count {
                buffer.retain(|_, (table, _)| marker.tables.contains_key(table));
            }
            for replica in missing.into_keys() {
                let misplaced = MisplacedKeys::default();
                let table = Table { replica, start_offset: 0, next_offset: 0, entries: 0, misplaced };
                marker.tables.insert(TableId(marker.next_table), table);
                marker.next_table += 1;
            }
            Ok(marker.tables.clone())
        })
    }

    /// Returns the offset of the newest indexed record of `key`. The log may no longer have that record.
    ///
    /// # Errors
    /// Any [`KeyIndexError`].
    pub fn get(&self, table: TableId, key: &[u8]) -> Result<Option<u64>, KeyIndexError> {
        self.get_by_hash(table, self.hash(table, key))
    }

    /// Like [`KeyIndex::get`], but never waits for the disk or for a writer. Returns `None` unless the key was
    /// written or read recently.
    #[must_use]
    pub fn get_from_memory(&self, table: TableId, key: &[u8]) -> Option<Option<u64>> {
        let hash = self.hash(table, key);
        let state = self.state.try_read().ok()?;
        let open =
            state.as_ref().filter(|open| !self.has_failed() && open.marker.tables.contains_key(&table))?;
        open.get_from_memory(hash)
    }

    fn get_by_hash(&self, table: TableId, hash: u128) -> Result<Option<u64>, KeyIndexError> {
        self.read(|open| {
            if !open.marker.tables.contains_key(&table) {
                return Err(KeyIndexError::Dropped);
            }
            if let Some(offset) = open.get_from_memory(hash) {
                return Ok(offset);
            }
            let bucket = open.store.get(bucket_for(hash))?;
            let offset = decode_bucket(&bucket)?.find(|entry| entry.hash == hash).map(|entry| entry.offset);
            let mut recent_reads = locked(&open.recent_reads);
            if recent_reads.len() as u64 > self.config.cache_bytes / CACHE_BYTES_PER_RECENT_READ {
                recent_reads.clear();
            }
            recent_reads.insert(hash, offset);
            Ok(offset)
        })
    }

    /// Starts a batch of changes to a table.
    #[must_use]
    pub fn begin_changes(&self, table: TableId) -> KeyChanges<'_> {
        KeyChanges { index: self, table, changes: Vec::new(), misplaced: BTreeMap::new() }
    }

    /// True if the write buffer is full. The caller must then call [`KeyIndex::merge_buffer`] before it makes
    /// more changes.
    #[must_use]
    pub fn is_buffer_full(&self) -> bool {
        let buffered = self.read(|open| Ok(open.buffer.len() as u64)).unwrap_or(0);
        buffered * BUFFERED_CHANGE_BYTES >= self.config.cache_bytes
    }

    /// Merges the write buffer into the buckets. Only this method makes the database grow.
    ///
    /// # Errors
    /// Any [`KeyIndexError`].
    pub fn merge_buffer(&self) -> Result<(), KeyIndexError> {
        let _writer = locked(&self.writer);
        let (marker, disk_bytes) = self.read(|open| open.merge(&self.is_closing))?;
        let merged = self.write(|open| {
            (open.marker, open.disk_bytes) = (marker, disk_bytes);
            open.recent_reads = Mutex::default();
            // An interrupted merge keeps the whole buffer. Merging a change twice has no further effect.
            Ok((!self.is_closing.load(Ordering::Relaxed)).then(|| std::mem::take(&mut open.buffer)))
        });
        // The buffer is freed here, after the lock has been released.
        merged.map(drop)
    }

    /// Returns the current size, which is zero once the index has failed or is closed.
    #[must_use]
    pub fn size(&self) -> KeyIndexSize {
        let size = self.read(|open| {
            let stored: u64 = open.marker.tables.values().map(|table| table.entries).sum();
            let entries = stored.saturating_add(open.buffer.len() as u64);
            Ok(KeyIndexSize { entries, disk_bytes: open.disk_bytes })
        });
        size.unwrap_or_default()
    }

    /// Estimates the memory of the write buffer and the caches. sled does not report its cache, so the estimate
    /// assumes that it holds as many of the stored entries as fit.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.read(|open| {
            let stored: u64 = open.marker.tables.values().map(|table| table.entries).sum();
            let in_maps = (open.buffer.len() + locked(&open.recent_reads).len()) as u64;
            // The nodes of a map are about two thirds full.
            Ok(in_maps * BUFFERED_CHANGE_BYTES * 3 / 2
                + self.config.cache_bytes.min(stored.saturating_mul(ENTRY_LEN as u64)))
        });
        bytes.unwrap_or(0)
    }

    /// True after an error. A failed index serves no lookups and must be discarded.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    /// Marks the index as failed, for example because an entry contradicts the log.
    pub fn mark_failed(&self, error: &KeyIndexError) {
        if !self.has_failed.swap(true, Ordering::AcqRel) {
            tracing::warn!(%error, "the key index failed and will be rebuilt");
        }
    }

    /// Closes the index and writes the marker, so that [`KeyIndex::open`] can reuse it. The write buffer is
    /// saved in the marker, which is far faster than merging it.
    ///
    /// # Errors
    /// Any [`KeyIndexError`]. The next start then rebuilds the index.
    pub fn close(&self) -> Result<(), KeyIndexError> {
        let Some(KeyIndexLocation { disk, dir }) = &self.config.location else { return Ok(()) };
        self.is_closing.store(true, Ordering::Relaxed);
        let _writer = locked(&self.writer);
        let payload = self.read(|open| {
            let mut payload = open.marker.encode();
            open.buffered_entries().for_each(|entry| entry.encode_to(&mut payload));
            Ok(payload)
        });
        self.release();
        // sled's files need no fsync: if a power failure loses a part of them, the digest no longer matches.
        Ok(write_framed(disk.as_ref(), &dir.join(MARKER_FILE), MAGIC, VERSION, &payload?)?)
    }

    /// Closes the index and deletes its directory.
    ///
    /// # Errors
    /// [`KeyIndexError::Disk`].
    pub fn discard(&self) -> Result<(), KeyIndexError> {
        let _writer = locked(&self.writer);
        self.release();
        let Some(KeyIndexLocation { disk, dir }) = &self.config.location else { return Ok(()) };
        Ok(disk.remove_dir_all(dir)?)
    }

    fn release(&self) {
        let open = self.state.write().unwrap_or_else(PoisonError::into_inner).take();
        // sled flushes when it is dropped, which can panic after an earlier failure.
        drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(open))));
    }

    fn hash(&self, table: TableId, key: &[u8]) -> u128 {
        let mut context = hmac::Context::with_key(&self.hash_key);
        context.update(&table.0.to_le_bytes());
        context.update(key);
        u128::from_le_bytes(context.sign().as_ref().first_chunk().copied().unwrap_or_default())
    }

    fn read<T>(&self, read: impl FnOnce(&OpenIndex) -> Result<T, KeyIndexError>) -> Result<T, KeyIndexError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let result = read(state.as_ref().filter(|_| !self.has_failed()).ok_or(KeyIndexError::Dropped)?);
        if let Err(error @ (KeyIndexError::Corrupt(_) | KeyIndexError::Database(_))) = &result {
            self.mark_failed(error);
        }
        result
    }

    fn write<T>(
        &self,
        write: impl FnOnce(&mut OpenIndex) -> Result<T, KeyIndexError>,
    ) -> Result<T, KeyIndexError> {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        write(state.as_mut().ok_or(KeyIndexError::Dropped)?)
    }
}

impl KeyChanges<'_> {
    /// Records the offset of the newest record of `key`, or `None` for a tombstone.
    pub fn push(&mut self, key: &[u8], offset: Option<u64>) {
        self.changes.push((self.index.hash(self.table, key), offset.unwrap_or(DELETED)));
    }

    /// Like [`KeyChanges::push`], for a key that belongs in another partition.
    pub fn push_misplaced(&mut self, key: &[u8], offset: Option<u64>) {
        self.misplaced.insert(self.index.hash(self.table, key), offset);
    }

    /// Applies the changes, and returns the table. It covers `offsets`, which starts at the log start offset.
    ///
    /// # Errors
    /// Any [`KeyIndexError`].
    pub fn commit(self, offsets: std::ops::Range<u64>) -> Result<Table, KeyIndexError> {
        let Self { index, table: id, mut changes, misplaced } = self;
        let _writer = locked(&index.writer);
        let (mut added_keys, mut misplaced_end) = (0, 0);
        for (hash, offset) in misplaced {
            added_keys += i64::from(offset.is_some()) - i64::from(index.get_by_hash(id, hash)?.is_some());
            misplaced_end = u64::max(misplaced_end, offset.map_or(0, |offset| offset + 1));
            changes.push((hash, offset.unwrap_or(DELETED)));
        }
        // Lookups get the lock between two chunks. They cannot be misled by a partial batch, because they read
        // the log itself from the previous `next_offset` on.
        for chunk in changes.chunks(1024) {
            index.write(|open| {
                open.buffer.extend(chunk.iter().map(|(hash, offset)| (*hash, (id, *offset))));
                Ok(())
            })?;
        }
        index.write(|open| {
            let table = open.marker.tables.get_mut(&id).ok_or(KeyIndexError::Dropped)?;
            (table.start_offset, table.next_offset) = (offsets.start, offsets.end);
            table.misplaced.count = table.misplaced.count.saturating_add_signed(added_keys);
            table.misplaced.end_offset = table.misplaced.end_offset.max(misplaced_end);
            Ok(*table)
        })
    }
}

impl OpenIndex {
    fn new(store: Box<dyn BucketStore>, marker: IndexMarker) -> Self {
        Self { store, marker, buffer: BTreeMap::new(), recent_reads: Mutex::default(), disk_bytes: 0 }
    }

    fn get_from_memory(&self, hash: u128) -> Option<Option<u64>> {
        match self.buffer.get(&hash) {
            Some((_, offset)) => Some(Some(*offset).filter(|offset| *offset != DELETED)),
            None => locked(&self.recent_reads).get(&hash).copied(),
        }
    }

    fn buffered_entries(&self) -> impl Iterator<Item = Entry> {
        self.buffer.iter().map(|(&hash, &(table, offset))| Entry { hash, table: table.0, offset })
    }

    /// Rewrites every bucket that has a buffered change, without its obsolete entries, until `stop` is set.
    /// Returns the new marker and the size of the files.
    fn merge(&self, stop: &AtomicBool) -> Result<(IndexMarker, u64), KeyIndexError> {
        let is_live = |entry: &Entry| {
            let table = self.marker.tables.get(&TableId(entry.table));
            entry.offset != DELETED && table.is_some_and(|table| entry.offset >= table.start_offset)
        };
        let (mut marker, mut changes) = (self.marker.clone(), self.buffered_entries().peekable());
        while let Some(bucket) = changes.peek().map(|first| bucket_for(first.hash)) {
            let changed: Vec<Entry> =
                std::iter::from_fn(|| changes.next_if(|change| bucket_for(change.hash) == bucket)).collect();
            let stored = self.store.get(bucket)?;
            let mut merged = Vec::with_capacity(stored.len() + changed.len() * ENTRY_LEN);
            for entry in decode_bucket(&stored)? {
                if is_live(&entry) && changed.iter().all(|change| change.hash != entry.hash) {
                    entry.encode_to(&mut merged);
                } else {
                    marker.digest.remove(&entry);
                    marker.add_entries(TableId(entry.table), -1);
                }
            }
            for entry in changed.iter().filter(|change| is_live(change)) {
                entry.encode_to(&mut merged);
                marker.digest.add(entry);
                marker.add_entries(TableId(entry.table), 1);
            }
            self.store.put(bucket, merged)?;
            if stop.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok((marker, self.store.flush()?))
    }
}

/// Opens the database of a clean shutdown. The marker is removed first, so a crash leaves none.
fn reopen(
    KeyIndexLocation { disk, dir }: &KeyIndexLocation,
    cache_bytes: u64,
) -> Result<OpenIndex, KeyIndexError> {
    let path = dir.join(MARKER_FILE);
    let (_, payload) = read_framed(disk.as_ref(), &path, MAGIC)
        .ok()
        .filter(|(version, _)| *version == VERSION)
        .ok_or(KeyIndexError::Corrupt("there is no valid marker of a clean shutdown"))?;
    let mut rest = &payload[..];
    let marker = IndexMarker::decode(&mut rest).ok_or(KeyIndexError::Corrupt("the marker is truncated"))?;
    let buffer =
        decode_bucket(rest)?.map(|entry| (entry.hash, (TableId(entry.table), entry.offset))).collect();
    disk.remove(&path)?;
    disk.sync_dir(dir)?;
    let store = SledBucketStore::open(&dir.join(DATABASE_DIR), cache_bytes)?;
    if store.compute_digest()? != marker.digest {
        return Err(KeyIndexError::Corrupt("the entries differ from those at shutdown"));
    }
    Ok(OpenIndex { buffer, ..OpenIndex::new(Box::new(store), marker) })
}

#[cfg(test)]
mod tests;
