//! Bounded LRU cache of open files and indexes of sealed segments.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use disk::{DiskFile, locked_for_io};

use crate::index::SegmentIndex;

/// Default cache capacity. A 1 GiB segment has 2 MiB of index, so the cache uses at most about half a GiB and
/// stays far below the usual limit on open files.
const DEFAULT_CAPACITY: usize = 256;

/// A sealed segment that is ready for reads.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) index: SegmentIndex,
}

/// Keeps recently read sealed segments open. Clones share the cache.
#[derive(Debug, Clone)]
pub struct OpenSegmentCache {
    lru: Arc<Mutex<LruState>>,
}

#[derive(Debug)]
struct LruState {
    by_key: BTreeMap<u64, (u64, Arc<OpenSegment>)>,
    by_last_use: BTreeMap<u64, u64>,
    next_key: u64,
    clock: u64,
    capacity: usize,
}

impl OpenSegmentCache {
    /// Creates a cache that holds at most `capacity` segments (at least one).
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let (by_key, by_last_use) = (BTreeMap::new(), BTreeMap::new());
        let lru = LruState { by_key, by_last_use, next_key: 0, clock: 0, capacity: capacity.max(1) };
        Self { lru: Arc::new(Mutex::new(lru)) }
    }

    /// Returns the number of open segments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().by_key.len()
    }

    /// Returns the memory of the open segments' indexes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.lock().by_key.values().map(|(_, segment)| segment.index.memory_bytes()).sum()
    }

    /// True if no segment is open.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a new unique cache key for a segment.
    pub(crate) fn new_key(&self) -> u64 {
        let mut lru = self.lock();
        lru.next_key += 1;
        lru.next_key
    }

    pub(crate) fn get(&self, key: u64) -> Option<Arc<OpenSegment>> {
        let mut lru = self.lock();
        let now = lru.tick();
        let (last_use, segment) = lru.by_key.get_mut(&key)?;
        let (previous_use, segment) = (std::mem::replace(last_use, now), segment.clone());
        lru.by_last_use.remove(&previous_use);
        lru.by_last_use.insert(now, key);
        Some(segment)
    }

    pub(crate) fn put(&self, key: u64, segment: Arc<OpenSegment>) {
        let mut lru = self.lock();
        lru.remove(key);
        let now = lru.tick();
        lru.by_key.insert(key, (now, segment));
        lru.by_last_use.insert(now, key);
        while lru.by_key.len() > lru.capacity {
            let Some((_, oldest)) = lru.by_last_use.pop_first() else { break };
            lru.by_key.remove(&oldest);
        }
        assert_eq!(lru.by_key.len(), lru.by_last_use.len(), "both maps must contain the same segments");
    }

    pub(crate) fn remove(&self, key: u64) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, LruState> {
        locked_for_io(&self.lru)
    }
}

impl Default for OpenSegmentCache {
    fn default() -> Self {
        Self::new(DEFAULT_CAPACITY)
    }
}

impl LruState {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn remove(&mut self, key: u64) {
        if let Some((last_use, _)) = self.by_key.remove(&key) {
            self.by_last_use.remove(&last_use);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use disk::faulty::FaultyDisk;
    use disk::{Disk, OpenOptions};

    use super::*;

    #[test]
    fn least_recently_used_segment_is_evicted_first() {
        let options = OpenOptions { create: true, ..OpenOptions::default() };
        let file = FaultyDisk::without_crashes().open(Path::new("a"), options).unwrap();
        let segment = Arc::new(OpenSegment { file, index: SegmentIndex::default() });
        let cache = OpenSegmentCache::new(2);
        let [a, b, c] = [(); 3].map(|()| cache.new_key());
        cache.put(a, segment.clone());
        cache.put(b, segment.clone());
        assert!(cache.get(a).is_some());
        cache.put(c, segment);
        assert!(cache.get(b).is_none());
        assert!(cache.get(a).is_some() && cache.get(c).is_some());
        cache.remove(a);
        assert_eq!(cache.len(), 1);
    }
}
