//! Runs: immutable sequences of entries, sorted by hash.
//!
//! Hashes are uniform, so a hash selects its home block, and a run needs no block index. An entry is stored in its home
//! block, or in a later one if all blocks in between are full.

use crate::block::{BLOCK_LEN, DELETED, Entry, MAX_BLOCK_ENTRIES, RunId, encode_block, slot_for};
use crate::error::KeyIndexError;
use crate::run_filter::RunFilter;
use crate::run_store::RunStore;
use crate::table::IndexedPosition;

/// The mean number of entries in a block. About one lookup in twenty then reads a second block.
const MEAN_BLOCK_ENTRIES: u64 = 17;
/// The number of blocks in one sequential read or write.
const CHUNK_BLOCKS: usize = 256;

/// The description of a run in the manifest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) id: RunId,
    /// False if the blocks are in the database.
    pub(crate) is_file: bool,
    /// The number of blocks over which the hashes are spread.
    pub(crate) home_blocks: u64,
    /// The number of stored blocks. The last one is not empty.
    pub(crate) blocks: u64,
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
    /// The state of the table that this run and all older ones make up.
    pub(crate) position: IndexedPosition,
}

/// A run of a table.
pub(crate) struct FilteredRun {
    pub(crate) run: Run,
    /// `None` for a table's oldest run, which every lookup that gets there must read, and if memory is short.
    pub(crate) filter: Option<RunFilter>,
}

impl Run {
    /// Returns the offset that the run has for `hash`, which can be [`DELETED`].
    pub(crate) fn get(&self, store: &RunStore, hash: u128) -> Result<Option<u64>, KeyIndexError> {
        let (reader, mut entries) = (store.reader(self)?, Vec::with_capacity(MAX_BLOCK_ENTRIES));
        for block in slot_for(hash, self.home_blocks)..self.blocks {
            entries.clear();
            reader.read(block..block + 1, &mut entries)?;
            match entries.iter().find(|entry| entry.hash >= hash) {
                Some(entry) => return Ok((entry.hash == hash).then_some(entry.offset)),
                None if entries.len() < MAX_BLOCK_ENTRIES => break,
                None => {}
            }
        }
        Ok(None)
    }

    /// Reads and validates all blocks.
    pub(crate) fn scan(&self, store: &RunStore, mut visit: impl FnMut(Entry)) -> Result<(), KeyIndexError> {
        let mut cursor = RunCursor::new(*self);
        while let Some(entry) = cursor.peek(store)? {
            visit(entry);
            cursor.advance();
        }
        Ok(())
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        u64::from(self.is_file) * self.blocks * BLOCK_LEN as u64
    }
}

/// Reads the entries of a run in order. It cannot be used after an error.
pub(crate) struct RunCursor {
    pub(crate) run: Run,
    next_block: u64,
    entries: Vec<Entry>,
    position: usize,
}

impl RunCursor {
    pub(crate) fn new(run: Run) -> Self {
        Self { run, next_block: 0, entries: Vec::new(), position: 0 }
    }

    #[inline]
    pub(crate) fn peek(&mut self, store: &RunStore) -> Result<Option<Entry>, KeyIndexError> {
        while self.position == self.entries.len() && self.next_block < self.run.blocks {
            self.read_chunk(store)?;
        }
        Ok(self.entries.get(self.position).copied())
    }

    pub(crate) fn advance(&mut self) {
        self.position += 1;
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.entries.capacity() * size_of::<Entry>()) as u64
    }

    fn read_chunk(&mut self, store: &RunStore) -> Result<(), KeyIndexError> {
        let blocks = self.next_block..self.run.blocks.min(self.next_block + CHUNK_BLOCKS as u64);
        (self.next_block, self.position) = (blocks.end, 0);
        self.entries.clear();
        store.reader(&self.run)?.read(blocks, &mut self.entries)
    }
}

/// Writes a run. It cannot be used after an error, except to get the run that must be removed.
pub(crate) struct RunWriter {
    pub(crate) run: Run,
    filter: Option<RunFilter>,
    block: Vec<Entry>,
    /// The padded blocks that are not stored yet, and their lengths without the padding.
    chunk: Vec<u8>,
    lengths: Vec<usize>,
}

impl RunWriter {
    /// Starts a run with the ID, the kind and the position of `run`. A wrong `expected_entries` costs space or reads.
    pub(crate) fn new(run: Run, expected_entries: u64, has_filter: bool) -> Self {
        let run = Run { home_blocks: expected_entries.div_ceil(MEAN_BLOCK_ENTRIES), ..run };
        let filter = has_filter.then(|| RunFilter::new(expected_entries));
        Self { run, filter, block: Vec::new(), chunk: Vec::new(), lengths: Vec::new() }
    }

    /// Adds an entry, whose hash must be above all earlier ones.
    pub(crate) fn push(&mut self, store: &RunStore, entry: Entry) -> Result<(), KeyIndexError> {
        let home = slot_for(entry.hash, self.run.home_blocks);
        while self.run.blocks < home || self.block.len() == MAX_BLOCK_ENTRIES {
            self.end_block(store)?;
        }
        self.block.push(entry);
        self.run.entries += 1;
        self.run.tombstones += u64::from(entry.offset == DELETED);
        if let Some(filter) = &mut self.filter {
            filter.insert(entry.hash);
        }
        Ok(())
    }

    /// Stores the remaining blocks. Returns `None` if the run has no entries, and therefore no blocks.
    pub(crate) fn finish(&mut self, store: &RunStore) -> Result<Option<FilteredRun>, KeyIndexError> {
        if self.run.entries == 0 {
            return Ok(None);
        }
        self.end_block(store)?;
        self.store_chunk(store)?;
        if self.run.is_file {
            store.sync_file(&self.run)?;
        }
        Ok(Some(FilteredRun { run: self.run, filter: self.filter.take() }))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.chunk.capacity() as u64 + self.filter.as_ref().map_or(0, RunFilter::memory_bytes)
    }

    fn end_block(&mut self, store: &RunStore) -> Result<(), KeyIndexError> {
        if self.lengths.len() == CHUNK_BLOCKS {
            self.store_chunk(store)?;
        }
        let start = self.chunk.len();
        encode_block(self.run.id, self.run.blocks, &self.block, &mut self.chunk);
        self.lengths.push(self.chunk.len() - start);
        self.chunk.resize(start + BLOCK_LEN, 0);
        self.block.clear();
        self.run.blocks += 1;
        Ok(())
    }

    fn store_chunk(&mut self, store: &RunStore) -> Result<(), KeyIndexError> {
        store.append(&self.run, &self.chunk, &self.lengths)?;
        self.chunk.clear();
        self.lengths.clear();
        Ok(())
    }
}
