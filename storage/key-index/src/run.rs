//! Runs: immutable sequences of entries, sorted by hash.
//!
//! Hashes are uniform, so a hash selects its home block, and a run needs no block index. An entry is stored in its home
//! block, or in a later one if all blocks in between are full.

use crate::block::{BLOCK_LEN, RunId};
use crate::position::IndexedPosition;
use crate::run_filter::RunFilter;

/// The number of blocks in one sequential read or write.
pub(crate) const CHUNK_BLOCKS: usize = 256;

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
    pub(crate) fn file_bytes(&self) -> u64 {
        u64::from(self.is_file) * self.blocks * BLOCK_LEN as u64
    }
}
