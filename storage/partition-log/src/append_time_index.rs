//! An approximate index from offset to append time (when the cluster received the record), using a few
//! hundred entries. A record's age is measured from its append time, because the timestamp in the record is
//! set by the producer and cannot be trusted.
//!
//! Records that were appended close together share a [`TimeBucket`]. Older buckets may span more time, so
//! every record's age is known to within 10%, and a continuously written log needs no more than a few hundred
//! buckets.

use crate::segment_append_times::{AppendTimeRange, AppendTimesBySegment};
use crate::state_snapshot::SegmentInfo;

/// A bucket spans at most its age divided by this number.
const AGE_DIVISOR: i64 = 10;
/// Maximum time span of a new bucket, in milliseconds.
const NEW_BUCKET_SPAN_MS: i64 = 1_000;
/// Buckets are not merged while there are fewer than this many.
const MIN_BUCKETS_TO_MERGE: usize = 64;
/// Offset bit that distinguishes buckets from segments in the file `segments.taken`. No segment has such a
/// large base offset.
const BUCKET_FLAG: u64 = 1 << 63;

/// A run of records that were appended close together: the first offset, and the range of their append times.
type TimeBucket = (u64, AppendTimeRange);

/// Maps offsets to approximate append times, using time buckets sorted by offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppendTimeIndex {
    buckets: Vec<TimeBucket>,
    /// Number of buckets that remained after the last merge.
    len_after_merge: usize,
}

impl AppendTimeIndex {
    /// Restores the index from the persisted buckets below offset `next_offset`. Records before the first
    /// bucket use the append times of their segment.
    pub(crate) fn open(persisted: &AppendTimesBySegment, segments: &[SegmentInfo], next_offset: u64) -> Self {
        let stored =
            persisted.range(BUCKET_FLAG..).map(|(first, append_times)| (first ^ BUCKET_FLAG, *append_times));
        let stored: Vec<TimeBucket> = stored.filter(|(first, _)| *first < next_offset).collect();
        let first_offset = stored.first().map_or(next_offset, |(first, _)| *first);
        let earlier_segments = segments.iter().filter(|segment| segment.base.0 < first_offset);
        let mut buckets: Vec<TimeBucket> = earlier_segments
            .filter_map(|segment| Some((segment.base.0, segment.append_times?)))
            .chain(stored)
            .collect();
        // The file is not rewritten on every flush, so extend the last bucket to the segment's last append
        // time.
        let latest = segments.last().and_then(|segment| segment.append_times);
        if let (Some((_, last)), Some(latest)) = (buckets.last_mut(), latest) {
            last.last_ms = last.last_ms.max(latest.last_ms);
        }
        Self { len_after_merge: buckets.len(), buckets }
    }

    /// Returns the segment times extended with the buckets, in the form that is stored in the file.
    pub(crate) fn with_segment_times(&self, mut times: AppendTimesBySegment) -> AppendTimesBySegment {
        times.extend(self.buckets.iter().map(|(first, append_times)| (first | BUCKET_FLAG, *append_times)));
        times
    }

    /// Records that the batch starting at `offset` was appended at `time_ms`.
    pub(crate) fn record(&mut self, offset: u64, time_ms: i64, log_start: u64) {
        match self.buckets.last_mut() {
            Some((_, append_times)) if time_ms < append_times.first_ms.saturating_add(NEW_BUCKET_SPAN_MS) => {
                *append_times = append_times.extended_to(time_ms);
            }
            _ => self.buckets.push((offset, AppendTimeRange::at(time_ms))),
        }
        if self.buckets.len() >= MIN_BUCKETS_TO_MERGE.max(2 * self.len_after_merge) {
            self.merge_buckets(time_ms, log_start);
        }
    }

    /// Returns the append time range of the record at `offset`, or `None` if it is unknown.
    pub(crate) fn lookup(&self, offset: u64) -> Option<AppendTimeRange> {
        let after = self.buckets.partition_point(|(first, _)| *first <= offset);
        after.checked_sub(1).and_then(|index| self.buckets.get(index)).map(|(_, append_times)| *append_times)
    }

    /// Resets the buckets whose times came from a wrong clock to `now_ms`, the latest time at which their
    /// records can have been appended.
    pub(crate) fn correct_wrong_times(&mut self, is_wrong: impl Fn(AppendTimeRange) -> bool, now_ms: i64) {
        let wrong = self.buckets.iter_mut().filter(|(_, append_times)| is_wrong(*append_times));
        wrong.for_each(|(_, append_times)| *append_times = AppendTimeRange::at(now_ms));
    }

    fn merge_buckets(&mut self, now_ms: i64, log_start: u64) {
        let removed = self.buckets.partition_point(|(first, _)| *first <= log_start).saturating_sub(1);
        self.buckets.drain(..removed);
        let mut merged: Vec<TimeBucket> = Vec::with_capacity(self.buckets.len());
        for (first, append_times) in self.buckets.drain(..) {
            match merged.last_mut() {
                Some((_, previous)) if can_merge(*previous, append_times, now_ms) => {
                    *previous = previous.extended_to(append_times.last_ms)
                }
                _ => merged.push((first, append_times)),
            }
        }
        (self.len_after_merge, self.buckets) = (merged.len(), merged);
    }
}

fn can_merge(previous: AppendTimeRange, next: AppendTimeRange, now_ms: i64) -> bool {
    let span_ms = next.last_ms.saturating_sub(previous.first_ms);
    span_ms <= now_ms.saturating_sub(next.last_ms) / AGE_DIVISOR
}

#[cfg(test)]
mod tests {
    use wire::ids::Offset;

    use super::*;

    fn segment() -> SegmentInfo {
        SegmentInfo {
            base: Offset(0),
            next: Offset(9),
            len: 70,
            max_timestamp: 5,
            crc: 6,
            index_entries: 1,
            index_crc: 7,
            time_index_crc: 8,
            append_times: None,
            generation: 0,
        }
    }

    /// A record's age is known to within 10% however old it is, from a small number of buckets, including
    /// after a restart.
    #[test]
    fn record_age_is_accurate_to_ten_percent() {
        let (mut index, mut time_ms) = (AppendTimeIndex::default(), 1_000_000_i64);
        let mut times = Vec::new();
        for offset in 0..60_000_u64 {
            // A busy hour, and then a quiet one.
            time_ms += if offset % 20_000 < 19_900 { 180 } else { 36_000 };
            times.push(time_ms);
            index.record(offset, time_ms, 0);
        }
        assert!(index.buckets.len() < 400, "{} buckets", index.buckets.len());
        let restored =
            AppendTimeIndex::open(&index.with_segment_times(AppendTimesBySegment::new()), &[], 60_000);
        for (offset, appended_ms) in (0..).zip(times) {
            let append_times = restored.lookup(offset).unwrap();
            assert!(
                (append_times.first_ms..=append_times.last_ms).contains(&appended_ms),
                "{offset}: {appended_ms}, {append_times:?}"
            );
            let error_ms = append_times.last_ms - append_times.first_ms;
            assert!(
                error_ms <= ((time_ms - appended_ms) / AGE_DIVISOR).max(NEW_BUCKET_SPAN_MS),
                "{offset}: {error_ms}"
            );
        }
    }

    #[test]
    fn unpersisted_records_use_the_last_known_append_time() {
        let mut index = AppendTimeIndex::default();
        assert_eq!(index.lookup(0), None);
        [(3, 5_000), (4, 9_000)].into_iter().for_each(|(offset, ms)| index.record(offset, ms, 0));
        assert_eq!((index.lookup(2), index.lookup(3)), (None, Some(AppendTimeRange::at(5_000))));
        let segment_times = AppendTimeRange { first_ms: 1_000, last_ms: 20_000 };
        let segment = SegmentInfo { append_times: Some(segment_times), ..segment() };
        let file = index.with_segment_times([(0, segment_times)].into());
        let restored = AppendTimeIndex::open(&file, &[segment], 9);
        let extended = AppendTimeRange { first_ms: 9_000, last_ms: 20_000 };
        assert_eq!(
            (restored.lookup(2), restored.lookup(3), restored.lookup(8)),
            (Some(segment_times), Some(AppendTimeRange::at(5_000)), Some(extended))
        );
        assert_eq!(
            AppendTimeIndex::open(&file, &[], 4).lookup(8),
            Some(AppendTimeRange::at(5_000)),
            "buckets past the log end should be dropped"
        );
    }

    #[test]
    fn wrong_append_times_are_reset_to_now() {
        let mut index = AppendTimeIndex::default();
        [(0, 5_000), (1, 90_000), (2, 8_000)]
            .into_iter()
            .for_each(|(offset, ms)| index.record(offset, ms, 0));
        index.correct_wrong_times(|append_times| append_times.last_ms > 50_000, 9_000);
        assert_eq!(
            (index.lookup(0), index.lookup(1)),
            (Some(AppendTimeRange::at(5_000)), Some(AppendTimeRange::at(9_000)))
        );
    }
}
