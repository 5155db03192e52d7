//! Finds the records that are superseded by a newer record with the same key. Memory use is small and depends
//! on the number of records, not on the size of the keys.

use std::path::PathBuf;
use std::sync::Arc;

use disk::mutant::{self, Mutant};
use disk::{Disk, DiskError, OpenOptions, memory_len};
use twox_hash::XxHash3_128;

use crate::LogError;

/// Maximum number of entries buffered in memory (48 MiB) before they are spilled to files.
const RECORDS_MAX: usize = 2 << 20;
/// Number of spill files, each for one range of hashes. One file must fit in memory.
const PARTS: usize = 64;
/// Length of an entry in a spill file, in bytes.
const ENTRY: usize = 24;

/// The two halves of a key's 128-bit hash, then the record's ordinal with a flag in the lowest bit that
/// forces removal even if the record is the newest. A hash collision occurs once in 10²⁰ topics of a billion
/// keys.
type Entry = (u64, u64, u64);

/// A set of records, stored as a bitmap indexed by record ordinal.
#[derive(Debug, Default)]
pub(crate) struct Records(Vec<u64>);

impl Records {
    fn new(count: u64) -> Self {
        Self(vec![0; memory_len(count / 64 + 1)])
    }

    fn add(&mut self, record: u64) {
        self.0[memory_len(record / 64)] |= 1 << (record % 64);
    }

    fn remove(&mut self, record: u64) {
        self.0[memory_len(record / 64)] &= !(1 << (record % 64));
    }

    pub(crate) fn has(&self, record: u64) -> bool {
        self.0[memory_len(record / 64)] >> (record % 64) & 1 == 1
    }

    /// Counts the records in the set with ordinals in `from..to`.
    pub(crate) fn count(&self, from: u64, to: u64) -> u64 {
        let (mut at, mut count) = (from, 0);
        while at < to {
            let whole = at.is_multiple_of(64) && to - at >= 64;
            count +=
                if whole { self.0[memory_len(at / 64)].count_ones().into() } else { u64::from(self.has(at)) };
            at += if whole { 64 } else { 1 };
        }
        count
    }
}

/// Collects the key hashes of a log's records, and spills them to files when there are too many for memory.
#[derive(Debug)]
pub(crate) struct Keys {
    disk: Arc<dyn Disk>,
    /// Directory for the spill files.
    dir: PathBuf,
    entries: Vec<Entry>,
    /// Length in bytes of each spill file. Empty until the first spill.
    files: Vec<u64>,
}

impl Keys {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, entries: Vec::new(), files: Vec::new() }
    }

    /// Adds a record. If `force_remove` is true, the record is removed even if it is the newest of its key.
    pub(crate) fn add(&mut self, key: &[u8], number: u64, goes: bool) -> Result<(), LogError> {
        let hash = XxHash3_128::oneshot(key);
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
        self.entries.push((half(hash >> 64), half(hash), number << 1 | u64::from(goes)));
        if self.entries.len() >= RECORDS_MAX { self.write() } else { Ok(()) }
    }

    /// Adds a record that is removed regardless of its key.
    pub(crate) fn drop(&mut self, number: u64) -> Result<(), LogError> {
        // Give the record a unique hash, so that it cannot supersede another record.
        let hash = XxHash3_128::oneshot_with_seed(1, &number.to_le_bytes());
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
        self.entries.push((half(hash >> 64), half(hash), number << 1 | 1));
        if self.entries.len() >= RECORDS_MAX { self.write() } else { Ok(()) }
    }

    /// Spills the buffered entries to the files.
    fn write(&mut self) -> Result<(), LogError> {
        if self.files.is_empty() {
            self.disk.remove_dir_all(&self.dir)?;
            self.disk.create_dir_all(&self.dir)?;
            self.files = vec![0; PARTS];
        }
        self.entries.sort_unstable();
        let part_of = |entry: &Entry| memory_len(entry.0 >> (64 - PARTS.ilog2()));
        for part in self.entries.chunk_by(|one, other| part_of(one) == part_of(other)) {
            let number = part.first().map_or(0, part_of);
            let fields = part.iter().flat_map(|entry| [entry.0, entry.1, entry.2]);
            let bytes: Vec<u8> = fields.flat_map(u64::to_le_bytes).collect();
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            self.disk.open(&self.file(number), options)?.write_at(&bytes, self.files[number])?;
            self.files[number] += bytes.len() as u64;
        }
        self.entries.clear();
        Ok(())
    }

    fn file(&self, part: usize) -> PathBuf {
        self.dir.join(format!("keys-{part}"))
    }

    fn read(&self, part: usize) -> Result<Vec<Entry>, DiskError> {
        let mut bytes = vec![0; memory_len(self.files[part])];
        if !bytes.is_empty() {
            self.disk.open(&self.file(part), OpenOptions::default())?.read_exact_at(&mut bytes, 0)?;
        }
        let field = |entry: &[u8; ENTRY], at: usize| {
            u64::from_le_bytes(entry[at..].first_chunk().copied().unwrap_or_default())
        };
        Ok(bytes
            .as_chunks()
            .0
            .iter()
            .map(|entry| (field(entry, 0), field(entry, 8), field(entry, 16)))
            .collect())
    }

    /// Starts the search for the records to remove. `count` is the total number of records.
    pub(crate) fn search(mut self, count: u64) -> Result<Search, LogError> {
        if !self.files.is_empty() {
            self.write()?;
        }
        Ok(Search { keys: self, found: Records::new(count), count, part: 0 })
    }
}

/// Finds the superseded records, one hash shard at a time.
#[derive(Debug)]
pub(crate) struct Search {
    keys: Keys,
    found: Records,
    count: u64,
    part: usize,
}

impl Search {
    /// Processes the next shard. Returns `None` when all are done; [`SupersededSearch::finish`] then returns
    /// the result.
    pub(crate) fn step(&mut self) -> Result<Option<()>, LogError> {
        if self.keys.files.is_empty() {
            note(&mut self.keys.entries, &mut self.found);
            return Ok(None);
        }
        if self.part == PARTS {
            return Ok(None);
        }
        note(&mut self.keys.read(self.part)?, &mut self.found);
        self.part += 1;
        Ok(Some(()))
    }

    /// Returns the records to remove. The last record is always kept, or readers would never reach the end
    /// offset.
    pub(crate) fn end(mut self) -> Records {
        if let Some(last) = self.count.checked_sub(1) {
            self.found.remove(last);
        }
        self.found
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        if !self.files.is_empty()
            && let Err(error) = self.disk.remove_dir_all(&self.dir)
        {
            tracing::warn!(%error, "failed to delete compaction spill files; the next compaction will delete them");
        }
    }
}

fn note(entries: &mut [Entry], found: &mut Records) {
    entries.sort_unstable();
    for of_key in entries.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1)) {
        let parts = if mutant::on(Mutant::OldestKept) { of_key.split_first() } else { of_key.split_last() };
        if let Some((newest, older)) = parts {
            older.iter().for_each(|entry| found.add(entry.2 >> 1));
            if newest.2 & 1 == 1 {
                found.add(newest.2 >> 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use disk::OsDisk;

    use super::*;

    fn superseded(keys: Keys, count: u64) -> Records {
        let mut search = keys.search(count).unwrap();
        while search.step().unwrap().is_some() {}
        search.end()
    }

    #[test]
    fn with_and_without_files_the_same_records_go() {
        let dir = tempfile::tempdir().unwrap();
        let find = |write_every: u64| {
            let mut keys = Keys::new(Arc::new(OsDisk::new()), dir.path().join("keys"));
            for number in 0..1000_u64 {
                keys.add(&(number % 300).to_le_bytes(), number, number % 300 == 7).unwrap();
                if number % write_every == write_every - 1 {
                    keys.write().unwrap();
                }
            }
            let found = superseded(keys, 1000);
            (0..1000).filter(|number| found.has(*number)).collect::<Vec<u64>>()
        };
        let found = find(u64::MAX);
        assert_eq!(found, (0..700).chain([907]).collect::<Vec<_>>());
        assert_eq!(find(100), found);
        assert!(!dir.path().join("keys").exists());
    }

    #[test]
    fn the_last_record_stays_and_counts_are_right() {
        let mut keys = Keys::new(Arc::new(OsDisk::new()), PathBuf::new());
        (0..200).for_each(|number| keys.add(b"one", number, true).unwrap());
        let found = superseded(keys, 200);
        assert_eq!((found.count(0, 200), found.count(3, 130), found.has(199)), (199, 127, false));
    }
}
