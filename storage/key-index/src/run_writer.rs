//! Packs sorted entries into the blocks of a run.

use crate::block::{BLOCK_LEN, DELETED, Entry, MAX_BLOCK_ENTRIES, encode_block, slot_for};
use crate::error::KeyIndexError;
use crate::run::{CHUNK_BLOCKS, FilteredRun, Run};
use crate::run_filter::RunFilter;
use crate::run_store::RunStore;

/// The mean number of entries in a block. About one lookup in twenty then reads a second block.
const MEAN_BLOCK_ENTRIES: u64 = 17;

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
