//! The Bloom filter that lets a lookup skip a run. It exists only in memory.

use disk::saturating_usize;

use crate::block::slot_for;

/// With five bits per hash, all in one word, about 1% of the absent hashes pass.
const ENTRIES_PER_WORD: u64 = 5;

pub(crate) struct RunFilter(Box<[u64]>);

impl RunFilter {
    pub(crate) fn new(entries: u64) -> Self {
        Self(vec![0; saturating_usize(Self::bytes_for(entries) / 8)].into())
    }

    pub(crate) fn bytes_for(entries: u64) -> u64 {
        (entries / ENTRIES_PER_WORD + 1) * 8
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.0.len() as u64 * 8
    }

    pub(crate) fn insert(&mut self, hash: u128) {
        let (word, mask) = self.locate(hash);
        self.0[word] |= mask;
    }

    pub(crate) fn may_contain(&self, hash: u128) -> bool {
        let (word, mask) = self.locate(hash);
        self.0[word] & mask == mask
    }

    fn locate(&self, hash: u128) -> (usize, u64) {
        let mask = hash.to_le_bytes()[..5].iter().fold(0, |mask, byte| mask | 1 << (byte % 64));
        (saturating_usize(slot_for(hash, self.0.len() as u64)), mask)
    }
}
