//! Finds the records that are superseded by a newer record with the same key. Memory use is small and depends
//! on the number of records, not on the size of the keys.

use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenOptions, saturating_usize};
use mutant::Mutant;
use twox_hash::XxHash3_128;

use crate::LogError;

/// Maximum number of entries buffered in memory (48 MiB) before they are spilled to files.
const MAX_BUFFERED_ENTRIES: usize = 2 << 20;
/// Number of spill files, each for one range of hashes. One file must fit in memory.
const SPILL_FILES: usize = 64;
/// Length of an entry in a spill file, in bytes.
const ENTRY_LEN: usize = 24;

/// The two halves of a key's 128-bit hash, then the record's ordinal with a flag in the lowest bit that
/// forces removal even if the record is the newest. A hash collision occurs once in 10²⁰ topics of a billion
/// keys.
type KeyHashEntry = (u64, u64, u64);

/// A set of records, stored as a bitmap indexed by record ordinal.
#[derive(Debug, Default)]
pub(crate) struct RecordBitmap(Vec<u64>);

impl RecordBitmap {
    fn new(count: u64) -> Self {
        Self(vec![0; saturating_usize(count / 64 + 1)])
    }

    fn insert(&mut self, record: u64) {
        self.0[saturating_usize(record / 64)] |= 1 << (record % 64);
    }

    fn remove(&mut self, record: u64) {
        self.0[saturating_usize(record / 64)] &= !(1 << (record % 64));
    }

    pub(crate) fn contains(&self, record: u64) -> bool {
        self.0[saturating_usize(record / 64)] >> (record % 64) & 1 == 1
    }

    /// Counts the records in the set with ordinals in `from..to`.
    pub(crate) fn count(&self, from: u64, to: u64) -> u64 {
        let (mut ordinal, mut count) = (from, 0);
        while ordinal < to {
            let full_word = ordinal.is_multiple_of(64) && to - ordinal >= 64;
            count += if full_word {
                self.0[saturating_usize(ordinal / 64)].count_ones().into()
            } else {
                u64::from(self.contains(ordinal))
            };
            ordinal += if full_word { 64 } else { 1 };
        }
        count
    }
}

/// Collects the key hashes of a log's records, and spills them to files when there are too many for memory.
#[derive(Debug)]
pub(crate) struct KeyHashCollector {
    disk: Arc<dyn Disk>,
    /// Directory for the spill files.
    dir: PathBuf,
    entries: Vec<KeyHashEntry>,
    /// Length in bytes of each spill file. Empty until the first spill.
    file_lens: Vec<u64>,
}

impl KeyHashCollector {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, entries: Vec::new(), file_lens: Vec::new() }
    }

    /// Adds a record. If `force_remove` is true, the record is removed even if it is the newest of its key.
    pub(crate) fn add(&mut self, key: &[u8], ordinal: u64, force_remove: bool) -> Result<(), LogError> {
        let hash = XxHash3_128::oneshot(key);
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
        self.entries.push((half(hash >> 64), half(hash), ordinal << 1 | u64::from(force_remove)));
        if self.entries.len() >= MAX_BUFFERED_ENTRIES { self.spill() } else { Ok(()) }
    }

    /// Adds a record that is removed regardless of its key.
    pub(crate) fn add_removed(&mut self, ordinal: u64) -> Result<(), LogError> {
        // Give the record a unique hash, so that it cannot supersede another record.
        let hash = XxHash3_128::oneshot_with_seed(1, &ordinal.to_le_bytes());
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
        self.entries.push((half(hash >> 64), half(hash), ordinal << 1 | 1));
        if self.entries.len() >= MAX_BUFFERED_ENTRIES { self.spill() } else { Ok(()) }
    }

    /// Spills the buffered entries to the files.
    fn spill(&mut self) -> Result<(), LogError> {
        if self.file_lens.is_empty() {
            self.disk.remove_dir_all(&self.dir)?;
            self.disk.create_dir_all(&self.dir)?;
            self.file_lens = vec![0; SPILL_FILES];
        }
        self.entries.sort_unstable();
        let shard_of = |entry: &KeyHashEntry| saturating_usize(entry.0 >> (64 - SPILL_FILES.ilog2()));
        for shard in self.entries.chunk_by(|a, b| shard_of(a) == shard_of(b)) {
            let shard_index = shard.first().map_or(0, shard_of);
            let fields = shard.iter().flat_map(|entry| [entry.0, entry.1, entry.2]);
            let bytes: Vec<u8> = fields.flat_map(u64::to_le_bytes).collect();
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            self.disk
                .open(&self.spill_path(shard_index), options)?
                .write_at(&bytes, self.file_lens[shard_index])?;
            self.file_lens[shard_index] += bytes.len() as u64;
        }
        self.entries.clear();
        Ok(())
    }

    fn spill_path(&self, shard: usize) -> PathBuf {
        self.dir.join(format!("keys-{shard}"))
    }

    fn read_shard(&self, shard: usize) -> Result<Vec<KeyHashEntry>, DiskError> {
        let mut bytes = vec![0; saturating_usize(self.file_lens[shard])];
        if !bytes.is_empty() {
            self.disk.open(&self.spill_path(shard), OpenOptions::default())?.read_exact_at(&mut bytes, 0)?;
        }
        let field = |entry: &[u8; ENTRY_LEN], offset: usize| {
            u64::from_le_bytes(entry[offset..].first_chunk().copied().unwrap_or_default())
        };
        Ok(bytes
            .as_chunks()
            .0
            .iter()
            .map(|entry| (field(entry, 0), field(entry, 8), field(entry, 16)))
            .collect())
    }

    /// Starts the search for the records to remove. `count` is the total number of records.
    pub(crate) fn into_search(mut self, count: u64) -> Result<SupersededRecordFinder, LogError> {
        if !self.file_lens.is_empty() {
            self.spill()?;
        }
        Ok(SupersededRecordFinder { keys: self, removable: RecordBitmap::new(count), count, shard: 0 })
    }
}

/// Finds the superseded records, one hash shard at a time.
#[derive(Debug)]
pub(crate) struct SupersededRecordFinder {
    keys: KeyHashCollector,
    removable: RecordBitmap,
    count: u64,
    shard: usize,
}

impl SupersededRecordFinder {
    /// Processes the next shard. Returns `None` when all are done; [`SupersededRecordFinder::finish`] then returns
    /// the result.
    pub(crate) fn step(&mut self) -> Result<Option<()>, LogError> {
        if self.keys.file_lens.is_empty() {
            mark_superseded(&mut self.keys.entries, &mut self.removable);
            return Ok(None);
        }
        if self.shard == SPILL_FILES {
            return Ok(None);
        }
        mark_superseded(&mut self.keys.read_shard(self.shard)?, &mut self.removable);
        self.shard += 1;
        Ok(Some(()))
    }

    /// Returns the records to remove, which may include the last one.
    pub(crate) fn finish_with_last_record(self) -> RecordBitmap {
        self.removable
    }

    /// Returns the records to remove. The last record is kept, or some Kafka clients would never reach the end offset.
    pub(crate) fn finish(mut self) -> RecordBitmap {
        if let Some(last) = self.count.checked_sub(1) {
            self.removable.remove(last);
        }
        self.removable
    }
}

impl Drop for KeyHashCollector {
    fn drop(&mut self) {
        if !self.file_lens.is_empty()
            && let Err(error) = self.disk.remove_dir_all(&self.dir)
        {
            tracing::warn!(%error, "failed to delete temporary compaction files; the next compaction will delete them");
        }
    }
}

fn mark_superseded(entries: &mut [KeyHashEntry], removable: &mut RecordBitmap) {
    entries.sort_unstable();
    for same_key in entries.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
        let split = if mutant::is_active(Mutant::OldestKept) {
            same_key.split_first()
        } else {
            same_key.split_last()
        };
        if let Some((newest, older)) = split {
            older.iter().for_each(|entry| removable.insert(entry.2 >> 1));
            if newest.2 & 1 == 1 {
                removable.insert(newest.2 >> 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use disk::OsDisk;

    use super::*;

    fn superseded(keys: KeyHashCollector, count: u64) -> RecordBitmap {
        let mut search = keys.into_search(count).unwrap();
        while search.step().unwrap().is_some() {}
        search.finish()
    }

    #[test]
    fn spilling_does_not_change_the_result() {
        let dir = tempfile::tempdir().unwrap();
        let find = |spill_every: u64| {
            let mut keys = KeyHashCollector::new(Arc::new(OsDisk::new()), dir.path().join("keys"));
            for ordinal in 0..1000_u64 {
                keys.add(&(ordinal % 300).to_le_bytes(), ordinal, ordinal % 300 == 7).unwrap();
                if ordinal % spill_every == spill_every - 1 {
                    keys.spill().unwrap();
                }
            }
            let removable = superseded(keys, 1000);
            (0..1000).filter(|ordinal| removable.contains(*ordinal)).collect::<Vec<u64>>()
        };
        let removable = find(u64::MAX);
        assert_eq!(removable, (0..700).chain([907]).collect::<Vec<_>>());
        assert_eq!(find(100), removable);
        assert!(!dir.path().join("keys").exists());
    }

    #[test]
    fn last_record_is_kept_and_range_counts_are_correct() {
        let mut keys = KeyHashCollector::new(Arc::new(OsDisk::new()), PathBuf::new());
        (0..200).for_each(|ordinal| keys.add(b"one", ordinal, true).unwrap());
        let removable = superseded(keys, 200);
        assert_eq!(
            (removable.count(0, 200), removable.count(3, 130), removable.contains(199)),
            (199, 127, false)
        );
    }
}
