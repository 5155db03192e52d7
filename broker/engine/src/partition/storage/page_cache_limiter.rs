//! Keeps segments from filling up the page cache: recently written data stays, older data is released.
//!
//! By default the kernel uses new memory for every written page until none is left, and then has to look for
//! pages to drop. Both cost more than the write itself: under constant load throughput falls by a third after
//! some gigabytes. New memory is especially expensive in a virtual machine whose host provides it only on
//! first use.
//!
//! `RWF_DONTCACHE` would be as cheap, but it drops every page once it is written: a consumer one second behind
//! would read from the disk. Kernels before 6.14 do not have it.

use std::collections::VecDeque;

use partition_log::CachedRange;

/// Limits page cache usage. Holds segment ranges in the order in which they were written or read.
#[derive(Debug)]
pub(crate) struct PageCacheLimiter {
    ranges: VecDeque<CachedRange>,
    bytes: u64,
    max_bytes: u64,
}

impl PageCacheLimiter {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self { ranges: VecDeque::new(), bytes: 0, max_bytes }
    }

    pub(crate) fn push(&mut self, range: CachedRange) {
        self.bytes += range.bytes();
        self.ranges.push_back(range);
    }

    /// Removes the oldest ranges above the limit, which the caller should [`evict`].
    pub(crate) fn take_excess(&mut self) -> Vec<CachedRange> {
        let mut excess = Vec::new();
        while self.bytes > self.max_bytes
            && let Some(oldest) = self.ranges.pop_front()
        {
            self.bytes -= oldest.bytes();
            excess.push(oldest);
        }
        assert_eq!(self.ranges.is_empty(), self.bytes == 0, "byte count must match the tracked ranges");
        excess
    }
}

/// Evicts ranges from the page cache, except for their dirty pages. Blocks.
pub(crate) fn evict(ranges: Vec<CachedRange>) {
    if let Err(error) = ranges.into_iter().try_for_each(CachedRange::release) {
        tracing::debug!(%error, "failed to evict segment pages from the page cache");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use disk::faulty::FaultyDisk;
    use partition_log::{LogConfig, PartitionLog};
    use wire::ids::LeaderEpoch;
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;

    #[test]
    fn oldest_ranges_are_evicted_first() {
        let disk = Arc::new(FaultyDisk::new(1));
        let config = LogConfig::default();
        let (mut log, _) = PartitionLog::open(disk, Path::new("/log"), config, None, None).unwrap();
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some(&vec![7; 5 << 20]), &[]);
        let batch = builder.build().unwrap();
        let mut limiter = PageCacheLimiter::new(12 << 20);
        for _ in 0..4 {
            log.append(batch.clone(), LeaderEpoch(1), 1).unwrap();
            limiter
                .push(log.start_writeback().unwrap().expect("batch should exceed the write-back threshold"));
        }
        assert_eq!(limiter.take_excess().len(), 2);
        assert_eq!((limiter.ranges.len(), limiter.bytes), (2, 2 * batch.len() as u64));
        assert!(limiter.take_excess().is_empty());
        // If the log is gone, there is nothing to release.
        drop(log);
        limiter.ranges.drain(..).try_for_each(CachedRange::release).unwrap();
    }
}
