//! The decoded records that key lookups have read, with one size limit for the whole broker.
//!
//! Records are cached by offset, not by key. The record at an offset never changes, so writes invalidate nothing:
//! a lookup still determines the offset from the unindexed records and the index.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, Weak};

use bytes::Bytes;
use disk::locked;
use partition_log::{CompactionBounds, LogReader};
use wire::ids::Offset;
use wire::record::{OwnedRecord, is_null, null};

/// Memory for a cached record in addition to its data: its share of a map node, and its reference counts.
const RECORD_OVERHEAD_BYTES: usize = 256;
const HEADER_OVERHEAD_BYTES: usize = 96;
/// Lower limit of the cache size, so that even the smallest index caches records.
const MIN_BYTES: u64 = 6 << 10;
/// A record is cached only if this many of its size fit.
const MIN_RECORDS: usize = 16;

/// The Raft group of a partition, and an offset in it.
type RecordPosition = (u64, Offset);

/// Identifies the records that a log has. Cached records are valid only for the same version, because compaction
/// or a snapshot can remove a record together with its tombstone before the indexer has read the tombstone.
#[derive(Clone)]
pub(super) struct LogVersion {
    pub group: u64,
    /// A snapshot replaces the reader.
    pub reader: Weak<LogReader>,
    /// The requested and the completed compaction.
    pub compaction: [CompactionBounds; 2],
}

impl LogVersion {
    fn matches(&self, other: &Self) -> bool {
        self.reader.ptr_eq(&other.reader) && self.compaction == other.compaction
    }
}

/// A cache of records with CLOCK eviction.
pub(crate) struct RecordCache {
    max_bytes: usize,
    contents: Mutex<RecordCacheContents>,
}

#[derive(Default)]
struct RecordCacheContents {
    versions: BTreeMap<u64, LogVersion>,
    records: BTreeMap<RecordPosition, CachedRecord>,
    bytes: usize,
    /// The position at which the search for the next record to evict starts.
    clock_hand: RecordPosition,
}

struct CachedRecord {
    record: OwnedRecord,
    is_referenced: bool,
}

impl RecordCache {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes: usize::try_from(max_bytes.max(MIN_BYTES)).unwrap_or(usize::MAX),
            contents: Mutex::default(),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        locked(&self.contents).bytes
    }

    pub(super) fn get(&self, version: &LogVersion, offset: Offset) -> Option<OwnedRecord> {
        let mut contents = locked(&self.contents);
        if !contents.has_version(version) {
            return None;
        }
        let cached = contents.records.get_mut(&(version.group, offset))?;
        cached.is_referenced = true;
        Some(cached.record.clone())
    }

    /// Caches the record that a lookup needed. The other records of its `batch` only fill free space.
    pub(super) fn insert(&self, version: &LogVersion, record: &OwnedRecord, batch: &[OwnedRecord]) {
        if cached_size(record) > self.max_bytes / MIN_RECORDS {
            return;
        }
        let mut contents = locked(&self.contents);
        if !contents.has_version(version) {
            contents.remove_group(version.group);
            contents.versions.insert(version.group, version.clone());
        }
        while contents.bytes + cached_size(record) > self.max_bytes {
            contents.advance_clock();
        }
        for record in std::iter::once(record).chain(batch) {
            let (position, bytes) = ((version.group, record.offset), contents.bytes + cached_size(record));
            if bytes > self.max_bytes {
                break;
            }
            if let Entry::Vacant(entry) = contents.records.entry(position) {
                entry.insert(CachedRecord { record: copy_record(record), is_referenced: false });
                contents.bytes = bytes;
            }
        }
    }

    /// Removes the records of all other Raft groups.
    pub(super) fn retain_groups(&self, groups: &BTreeSet<u64>) {
        let mut contents = locked(&self.contents);
        let cached: BTreeSet<u64> = contents.versions.keys().copied().collect();
        cached.difference(groups).for_each(|group| contents.remove_group(*group));
    }
}

impl RecordCacheContents {
    fn has_version(&self, version: &LogVersion) -> bool {
        self.versions.get(&version.group).is_some_and(|cached| cached.matches(version))
    }

    fn remove_group(&mut self, group: u64) {
        self.versions.remove(&group);
        while let Some((&position, _)) =
            self.records.range((group, Offset(0))..=(group, Offset(u64::MAX))).next()
        {
            self.remove(position);
        }
    }

    fn remove(&mut self, position: RecordPosition) {
        self.bytes -= self.records.remove(&position).map_or(0, |cached| cached_size(&cached.record));
    }

    /// Evicts the next record that was not read since the hand last passed it, or moves the hand to the start.
    fn advance_clock(&mut self) {
        let unreferenced = self
            .records
            .range_mut(self.clock_hand..)
            .find_map(|(position, cached)| (!std::mem::take(&mut cached.is_referenced)).then_some(*position));
        self.clock_hand = unreferenced.unwrap_or_default();
        if let Some(position) = unreferenced {
            self.remove(position);
        }
    }
}

fn cached_size(record: &OwnedRecord) -> usize {
    let headers = record.headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.len() + value.len());
    RECORD_OVERHEAD_BYTES
        + record.key.iter().chain(&record.value).map(Bytes::len).chain(headers).sum::<usize>()
}

/// Copies a record, so that it does not keep the buffer of its whole batch allocated.
fn copy_record(record: &OwnedRecord) -> OwnedRecord {
    let copy = |bytes: &Bytes| if is_null(bytes) { null() } else { Bytes::copy_from_slice(bytes) };
    OwnedRecord {
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.as_ref().map(copy),
        value: record.value.as_ref().map(copy),
        headers: record.headers.iter().map(|(name, value)| (name.clone(), copy(value))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use disk::faulty::FaultyDisk;
    use partition_log::{LogConfig, PartitionLog};

    use super::*;

    fn record(offset: u64) -> OwnedRecord {
        let (key, value, headers) = (Some("k".into()), Some("v".into()), vec![("h".to_owned(), null())]);
        OwnedRecord { offset: Offset(offset), timestamp_ms: 1, key, value, headers }
    }

    fn version(group: u64) -> LogVersion {
        LogVersion { group, reader: Weak::new(), compaction: Default::default() }
    }

    #[test]
    fn full_cache_keeps_its_limit_and_the_records_in_use() {
        let (cache, version) = (RecordCache::new(20 * cached_size(&record(0)) as u64), version(1));
        let batch: Vec<_> = (0..100).map(record).collect();
        for record in &batch {
            cache.insert(&version, record, &batch);
            assert_eq!(cache.get(&version, Offset(7)).as_ref(), Some(&batch[7]));
            assert_eq!(locked(&cache.contents).records.len(), 20);
        }
        assert!(is_null(&cache.get(&version, Offset(99)).unwrap().headers[0].1));
        cache.retain_groups(&BTreeSet::new());
        assert_eq!(locked(&cache.contents).bytes, 0);
    }

    #[test]
    fn compaction_invalidates_only_the_records_of_its_partition() {
        let (cache, mut compacted) = (RecordCache::new(1 << 20), version(1));
        compacted.compaction[1].end = Offset(5);
        cache.insert(&version(1), &record(0), &[]);
        cache.insert(&version(2), &record(0), &[]);
        assert_eq!(cache.get(&compacted, Offset(0)), None);
        cache.insert(&compacted, &record(1), &[]);
        assert_eq!(cache.get(&compacted, Offset(0)), None);
        assert_eq!(cache.get(&version(2), Offset(0)), Some(record(0)));
    }

    #[test]
    fn records_of_a_replaced_reader_are_not_served() {
        let open = || {
            let disk = Arc::new(FaultyDisk::without_crashes());
            Arc::new(
                PartitionLog::open(disk, Path::new("/log"), LogConfig::default(), None, None)
                    .unwrap()
                    .0
                    .reader(),
            )
        };
        let [old, new] =
            [open(), open()].map(|reader| LogVersion { reader: Arc::downgrade(&reader), ..version(1) });
        let cache = RecordCache::new(1 << 20);
        cache.insert(&old, &record(0), &[]);
        assert_eq!((cache.get(&old, Offset(0)), cache.get(&new, Offset(0))), (Some(record(0)), None));
        cache.insert(&new, &record(1), &[]);
        assert_eq!(cache.get(&new, Offset(0)), None);
    }
}
