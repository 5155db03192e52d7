//! Lookups in a run, and sequential reads of it.

use crate::block::{Entry, MAX_BLOCK_ENTRIES, slot_for};
use crate::error::KeyIndexError;
use crate::run::{CHUNK_BLOCKS, Run};
use crate::run_store::RunStore;

impl Run {
    /// Returns the offset that the run has for `hash`, which can be [`crate::block::DELETED`].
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
