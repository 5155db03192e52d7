//! [`ProgressTable`], the lag and errors of one mirror as seen by this broker.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::{CopyCheckpoint, MirrorProgress, PartitionProgress, SourceListing};
use wire::ids::TopicIdPartition;

use crate::sync_failures::SyncFailures;
use crate::tombstone_retention::TombstoneRetentionHistory;

/// Maximum number of source end offsets that a partition remembers.
const MAX_SAMPLES: usize = 256;
/// Age at which the source's last end offset is considered unknown. A link that drops packets causes no error
/// until a request times out.
const SAMPLE_MAX_AGE_MS: i64 = 5_000;

/// Tracks how far one partition is behind its source. All times are this cluster's time.
#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    /// `caught_up_ms` is the time at which the source reported the newest end offset that the copy has reached.
    pub(crate) checkpoint: CopyCheckpoint,
    pub(crate) error: Option<String>,
    /// When the source last reported its end offset.
    sampled_ms: Option<i64>,
    local_end: u64,
    /// The source's end offsets that the copy has not reached, each with the last time it was reported.
    samples: VecDeque<(u64, i64)>,
}

impl LagTracker {
    pub(crate) fn new(checkpoint: CopyCheckpoint) -> Self {
        Self { checkpoint, ..Self::default() }
    }

    pub(crate) fn record_source_end(&mut self, end: u64, now_ms: i64) {
        (self.error, self.sampled_ms) = (None, Some(now_ms));
        self.samples.retain(|(earlier, _)| *earlier < end);
        if self.samples.len() >= MAX_SAMPLES {
            // Dropping samples can only make the lag time look longer.
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        self.samples.push_back((end, now_ms));
        self.record_local_end(self.local_end);
    }

    pub(crate) fn record_local_end(&mut self, end: u64) {
        self.local_end = end;
        while let Some((_, time_ms)) = self.samples.pop_front_if(|(source_end, _)| *source_end <= end) {
            self.checkpoint.caught_up_ms = self.checkpoint.caught_up_ms.max(time_ms);
        }
    }

    fn is_stale(&self, now_ms: i64) -> bool {
        self.sampled_ms.is_none_or(|sampled_ms| now_ms.saturating_sub(sampled_ms) > SAMPLE_MAX_AGE_MS)
    }

    /// Returns the lag in records and in milliseconds.
    fn lag(&self, now_ms: i64) -> (u64, u64) {
        let records = self.samples.back().map_or(0, |(end, _)| end.saturating_sub(self.local_end));
        let is_caught_up = records == 0 && self.error.is_none() && !self.is_stale(now_ms);
        let time_ms = if is_caught_up { 0 } else { now_ms.saturating_sub(self.checkpoint.caught_up_ms) };
        (records, u64::try_from(time_ms).unwrap_or_default())
    }
}

/// The progress of the partitions that this broker copies, and the warnings of its controller.
#[derive(Debug, Default)]
pub(crate) struct ProgressTable {
    partitions: Mutex<BTreeMap<TopicIdPartition, LagTracker>>,
    warnings: Mutex<Vec<String>>,
    /// `None` unless this broker is the controller.
    sync_failures: Mutex<Option<SyncFailures>>,
    tombstone_retention: Mutex<TombstoneRetentionHistory>,
    source: Mutex<Option<SourceListing>>,
}

impl ProgressTable {
    pub(crate) fn partitions(&self) -> MutexGuard<'_, BTreeMap<TopicIdPartition, LagTracker>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tombstone_retention(&self) -> MutexGuard<'_, TombstoneRetentionHistory> {
        self.tombstone_retention.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn sync_failures(&self) -> MutexGuard<'_, Option<SyncFailures>> {
        self.sync_failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn update<T>(
        &self,
        partition: TopicIdPartition,
        update: impl FnOnce(&mut LagTracker) -> T,
    ) -> T {
        update(self.partitions().entry(partition).or_default())
    }

    pub(crate) fn set_warnings(&self, warnings: Vec<String>) {
        *self.warnings.lock().unwrap_or_else(PoisonError::into_inner) = warnings;
    }

    pub(crate) fn source(&self) -> Option<SourceListing> {
        self.source.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_source(&self, listing: Option<SourceListing>) {
        *self.source.lock().unwrap_or_else(PoisonError::into_inner) = listing;
    }

    /// Omits the partitions whose lag is not known yet.
    pub(crate) fn report(&self, now_ms: i64) -> MirrorProgress {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        warnings.extend(self.sync_failures().iter().flat_map(SyncFailures::warnings));
        let trackers = self.partitions();
        let known =
            trackers.iter().filter(|(_, tracker)| tracker.sampled_ms.is_some() || tracker.error.is_some());
        let partitions = known.map(|(partition, tracker)| {
            let (lag_records, lag_ms) = tracker.lag(now_ms);
            PartitionProgress {
                partition: *partition,
                lag_records,
                lag_ms,
                error: tracker.error.clone(),
                is_stale: tracker.is_stale(now_ms),
            }
        });
        MirrorProgress { partitions: partitions.collect(), warnings, source: self.source() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_time_counts_from_the_newest_end_offset_that_was_reached() {
        let mut tracker = LagTracker::default();
        for (end, time_ms) in [(10, 100), (10, 200), (20, 300), (30, 400)] {
            tracker.record_source_end(end, time_ms);
        }
        tracker.record_local_end(15);
        assert_eq!(tracker.lag(1_000), (15, 800));
        tracker.record_local_end(30);
        assert_eq!(tracker.lag(1_000), (0, 0));
        assert_eq!((tracker.is_stale(9_000), tracker.lag(9_000)), (true, (0, 8_600)), "the source is silent");
        tracker.error = Some("the link is down".to_owned());
        assert_eq!(tracker.lag(1_000), (0, 600));
    }

    #[test]
    fn samples_are_bounded() {
        let mut tracker = LagTracker::default();
        (1..=10_000_u64).for_each(|end| tracker.record_source_end(end, end.cast_signed()));
        assert!(tracker.samples.len() <= MAX_SAMPLES);
        assert_eq!(tracker.lag(10_000), (10_000, 10_000));
    }
}
