//! [`KeyIndex`]: the tables, their lookups and their changes.

mod checkpoint;
mod maintenance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use aws_lc_rs::hmac;
use disk::locked;
use mutant::Mutant;

use crate::block::{BLOCK_LEN, DELETED, RunId};
use crate::error::KeyIndexError;
use crate::manifest::{IndexManifest, remove_manifest};
use crate::merge::RunMerge;
use crate::recovery::{RecoveredIndex, recover};
use crate::run::{FilteredRun, Run};
use crate::run_filter::RunFilter;
use crate::run_store::{KeyIndexLocation, RunStore};
use crate::table::{OpenTable, ReplicaKey, Table, TableId};

/// The memory of one hash and offset in a map, whose nodes are about two thirds full.
const MAP_ENTRY_BYTES: u64 = 40;
/// One offset is cached for this many bytes of the cache size.
const CACHE_BYTES_PER_OFFSET: u64 = 32;
/// The write buffers hold one change for this many bytes of the cache size, within `BUFFER_ENTRIES`.
const CACHE_BYTES_PER_CHANGE: u64 = 256;
/// The upper limit bounds the keys that are indexed again after a crash, and the size of the runs in the database.
const BUFFER_ENTRIES: (u64, u64) = (2, 1 << 16);
/// A writer releases the lock after this many insertions, so that lookups can run.
const INSERTIONS_PER_LOCK: usize = 1024;

/// The settings for opening an index.
#[derive(Debug, Clone)]
pub struct KeyIndexConfig {
    /// The directory.
    pub location: KeyIndexLocation,
    /// The size of sled's cache, and also of the cached offsets and of the filters.
    pub cache_bytes: u64,
    /// True to validate every block while opening, as a scrub does.
    pub verifies_all: bool,
}

/// The size of an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyIndexSize {
    /// Stored entries plus buffered changes, without those of dropped tables.
    pub entries: u64,
    /// The size of the runs' files, plus that of sled's files at the last checkpoint.
    pub disk_bytes: u64,
    /// True if sled's files are far larger than their blocks. sled does not always reclaim space.
    pub is_bloated: bool,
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
///
/// Locks are taken in the order of the fields.
pub struct KeyIndex {
    hash_key: hmac::Key,
    config: KeyIndexConfig,
    /// The merges in progress. Each is much smaller than the one before it, and runs first. Held while runs are merged
    /// or removed.
    merges: Mutex<Vec<RunMerge>>,
    /// Serializes changes. A checkpoint holds only the read lock of `state`, so that lookups continue, and this
    /// lock keeps a waiting writer from blocking them.
    writer: Mutex<()>,
    /// `None` once the index is closed. A lookup holds the read lock, so its runs are not removed.
    state: RwLock<Option<OpenIndex>>,
    merge_memory_bytes: AtomicU64,
    has_failed: AtomicBool,
    has_lost_runs: bool,
}

struct OpenIndex {
    store: Arc<RunStore>,
    manifest: IndexManifest,
    /// The salt of new runs.
    salt: u32,
    /// What the runs have for recently written or read hashes. The write buffers override it.
    cached_offsets: Mutex<BTreeMap<u128, u64>>,
    /// The number of changes in all write buffers.
    buffered: u64,
    /// True if the stored manifest has other tables or runs than `manifest`.
    is_manifest_outdated: bool,
    /// The tables for which a merge may be due.
    merge_candidates: BTreeSet<TableId>,
    /// The runs that only the stored manifest still lists. The next checkpoint makes them `removable`.
    replaced: Vec<Run>,
    removable: Vec<Run>,
    database_bytes: u64,
}

impl KeyIndex {
    /// Opens the index as of its last checkpoint, without the runs that are unreadable. If there is none, creates an
    /// empty one whose keys are hashed with `new_secret`. That must be random for each call.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub fn open(config: KeyIndexConfig, new_secret: [u8; 32]) -> Result<Self, KeyIndexError> {
        let salt = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &new_secret), b"salt");
        let RecoveredIndex { manifest, store, has_lost_runs } =
            recover(&config.location, config.cache_bytes, new_secret, config.verifies_all)?;
        let open = OpenIndex {
            database_bytes: store.flush_database()?,
            store: Arc::new(store),
            salt: u32::from_le_bytes(salt.as_ref().first_chunk().copied().unwrap_or_default()),
            cached_offsets: Mutex::default(),
            buffered: 0,
            is_manifest_outdated: has_lost_runs,
            merge_candidates: manifest.tables.keys().copied().collect(),
            replaced: Vec::new(),
            removable: Vec::new(),
            manifest,
        };
        Ok(Self {
            hash_key: hmac::Key::new(hmac::HMAC_SHA256, &open.manifest.secret),
            config,
            merges: Mutex::default(),
            writer: Mutex::default(),
            state: RwLock::new(Some(open)),
            merge_memory_bytes: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            has_lost_runs,
        })
    }

    /// Returns true if the manifest or a run was missing or corrupt when the index was opened.
    #[must_use]
    pub fn has_lost_runs(&self) -> bool {
        self.has_lost_runs
    }

    /// Makes the index hold one table for each of `replicas`, which are given with their last stable offsets, and
    /// drops all other tables. A confirmed table that is ahead of its log is replaced by an empty one.
    ///
    /// # Errors
    /// [`KeyIndexError::Dropped`].
    pub fn assign_tables(
        &self,
        replicas: &BTreeMap<ReplicaKey, u64>,
    ) -> Result<BTreeMap<TableId, Table>, KeyIndexError> {
        let _writer = locked(&self.writer);
        self.write(|open| {
            let mut missing = replicas.clone();
            let unwanted = open.manifest.tables.iter().filter(|(_, table)| {
                let is_within = |end| !table.is_confirmed || table.position.next_offset <= end;
                !(replicas.get(&table.replica).copied().is_some_and(is_within)
                    && missing.remove(&table.replica).is_some())
            });
            Vec::from_iter(unwanted.map(|(id, _)| *id)).into_iter().for_each(|id| open.drop_table(id));
            for replica in missing.into_keys() {
                open.manifest.tables.insert(TableId(open.manifest.next_table), OpenTable::new(replica));
                open.manifest.next_table += 1;
            }
            Ok(open.manifest.tables.iter().map(|(id, table)| (*id, table.progress())).collect())
        })
    }

    /// Confirms a table whose log has its [`Table::unconfirmed_anchor`], or else drops it.
    ///
    /// # Errors
    /// [`KeyIndexError::Dropped`].
    pub fn resolve_anchor(&self, table: TableId, is_in_log: bool) -> Result<(), KeyIndexError> {
        let _writer = locked(&self.writer);
        self.write(|open| {
            match open.manifest.tables.get_mut(&table) {
                Some(table) if is_in_log => table.is_confirmed = true,
                _ => open.drop_table(table),
            }
            Ok(())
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
        let open = state.as_ref().filter(|_| !self.has_failed())?;
        let table = open.confirmed_table(table).ok()?;
        open.get_from_memory(table, hash).map(|offset| live_offset(table, offset))
    }

    fn get_by_hash(&self, table: TableId, hash: u128) -> Result<Option<u64>, KeyIndexError> {
        self.read(|open| {
            let table = open.confirmed_table(table)?;
            if let Some(offset) = open.get_from_memory(table, hash) {
                return Ok(live_offset(table, offset));
            }
            let oldest = table.runs.first().filter(|_| mutant::is_active(Mutant::OldestRunFirst));
            let candidates = oldest.into_iter().chain(table.runs.iter().rev());
            let found = candidates
                .filter(|stored| stored.filter.as_ref().is_none_or(|filter| filter.may_contain(hash)))
                .find_map(|stored| stored.run.get(&open.store, hash).transpose());
            let offset = found.transpose()?.unwrap_or(DELETED);
            self.cache_offsets(open, [(hash, offset)]);
            Ok(live_offset(table, offset))
        })
    }

    /// Starts a batch of changes to a table.
    #[must_use]
    pub fn begin_changes(&self, table: TableId) -> KeyChanges<'_> {
        KeyChanges { index: self, table, changes: Vec::new(), misplaced: BTreeMap::new() }
    }

    /// Returns the current size, which is zero once the index has failed or is closed.
    #[must_use]
    pub fn size(&self) -> KeyIndexSize {
        let size = self.read(|open| {
            let needed_bytes = open.database_blocks() * BLOCK_LEN as u64;
            Ok(KeyIndexSize {
                entries: open.buffered + open.manifest.runs().map(|stored| stored.run.entries).sum::<u64>(),
                disk_bytes: open.database_bytes + open.stored_runs().map(Run::file_bytes).sum::<u64>(),
                is_bloated: open.database_bytes > (512 << 20) + 8 * needed_bytes,
            })
        });
        size.unwrap_or_default()
    }

    /// Returns the memory of the write buffers, the cached offsets, the filters, the merges and sled.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.read(|open| {
            let in_maps = open.buffered + locked(&open.cached_offsets).len() as u64;
            let runs = open.manifest.runs().map(|stored| {
                size_of::<FilteredRun>() as u64 + stored.filter.as_ref().map_or(0, RunFilter::memory_bytes)
            });
            Ok(in_maps * MAP_ENTRY_BYTES
                + runs.sum::<u64>()
                + open.store.memory_bytes(open.database_blocks(), open.database_bytes))
        });
        bytes.unwrap_or(0) + self.merge_memory_bytes.load(Ordering::Relaxed)
    }

    /// True after an error that is not transient. A failed index serves no lookups and must be discarded.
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

    /// Marks the index as failed, and makes sure that no later start uses it.
    ///
    /// # Errors
    /// [`KeyIndexError::Disk`].
    pub fn invalidate(&self, error: &KeyIndexError) -> Result<(), KeyIndexError> {
        self.mark_failed(error);
        // A checkpoint in progress would write the manifest again.
        let _writer = locked(&self.writer);
        remove_manifest(&self.config.location)
    }

    /// Closes the index. Changes since the last checkpoint are lost, as in a crash.
    pub fn close(&self) {
        let (mut merges, _writer) = (locked(&self.merges), locked(&self.writer));
        merges.clear();
        let open = self.state.write().unwrap_or_else(PoisonError::into_inner).take();
        drop(open);
    }

    /// Closes the index and deletes its directory.
    ///
    /// # Errors
    /// [`KeyIndexError::Disk`].
    pub fn discard(&self) -> Result<(), KeyIndexError> {
        self.close();
        let location = &self.config.location;
        remove_manifest(location)?;
        Ok(location.disk.remove_dir_all(&location.dir)?)
    }

    fn buffer_capacity(&self) -> u64 {
        (self.config.cache_bytes / CACHE_BYTES_PER_CHANGE).clamp(BUFFER_ENTRIES.0, BUFFER_ENTRIES.1)
    }

    fn cache_offsets(&self, open: &OpenIndex, offsets: impl IntoIterator<Item = (u128, u64)>) {
        let mut cached = locked(&open.cached_offsets);
        let is_full = cached.len() as u64 >= self.config.cache_bytes / CACHE_BYTES_PER_OFFSET;
        let evicted = is_full.then(|| std::mem::take(&mut *cached));
        cached.extend(offsets);
        drop(cached);
        drop(evicted);
    }

    fn hash(&self, table: TableId, key: &[u8]) -> u128 {
        let mut context = hmac::Context::with_key(&self.hash_key);
        context.update(&table.0.to_le_bytes());
        context.update(key);
        u128::from_le_bytes(context.sign().as_ref().first_chunk().copied().unwrap_or_default())
    }

    fn read<T>(&self, read: impl FnOnce(&OpenIndex) -> Result<T, KeyIndexError>) -> Result<T, KeyIndexError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        self.fail_on_error(read(state.as_ref().filter(|_| !self.has_failed()).ok_or(KeyIndexError::Dropped)?))
    }

    /// The caller holds `writer`.
    fn write<T>(
        &self,
        write: impl FnOnce(&mut OpenIndex) -> Result<T, KeyIndexError>,
    ) -> Result<T, KeyIndexError> {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        write(state.as_mut().ok_or(KeyIndexError::Dropped)?)
    }

    fn fail_on_error<T>(&self, result: Result<T, KeyIndexError>) -> Result<T, KeyIndexError> {
        result.inspect_err(|error| {
            if !error.is_transient() && !matches!(error, KeyIndexError::Dropped) {
                self.mark_failed(error);
            }
        })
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
        for chunk in changes.chunks(INSERTIONS_PER_LOCK) {
            index.write(|open| {
                let buffer = &mut open.confirmed_table_mut(id)?.buffer;
                let before = buffer.len();
                buffer.extend(chunk.iter().copied());
                open.buffered += (buffer.len() - before) as u64;
                Ok(())
            })?;
        }
        index.write(|open| {
            let table = open.confirmed_table_mut(id)?;
            table.start_offset = table.start_offset.max(offsets.start);
            table.position.next_offset = offsets.end;
            let misplaced = &mut table.position.misplaced;
            misplaced.count = misplaced.count.saturating_add_signed(added_keys);
            misplaced.end_offset = misplaced.end_offset.max(misplaced_end);
            Ok(table.progress())
        })
    }
}

impl OpenIndex {
    fn confirmed_table(&self, id: TableId) -> Result<&OpenTable, KeyIndexError> {
        self.manifest.tables.get(&id).filter(|table| table.is_confirmed).ok_or(KeyIndexError::Dropped)
    }

    fn confirmed_table_mut(&mut self, id: TableId) -> Result<&mut OpenTable, KeyIndexError> {
        self.manifest.tables.get_mut(&id).filter(|table| table.is_confirmed).ok_or(KeyIndexError::Dropped)
    }

    fn get_from_memory(&self, table: &OpenTable, hash: u128) -> Option<u64> {
        table.buffer.get(&hash).copied().or_else(|| locked(&self.cached_offsets).get(&hash).copied())
    }

    fn drop_table(&mut self, id: TableId) {
        let Some(table) = self.manifest.tables.remove(&id) else { return };
        self.buffered -= table.buffer.len() as u64;
        self.replaced.extend(table.runs.iter().map(|stored| stored.run));
        self.is_manifest_outdated = true;
    }

    fn allocate_run(&mut self) -> Run {
        self.manifest.next_run += 1;
        Run { id: RunId { number: self.manifest.next_run - 1, salt: self.salt }, ..Run::default() }
    }

    /// Returns all runs that take space.
    fn stored_runs(&self) -> impl Iterator<Item = &Run> {
        self.manifest.runs().map(|stored| &stored.run).chain(&self.replaced).chain(&self.removable)
    }

    fn database_blocks(&self) -> u64 {
        self.stored_runs().filter(|run| !run.is_file).map(|run| run.blocks).sum()
    }
}

/// Merges drop the entries below the start offset, which can uncover older entries of their keys.
fn live_offset(table: &OpenTable, offset: u64) -> Option<u64> {
    (table.start_offset..DELETED).contains(&offset).then_some(offset)
}

#[cfg(test)]
mod tests;
