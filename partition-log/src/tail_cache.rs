//! The tail cache: keeps the newest batches in memory for consumers that read at the end of the log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;

use crate::stamped::StampedBatch;

/// Batches shorter than this are copied. A slice would keep alive the entire peer receive buffer, which is
/// four times this size, and an idle partition keeps its batches for days.
const COPIED_BELOW: usize = 16 << 10;

/// A memory limit for the tail caches of many logs together. Clones share it.
///
/// The first half is available to any log. Beyond that, a log that is being written keeps at most an equal
/// share of the other half, or nothing if idle logs hold all of the memory. Its readers then use the page
/// cache.
#[derive(Debug, Clone)]
pub struct TailBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    bytes_max: usize,
    bytes: AtomicUsize,
    logs: AtomicUsize,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl TailBudget {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(BudgetState {
            bytes_max,
            bytes: AtomicUsize::new(0),
            logs: AtomicUsize::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }))
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Returns the number of cache hits and cache misses.
    #[must_use]
    pub fn reads(&self) -> (u64, u64) {
        (self.0.hits.load(Ordering::Relaxed), self.0.misses.load(Ordering::Relaxed))
    }

    /// Bytes in use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns true if a log that caches `bytes` must evict some.
    fn is_too_much(&self, bytes: usize) -> bool {
        let (taken, half) = (self.bytes(), self.0.bytes_max / 2);
        let is_even = bytes <= half / self.0.logs.load(Ordering::Relaxed).max(1);
        bytes > 0 && (taken > self.0.bytes_max || taken > half && !is_even)
    }
}

impl Default for TailBudget {
    /// An unlimited budget: only the per-log limits apply.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

/// A size-limited cache of the contiguous batches at the end of the log.
#[derive(Debug)]
pub(crate) struct TailCache {
    batches: VecDeque<StampedBatch>,
    bytes: usize,
    bytes_max: usize,
    room: TailBudget,
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.room.0.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.room.0.logs.fetch_sub(1, Ordering::Relaxed);
    }
}

impl TailCache {
    pub(crate) fn new(bytes_max: usize, room: TailBudget) -> Self {
        room.0.logs.fetch_add(1, Ordering::Relaxed);
        Self { batches: VecDeque::new(), bytes: 0, bytes_max, room }
    }

    pub(crate) fn push(&mut self, batch: StampedBatch) {
        if self.bytes_max == 0 {
            return;
        }
        let bytes = match batch.len() < COPIED_BELOW {
            true => Bytes::copy_from_slice(&batch.batch),
            false => batch.batch,
        };
        let end = self.batches.back().map_or(batch.base, |last| last.next);
        assert_eq!(end, batch.base, "cached batches must be contiguous");
        self.bytes += bytes.len();
        self.room.0.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.batches.push_back(StampedBatch { batch: bytes, ..batch });
        self.shrink();
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.shrink();
    }

    /// Evicts the batches that end at or below `offset`.
    pub(crate) fn drop_below(&mut self, offset: u64) {
        while self.batches.front().is_some_and(|first| first.next <= offset) {
            self.drop_first();
        }
    }

    /// Returns the batches starting with the one that contains `from`, as long as they end at or below
    /// `end_offset` and fit in `max_bytes`. With `at_least_one`, the first batch is returned even if it does
    /// not fit. Returns `None` if `from` is not cached.
    pub(crate) fn collect(
        &self,
        from: u64,
        upto: u64,
        room: usize,
        first: bool,
    ) -> Option<Vec<StampedBatch>> {
        if self.batches.front().is_none_or(|first| first.base > from) {
            self.room.0.misses.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.room.0.hits.fetch_add(1, Ordering::Relaxed);
        let start = self.batches.partition_point(|cached| cached.next <= from);
        let (mut out, mut used) = (Vec::new(), 0);
        for cached in self.batches.range(start..) {
            used += cached.len();
            if cached.next > upto || (used > room && !(first && out.is_empty())) {
                break;
            }
            out.push(cached.clone());
        }
        Some(out)
    }

    fn shrink(&mut self) {
        while self.bytes > self.bytes_max || self.room.is_too_much(self.bytes) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(first) = self.batches.pop_front() {
            self.bytes -= first.len();
            self.room.0.bytes.fetch_sub(first.len(), Ordering::Relaxed);
        }
        assert!(self.bytes == 0 || !self.batches.is_empty(), "an empty cache must account for zero bytes");
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::LeaderEpoch;

    use super::*;

    /// Pushes five batches of two records and ten bytes, starting at offset 10, into a cache that holds
    /// three.
    fn example() -> TailCache {
        let mut cache = TailCache::new(35, TailBudget::default());
        for n in 0..5_u8 {
            let base = 10 + 2 * u64::from(n);
            let batch = Bytes::from(vec![n; 10]);
            cache.push(StampedBatch { base, next: base + 2, epoch: LeaderEpoch(1), batch });
        }
        cache
    }

    fn collect(from: u64, upto: u64, room: usize) -> Option<Vec<u8>> {
        let found = example().collect(from, upto, room, true)?;
        Some(found.iter().map(|cached| cached.batch[0]).collect())
    }

    #[test]
    fn only_the_newest_bytes_stay() {
        assert_eq!(collect(13, 20, 99), None);
        assert_eq!(collect(14, 20, 99), Some(vec![2, 3, 4]));
    }

    #[test]
    fn reading_begins_within_a_batch_and_ends_before_the_bound() {
        assert_eq!(collect(17, 20, 99), Some(vec![3, 4]));
        assert_eq!(collect(14, 19, 99), Some(vec![2, 3]));
        assert_eq!(collect(14, 15, 99), Some(vec![]));
        assert_eq!(collect(20, 20, 99), Some(vec![]));
    }

    #[test]
    fn the_first_batch_is_given_even_if_it_is_too_large() {
        assert_eq!(collect(14, 20, 1), Some(vec![2]));
        assert_eq!(collect(14, 20, 20), Some(vec![2, 3]));
        let behind_others = example().collect(14, 20, 1, false);
        assert!(behind_others.is_some_and(|found| found.is_empty()));
    }

    #[test]
    fn short_batches_do_not_keep_the_buffer_that_they_came_in() {
        let buffer = Bytes::from(vec![7; 64 << 10]);
        let mut cache = TailCache::new(1 << 20, TailBudget::default());
        for (base, len) in [(0, COPIED_BELOW - 1), (1, COPIED_BELOW)] {
            let (next, epoch) = (base + 1, LeaderEpoch(1));
            cache.push(StampedBatch { base, next, epoch, batch: buffer.slice(..len) });
        }
        let shared: Vec<bool> = cache.batches.iter().map(|b| b.batch.as_ptr() == buffer.as_ptr()).collect();
        assert_eq!(shared, [false, true]);
    }

    /// The shared limit always holds, and busy logs get their share. A few logs fill their caches, many more
    /// are added, and then all are written again.
    #[test]
    fn many_logs_stay_within_their_common_room() {
        const ROOM: usize = 10_000;
        let room = TailBudget::new(ROOM);
        let write = |cache: &mut TailCache| {
            let begin = cache.batches.back().map_or(0, |last| last.next);
            for base in begin..begin + 1_000 {
                let batch = Bytes::from(vec![0; 10]);
                cache.push(StampedBatch { base, next: base + 1, epoch: LeaderEpoch(1), batch });
                assert!(room.bytes() <= ROOM, "{} bytes", room.bytes());
            }
        };
        let mut caches: Vec<TailCache> = Vec::new();
        for _ in 0..50 {
            let mut cache = TailCache::new(4_000, room.clone());
            write(&mut cache);
            caches.push(cache);
        }
        caches.iter_mut().for_each(write);
        assert!(caches.iter().all(|cache| cache.bytes >= ROOM / 2 / 50));
        drop(caches);
        assert_eq!((room.bytes(), room.0.logs.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn dropping_below_an_offset_keeps_the_batch_that_holds_it() {
        let mut cache = example();
        cache.drop_below(17);
        assert_eq!(cache.batches.front().map(|first| first.base), Some(16));
        cache.set_bytes_max(0);
        assert_eq!((cache.batches.len(), cache.bytes), (0, 0));
    }
}
