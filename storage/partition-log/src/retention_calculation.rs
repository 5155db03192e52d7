//! Pure functions that compute how far time and size retention should advance a start offset.
//!
//! A segment's age is that of its newest record, measured from its append time.

use wire::ids::Offset;

use crate::config::RetentionLimits;
use crate::remote_segment_list::RemoteSegment;
use crate::segment_append_times::AppendTimeRange;
use crate::state_snapshot::SegmentInfo;

/// An append time further than this in the future must have come from a wrong clock. This must exceed the
/// margin that is added to persisted append times.
pub(crate) const MAX_FUTURE_SKEW_MS: i64 = 60 * 60 * 1000;
/// A segment without a recorded append time is kept for at least the retention time divided by this number.
const GRACE_DIVISOR: i64 = 8;

/// A local or remote segment, which retention deletes as a whole.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionUnit {
    pub(crate) next: Offset,
    pub(crate) size_bytes: u64,
    pub(crate) append_times: Option<AppendTimeRange>,
}

impl From<&SegmentInfo> for RetentionUnit {
    fn from(segment: &SegmentInfo) -> Self {
        Self { next: segment.next, size_bytes: segment.len, append_times: segment.append_times }
    }
}

impl From<&RemoteSegment> for RetentionUnit {
    fn from(segment: &RemoteSegment) -> Self {
        Self { next: segment.next, size_bytes: segment.size_bytes, append_times: Some(segment.append_times) }
    }
}

/// Returns the offset below which segments may be deleted: the end of the leading run of segments that are
/// too old or exceed the size limit. Time retention may delete the last segment, but size retention may
/// not. If `now_ms` is `None`, only size retention applies.
pub(crate) fn target_start(
    segments: impl Iterator<Item = RetentionUnit> + Clone,
    total_bytes: u64,
    limits: RetentionLimits,
    now_ms: Option<i64>,
) -> Option<Offset> {
    let oldest_kept = now_ms.zip(limits.age_ms).map(|(now_ms, age_ms)| now_ms.saturating_sub(as_ms(age_ms)));
    let by_time = oldest_kept.and_then(|oldest_kept| target_by_time(segments.clone(), oldest_kept));
    by_time.max(limits.size_bytes.and_then(|limit| target_by_size(segments, total_bytes, limit)))
}

fn target_by_time(segments: impl Iterator<Item = RetentionUnit>, oldest_kept: i64) -> Option<Offset> {
    let is_old = |segment: &RetentionUnit| {
        segment.append_times.is_some_and(|append_times| append_times.last_ms < oldest_kept)
    };
    segments.take_while(is_old).last().map(|segment| segment.next)
}

fn as_ms(retention_ms: u64) -> i64 {
    i64::try_from(retention_ms).unwrap_or(i64::MAX)
}

/// Estimates append times for the segments whose times are missing or wrong, and returns them by base offset.
///
/// The best available guess is the producer's timestamp on the newest record. It is clamped so that every
/// segment keeps at least part of its retention time, is never older than the preceding segment, and is never
/// newer than a later segment whose time is known.
pub(crate) fn estimate_append_times(
    segments: &[SegmentInfo],
    retention_ms: Option<u64>,
    now_ms: i64,
    is_wrong: impl Fn(AppendTimeRange) -> bool,
) -> Vec<(Offset, AppendTimeRange)> {
    let oldest = retention_ms.map_or(now_ms, |retention_ms| {
        let retention = as_ms(retention_ms);
        now_ms.saturating_sub(retention - retention / GRACE_DIVISOR)
    });
    let known = |segment: &SegmentInfo| segment.append_times.filter(|append_times| !is_wrong(*append_times));
    let mut latest = now_ms;
    let mut bounds: Vec<i64> = Vec::with_capacity(segments.len());
    for segment in segments.iter().rev() {
        bounds.push(latest);
        latest = known(segment).map_or(latest, |append_times| latest.min(append_times.first_ms));
    }
    let mut previous_ms = i64::MIN;
    let mut result = Vec::new();
    for (segment, latest) in
        segments.iter().zip(bounds.into_iter().rev()).filter(|(segment, _)| segment.len > 0)
    {
        let append_times = known(segment).unwrap_or_else(|| {
            let append_times = match segment.append_times {
                Some(wrong) => AppendTimeRange { first_ms: wrong.first_ms.min(latest), last_ms: latest },
                None => AppendTimeRange::at(
                    segment.max_timestamp.clamp(oldest, now_ms).max(previous_ms).min(latest),
                ),
            };
            result.push((segment.base, append_times));
            append_times
        });
        previous_ms = previous_ms.max(append_times.last_ms);
    }
    result
}

/// Deletes a segment only if the remaining segments still total at least `limit`.
fn target_by_size(
    segments: impl Iterator<Item = RetentionUnit>,
    total_bytes: u64,
    limit: u64,
) -> Option<Offset> {
    let (mut segments, mut remaining, mut result) = (segments.peekable(), total_bytes, None);
    while let Some(segment) = segments.next() {
        remaining = remaining.saturating_sub(segment.size_bytes);
        if remaining < limit || segments.peek().is_none() {
            break;
        }
        result = Some(segment.next);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogConfig;

    fn target_log_start(segments: &[SegmentInfo], config: &LogConfig, now_ms: Option<i64>) -> Option<Offset> {
        let total_bytes = segments.iter().map(|segment| segment.len).sum();
        target_start(segments.iter().map(RetentionUnit::from), total_bytes, config.retention(), now_ms)
    }

    /// Builds segments of ten records and 100 bytes with the given append times. The producer timestamps are
    /// arbitrary.
    fn segments(append_times: &[Option<i64>]) -> Vec<SegmentInfo> {
        let make_segment = |(n, append_times): (u64, &Option<i64>)| SegmentInfo {
            base: Offset(10 * n),
            next: Offset(10 * n + 10),
            len: 100,
            max_timestamp: if n.is_multiple_of(2) { i64::MAX } else { -1 },
            crc: 0,
            index_entries: 0,
            index_crc: 0,
            time_index_crc: 0,
            append_times: append_times.map(AppendTimeRange::at),
            generation: 0,
        };
        (0..).zip(append_times).map(make_segment).collect()
    }

    fn target_for(
        retention_ms: Option<u64>,
        retention_bytes: Option<u64>,
        append_times: &[i64],
    ) -> Option<u64> {
        let config = LogConfig { retention_ms, retention_bytes, ..LogConfig::default() };
        let append_times: Vec<_> = append_times.iter().copied().map(Some).collect();
        target_log_start(&segments(&append_times), &config, Some(1000)).map(|offset| offset.0)
    }

    #[test]
    fn time_retention_deletes_only_leading_expired_segments() {
        assert_eq!(target_for(Some(100), None, &[800, 899, 950, 700]), Some(20));
        assert_eq!(target_for(Some(100), None, &[900, 800]), None);
        assert_eq!(target_for(Some(100), None, &[800, 850]), Some(20));
        assert_eq!(target_for(Some(u64::MAX), None, &[800]), None);
    }

    #[test]
    fn size_retention_keeps_at_least_retention_bytes() {
        assert_eq!(target_for(None, Some(200), &[0, 0, 0, 0]), Some(20));
        assert_eq!(target_for(None, Some(201), &[0, 0, 0, 0]), Some(10));
        assert_eq!(target_for(None, Some(0), &[0, 0, 0, 0]), Some(30));
        assert_eq!(target_for(None, Some(1000), &[0, 0]), None);
        assert_eq!(target_for(None, Some(0), &[]), None);
    }

    #[test]
    fn stricter_of_time_and_size_retention_applies() {
        assert_eq!(target_for(Some(100), Some(100), &[800, 950, 950]), Some(20));
        assert_eq!(target_for(None, None, &[0]), None);
    }

    #[test]
    fn only_size_retention_applies_without_a_time() {
        let config = LogConfig { retention_ms: Some(1), retention_bytes: Some(200), ..LogConfig::default() };
        assert_eq!(target_log_start(&segments(&[Some(0); 3]), &config, None), Some(Offset(10)));
        assert_eq!(target_log_start(&segments(&[None; 1]), &config, Some(i64::MAX)), None);
    }

    fn estimated(segments: &[SegmentInfo], retention_ms: Option<u64>) -> Vec<(u64, i64)> {
        let is_wrong = |append_times: AppendTimeRange| append_times.last_ms > 10_000_000 + MAX_FUTURE_SKEW_MS;
        let found = estimate_append_times(segments, retention_ms, 10_000_000, is_wrong);
        found.into_iter().map(|(base, append_times)| (base.0, append_times.last_ms)).collect()
    }

    #[test]
    fn missing_append_times_get_bounded_estimates() {
        // The newest record of odd segments is from 1969, that of even ones from the far future.
        let unknown = segments(&[None, None, Some(9_500_000)]);
        assert_eq!(estimated(&unknown, Some(800_000)), [(0, 9_500_000), (10, 9_500_000)]);
        assert_eq!(estimated(&unknown, None), [(0, 9_500_000), (10, 9_500_000)]);
        let mut plausible = segments(&[None; 2]);
        (plausible[0].max_timestamp, plausible[1].max_timestamp) = (9_400_000, 9_900_000);
        assert_eq!(estimated(&plausible, Some(800_000)), [(0, 9_400_000), (10, 9_900_000)]);
    }

    #[test]
    fn estimate_is_not_older_than_preceding_segment() {
        let mut imported = segments(&[None; 3]);
        (imported[0].max_timestamp, imported[1].max_timestamp) = (9_900_000, -1);
        (imported[2].max_timestamp, imported[2].len) = (i64::MIN, 0);
        assert_eq!(estimated(&imported, Some(800_000)), [(0, 9_900_000), (10, 9_900_000)]);
    }

    #[test]
    fn future_append_time_is_corrected() {
        let wrong = segments(&[Some(5), Some(99_000_000), Some(10_000_100)]);
        assert_eq!(estimated(&wrong, Some(100)), [(10, 10_000_000)]);
    }
}
