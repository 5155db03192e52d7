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

use disk::Io;
use partition_log::WrittenBack;

/// Limits page cache usage. Holds segment ranges in the order in which their write-back started.
#[derive(Debug)]
pub(crate) struct RecentPages {
    parts: VecDeque<WrittenBack>,
    bytes: u64,
    bytes_max: u64,
}

impl RecentPages {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { parts: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn push(&mut self, part: WrittenBack) {
        self.bytes += part.bytes();
        self.parts.push_back(part);
    }

    /// Evicts the oldest ranges above the limit from the page cache. Their write-back has normally finished;
    /// pages that are still dirty stay cached.
    pub(crate) async fn release_surplus(&mut self, io: &Io) {
        let surplus = self.take_surplus();
        if surplus.is_empty() {
            return;
        }
        let released = io.run(move || surplus.into_iter().try_for_each(WrittenBack::release)).await;
        if let Err(error) = released {
            tracing::debug!(error = %error, "failed to evict segment pages from the page cache");
        }
    }

    fn take_surplus(&mut self) -> Vec<WrittenBack> {
        let mut surplus = Vec::new();
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.parts.pop_front()
        {
            self.bytes -= oldest.bytes();
            surplus.push(oldest);
        }
        assert_eq!(self.parts.is_empty(), self.bytes == 0, "byte count must match the tracked ranges");
        surplus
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
    fn the_newest_bytes_stay_and_the_oldest_go_first() {
        let disk = Arc::new(FaultyDisk::new(1));
        let config = LogConfig::default();
        let (mut log, _) = PartitionLog::open(disk, Path::new("/log"), config, None, None).unwrap();
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some(&vec![7; 5 << 20]), &[]);
        let batch = builder.build().unwrap();
        let mut recent = RecentPages::new(12 << 20);
        for _ in 0..4 {
            log.append(batch.clone(), LeaderEpoch(1), 1).unwrap();
            recent
                .push(log.start_writeback().unwrap().expect("batch should exceed the write-back threshold"));
        }
        assert_eq!(recent.take_surplus().len(), 2);
        assert_eq!((recent.parts.len(), recent.bytes), (2, 2 * batch.len() as u64));
        assert!(recent.take_surplus().is_empty());
        // If the log is gone, there is nothing to release.
        drop(log);
        recent.parts.drain(..).try_for_each(WrittenBack::release).unwrap();
    }
}
