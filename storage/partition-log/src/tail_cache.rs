//! The tail cache: keeps the newest batches in memory for consumers that read at the end of the log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;

use crate::offset_assigned_batch::OffsetAssignedBatch;

/// Batches shorter than this are copied. A slice would keep alive the entire peer receive buffer, which is
/// four times this size, and an idle partition keeps its batches for days.
const COPY_THRESHOLD_BYTES: usize = 16 << 10;
/// Memory of a cached batch in addition to its data: its slot, the queue's spare capacity and its reference count.
/// This is more than the data of a batch with one short record.
const BATCH_OVERHEAD_BYTES: usize = 128;
/// A queue of up to this many slots is never shrunk.
const MIN_SLOTS: usize = 64;

/// A memory limit for the tail caches of many logs together. Clones share it.
///
/// The first half is available to any log. Beyond that, a log that is being written keeps at most an equal
/// share of the other half, or nothing if idle logs hold all of the memory. Its readers then use the page
/// cache.
#[derive(Debug, Clone)]
pub struct TailCacheBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    bytes_max: usize,
    bytes: AtomicUsize,
    logs: AtomicUsize,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl TailCacheBudget {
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
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.0.hits.load(Ordering::Relaxed), self.0.misses.load(Ordering::Relaxed))
    }

    /// Bytes in use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns true if a log that caches `bytes` must evict some.
    fn must_evict(&self, bytes: usize) -> bool {
        let (used, half) = (self.bytes(), self.0.bytes_max / 2);
        let within_share = bytes <= half / self.0.logs.load(Ordering::Relaxed).max(1);
        bytes > 0 && (used > self.0.bytes_max || used > half && !within_share)
    }
}

impl Default for TailCacheBudget {
    /// An unlimited budget: only the per-log limits apply.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

/// A size-limited cache of the contiguous batches at the end of the log.
#[derive(Debug)]
pub(crate) struct TailCache {
    batches: VecDeque<OffsetAssignedBatch>,
    bytes: usize,
    bytes_max: usize,
    budget: TailCacheBudget,
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.budget.0.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.budget.0.logs.fetch_sub(1, Ordering::Relaxed);
    }
}

impl TailCache {
    pub(crate) fn new(bytes_max: usize, budget: TailCacheBudget) -> Self {
        budget.0.logs.fetch_add(1, Ordering::Relaxed);
        Self { batches: VecDeque::new(), bytes: 0, bytes_max, budget }
    }

    pub(crate) fn push(&mut self, batch: OffsetAssignedBatch) {
        if self.bytes_max == 0 {
            return;
        }
        let bytes = match batch.len() < COPY_THRESHOLD_BYTES {
            true => Bytes::copy_from_slice(&batch.batch),
            false => batch.batch,
        };
        let end = self.batches.back().map_or(batch.base, |last| last.next);
        assert_eq!(end, batch.base, "cached batches must be contiguous");
        self.bytes += bytes.len() + BATCH_OVERHEAD_BYTES;
        self.budget.0.bytes.fetch_add(bytes.len() + BATCH_OVERHEAD_BYTES, Ordering::Relaxed);
        self.batches.push_back(OffsetAssignedBatch { batch: bytes, ..batch });
        self.shrink();
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.shrink();
    }

    /// Evicts the batches that end at or below `offset`.
    pub(crate) fn evict_below(&mut self, offset: u64) {
        while self.batches.front().is_some_and(|first| first.next <= offset) {
            self.evict_oldest();
        }
    }

    /// Returns the batches starting with the one that contains `from`, as long as they end at or below
    /// `end_offset` and fit in `max_bytes`. With `at_least_one`, the first batch is returned even if it does
    /// not fit. Returns `None` if `from` is not cached.
    pub(crate) fn collect(
        &self,
        from: u64,
        end_offset: u64,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Option<Vec<OffsetAssignedBatch>> {
        if self.batches.front().is_none_or(|first| first.base > from) {
            self.budget.0.misses.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.budget.0.hits.fetch_add(1, Ordering::Relaxed);
        let start = self.batches.partition_point(|cached| cached.next <= from);
        let (mut out, mut used) = (Vec::new(), 0);
        for cached in self.batches.range(start..) {
            used += cached.len();
            if cached.next > end_offset || (used > max_bytes && !(at_least_one && out.is_empty())) {
                break;
            }
            out.push(cached.clone());
        }
        Some(out)
    }

    fn shrink(&mut self) {
        while self.bytes > self.bytes_max || self.budget.must_evict(self.bytes) {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(first) = self.batches.pop_front() {
            self.bytes -= first.len() + BATCH_OVERHEAD_BYTES;
            self.budget.0.bytes.fetch_sub(first.len() + BATCH_OVERHEAD_BYTES, Ordering::Relaxed);
        }
        if self.batches.capacity() > MIN_SLOTS.max(4 * self.batches.len()) {
            self.batches.shrink_to(2 * self.batches.len());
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
        let mut cache = TailCache::new(35 + 3 * BATCH_OVERHEAD_BYTES, TailCacheBudget::default());
        for n in 0..5_u8 {
            let base = 10 + 2 * u64::from(n);
            let batch = Bytes::from(vec![n; 10]);
            cache.push(OffsetAssignedBatch { base, next: base + 2, epoch: LeaderEpoch(1), batch });
        }
        cache
    }

    fn collect(from: u64, end_offset: u64, max_bytes: usize) -> Option<Vec<u8>> {
        let found = example().collect(from, end_offset, max_bytes, true)?;
        Some(found.iter().map(|cached| cached.batch[0]).collect())
    }

    #[test]
    fn oldest_batches_are_evicted() {
        assert_eq!(collect(13, 20, 99), None);
        assert_eq!(collect(14, 20, 99), Some(vec![2, 3, 4]));
    }

    #[test]
    fn read_starts_at_containing_batch_and_stops_at_end_offset() {
        assert_eq!(collect(17, 20, 99), Some(vec![3, 4]));
        assert_eq!(collect(14, 19, 99), Some(vec![2, 3]));
        assert_eq!(collect(14, 15, 99), Some(vec![]));
        assert_eq!(collect(20, 20, 99), Some(vec![]));
    }

    #[test]
    fn first_batch_is_returned_even_if_too_large() {
        assert_eq!(collect(14, 20, 1), Some(vec![2]));
        assert_eq!(collect(14, 20, 20), Some(vec![2, 3]));
        let continued_read = example().collect(14, 20, 1, false);
        assert!(continued_read.is_some_and(|found| found.is_empty()));
    }

    #[test]
    fn short_batches_are_copied_out_of_their_buffer() {
        let buffer = Bytes::from(vec![7; 64 << 10]);
        let mut cache = TailCache::new(1 << 20, TailCacheBudget::default());
        for (base, len) in [(0, COPY_THRESHOLD_BYTES - 1), (1, COPY_THRESHOLD_BYTES)] {
            let (next, epoch) = (base + 1, LeaderEpoch(1));
            cache.push(OffsetAssignedBatch { base, next, epoch, batch: buffer.slice(..len) });
        }
        let shared: Vec<bool> = cache.batches.iter().map(|b| b.batch.as_ptr() == buffer.as_ptr()).collect();
        assert_eq!(shared, [false, true]);
    }

    /// The shared limit always holds, and busy logs get their share. A few logs fill their caches, many more
    /// are added, and then all are written again.
    #[test]
    fn many_logs_stay_within_the_shared_budget() {
        const BUDGET_BYTES: usize = 1_000 * (10 + BATCH_OVERHEAD_BYTES);
        let budget = TailCacheBudget::new(BUDGET_BYTES);
        let write = |cache: &mut TailCache| {
            let begin = cache.batches.back().map_or(0, |last| last.next);
            for base in begin..begin + 1_000 {
                let batch = Bytes::from(vec![0; 10]);
                cache.push(OffsetAssignedBatch { base, next: base + 1, epoch: LeaderEpoch(1), batch });
                assert!(budget.bytes() <= BUDGET_BYTES, "{} bytes", budget.bytes());
            }
        };
        let mut caches: Vec<TailCache> = Vec::new();
        for _ in 0..50 {
            let mut cache = TailCache::new(BUDGET_BYTES / 5 * 2, budget.clone());
            write(&mut cache);
            caches.push(cache);
        }
        caches.iter_mut().for_each(write);
        assert!(caches.iter().all(|cache| cache.bytes >= BUDGET_BYTES / 2 / 50));
        drop(caches);
        assert_eq!((budget.bytes(), budget.0.logs.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn evict_below_keeps_the_batch_containing_the_offset() {
        let mut cache = example();
        cache.evict_below(17);
        assert_eq!(cache.batches.front().map(|first| first.base), Some(16));
        cache.set_bytes_max(0);
        assert_eq!((cache.batches.len(), cache.bytes), (0, 0));
    }

    #[test]
    fn slots_of_tiny_batches_count_against_the_limit_and_are_freed() {
        let mut cache = TailCache::new(100_000, TailCacheBudget::default());
        for base in 0..10_000 {
            let batch = Bytes::from_static(&[0; 70]);
            cache.push(OffsetAssignedBatch { base, next: base + 1, epoch: LeaderEpoch(1), batch });
        }
        assert!(
            cache.batches.capacity() * size_of::<OffsetAssignedBatch>() + cache.batches.len() * 70 <= 100_000
        );
        cache.evict_below(10_000);
        assert!(cache.batches.capacity() <= MIN_SLOTS);
    }
}
