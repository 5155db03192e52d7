//! Stores the blocks of runs: as values of one sled database, or in one file per run.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenOptions, saturating_usize};

use crate::block::{BLOCK_LEN, Entry, RunId, decode_block};
use crate::error::KeyIndexError;
use crate::run::Run;

const DATABASE_DIR: &str = "db";
const RUN_SUFFIX: &str = ".run";
/// sled rejects a smaller cache.
const MIN_CACHE_BYTES: u64 = 256;
/// sled evicts from each of its 256 shards only after 64 accesses, whatever its cache size. A page has about eight
/// blocks.
const MAX_UNEVICTED_BYTES: u64 = 256 * 64 * 8 * BLOCK_LEN as u64;
/// The histograms and the roots of the page table, which sled allocates when it opens.
const FIXED_TABLE_BYTES: u64 = 26 << 20;
/// The rest of sled's page table, and the write buffers that it frees late. They stay below the size of its files.
const MAX_OVERHEAD_BYTES: u64 = 16 << 20;
/// A block's share of the bookkeeping that sled keeps for every page, cached or not.
const BOOKKEEPING_BYTES_PER_BLOCK: u64 = 32;

/// The directory of an index.
#[derive(Debug, Clone)]
pub struct KeyIndexLocation {
    /// Accesses everything except the database.
    pub disk: Arc<dyn Disk>,
    /// The directory, which contains nothing but the index.
    pub dir: PathBuf,
    /// True if `disk` is backed by the operating system's files, which sled needs. Otherwise every run is a file.
    pub has_database: bool,
}

pub(crate) struct RunStore {
    location: KeyIndexLocation,
    database: Option<sled::Db>,
    cache_bytes: u64,
}

/// Reads the blocks of one run.
pub(crate) enum BlockReader<'a> {
    Database(&'a sled::Db, RunId),
    File(Arc<dyn DiskFile>, RunId),
}

impl RunStore {
    /// Opens the store, and removes all runs except `live`. A database that cannot be read is replaced by an empty one.
    pub(crate) fn open(
        location: KeyIndexLocation,
        cache_bytes: u64,
        live: &BTreeSet<u64>,
    ) -> Result<Self, KeyIndexError> {
        let KeyIndexLocation { disk, dir, .. } = &location;
        disk::create_dir_durably(disk.as_ref(), dir, 1)?;
        for file in disk.list(dir)? {
            let number = file.name.strip_suffix(RUN_SUFFIX).and_then(|number| number.parse().ok());
            if number.is_some_and(|number| !live.contains(&number)) {
                disk.remove(&dir.join(file.name))?;
            }
        }
        let (path, cache_bytes) = (dir.join(DATABASE_DIR), cache_bytes.max(MIN_CACHE_BYTES));
        let open = || {
            call_sled(|| {
                // Keep sled's flusher thread enabled: only that thread reclaims the space of removed values.
                let database = sled::Config::new().path(&path).cache_capacity(cache_bytes).open()?;
                for key in database.iter().keys() {
                    let key = key?;
                    if key.first_chunk().is_none_or(|number| !live.contains(&u64::from_be_bytes(*number))) {
                        database.remove(key)?;
                    }
                }
                Ok(database)
            })
        };
        let database = location.has_database.then(|| {
            open().or_else(|error| {
                tracing::warn!(%error, "replacing the database of the key index");
                disk.remove_dir_all(&path)?;
                open()
            })
        });
        Ok(Self { database: database.transpose()?, location, cache_bytes })
    }

    pub(crate) fn has_database(&self) -> bool {
        self.database.is_some()
    }

    /// A file stays open only for one lookup or one step of a merge, so the index needs few file descriptors.
    pub(crate) fn reader(&self, run: &Run) -> Result<BlockReader<'_>, KeyIndexError> {
        Ok(match &self.database {
            Some(database) if !run.is_file => BlockReader::Database(database, run.id),
            _ => BlockReader::File(self.open_file(run, OpenOptions::default())?, run.id),
        })
    }

    /// Writes the last blocks of `run`, each of which is padded to [`BLOCK_LEN`] and comes with its real length.
    pub(crate) fn append(&self, run: &Run, bytes: &[u8], lengths: &[usize]) -> Result<(), KeyIndexError> {
        let first = run.blocks - lengths.len() as u64;
        match &self.database {
            Some(database) if !run.is_file => {
                (first..).zip(bytes.chunks(BLOCK_LEN).zip(lengths)).try_for_each(|(block, (bytes, len))| {
                    call_sled(|| database.insert(block_key(run.id, block), &bytes[..*len])).map(drop)
                })
            }
            _ => {
                let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
                Ok(self.open_file(run, options)?.write_at(bytes, first * BLOCK_LEN as u64)?)
            }
        }
    }

    /// Makes the content of a run's file durable.
    pub(crate) fn sync_file(&self, run: &Run) -> Result<(), KeyIndexError> {
        Ok(self.open_file(run, OpenOptions { write: true, ..OpenOptions::default() })?.sync_data()?)
    }

    /// Writes the database's changes to its files, and returns their size. sled syncs them within half a second.
    pub(crate) fn flush_database(&self) -> Result<u64, KeyIndexError> {
        let Some(database) = &self.database else { return Ok(0) };
        call_sled(|| database.flush())?;
        // sled can remove a file while it adds up their sizes.
        Ok(call_sled(|| database.size_on_disk()).unwrap_or(0))
    }

    /// Removes a run, which may be incomplete.
    pub(crate) fn remove(&self, run: &Run) -> Result<(), KeyIndexError> {
        match &self.database {
            Some(database) if !run.is_file => (0..run.blocks)
                .try_for_each(|block| call_sled(|| database.remove(block_key(run.id, block))).map(drop)),
            _ => match self.location.disk.remove(&self.path(run)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Estimates the memory of a database with this many blocks and bytes of files, because sled does not report it.
    pub(crate) fn memory_bytes(&self, blocks: u64, file_bytes: u64) -> u64 {
        let cached = (blocks * BLOCK_LEN as u64).min(self.cache_bytes + MAX_UNEVICTED_BYTES);
        let fixed = if self.has_database() { FIXED_TABLE_BYTES } else { 0 };
        fixed + file_bytes.min(MAX_OVERHEAD_BYTES) + cached + blocks * BOOKKEEPING_BYTES_PER_BLOCK
    }

    fn open_file(&self, run: &Run, options: OpenOptions) -> Result<Arc<dyn DiskFile>, DiskError> {
        self.location.disk.open(&self.path(run), options)
    }

    fn path(&self, run: &Run) -> PathBuf {
        self.location.dir.join(format!("{}{RUN_SUFFIX}", run.id.number))
    }
}

impl Drop for RunStore {
    fn drop(&mut self) {
        // sled flushes when it is dropped, which can panic after an earlier failure.
        let database = self.database.take();
        drop(catch_unwind(AssertUnwindSafe(|| drop(database))));
    }
}

impl BlockReader<'_> {
    /// Validates blocks, and appends their entries to `entries`.
    pub(crate) fn read(&self, mut blocks: Range<u64>, entries: &mut Vec<Entry>) -> Result<(), KeyIndexError> {
        match self {
            Self::Database(database, run) => blocks.try_for_each(|block| {
                let bytes = call_sled(|| database.get(block_key(*run, block)))?;
                decode_block(
                    *run,
                    block,
                    &bytes.ok_or(KeyIndexError::Corrupt("a block is missing"))?,
                    entries,
                )
            }),
            Self::File(file, run) => {
                let mut bytes = vec![0; saturating_usize(blocks.end - blocks.start) * BLOCK_LEN];
                file.read_exact_at(&mut bytes, blocks.start * BLOCK_LEN as u64)?;
                blocks
                    .zip(bytes.chunks(BLOCK_LEN))
                    .try_for_each(|(block, bytes)| decode_block(*run, block, bytes, entries))
            }
        }
    }
}

/// New runs have the highest keys, so sled rewrites no page of an older one.
fn block_key(run: RunId, block: u64) -> [u8; 16] {
    (u128::from(run.number) << 64 | u128::from(block)).to_be_bytes()
}

/// Converts sled's errors and panics. sled panics on some corrupt files, which must not stop the broker.
fn call_sled<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, KeyIndexError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| KeyIndexError::Database(error.to_string())),
        Err(_) => Err(KeyIndexError::Database("sled panicked".to_owned())),
    }
}
