//! Pure functions that compute how far time and size retention should advance the log start offset.
//!
//! A segment's age is that of its newest record, measured from its append time.

use wire::ids::Offset;

use crate::LogConfig;
use crate::state::SegmentInfo;
use crate::taken::Taken;

/// An append time further than this in the future must have come from a wrong clock. This must exceed the
/// margin that is added to persisted append times.
pub(crate) const AHEAD_MAX_MS: i64 = 60 * 60 * 1000;
/// A segment without a recorded append time is kept for at least the retention time divided by this number.
const GRACE_PART: i64 = 8;

/// Returns the offset below which segments may be deleted: the end of the leading run of segments that are
/// too old or exceed the size limit. Time retention may delete the active segment, but size retention may
/// not. If `now_ms` is `None`, only size retention applies.
pub(crate) fn target(segments: &[SegmentInfo], config: &LogConfig, now_ms: Option<i64>) -> Option<Offset> {
    now_ms.and_then(|now_ms| by_time(segments, config, now_ms)).max(by_size(segments, config))
}

fn by_time(segments: &[SegmentInfo], config: &LogConfig, now_ms: i64) -> Option<Offset> {
    let oldest_kept = now_ms.saturating_sub(as_ms(config.retention_ms?));
    let is_old = |segment: &&SegmentInfo| segment.taken.is_some_and(|taken| taken.last_ms < oldest_kept);
    segments.iter().take_while(is_old).last().map(|segment| segment.next)
}

fn as_ms(retention_ms: u64) -> i64 {
    i64::try_from(retention_ms).unwrap_or(i64::MAX)
}

/// Estimates append times for the segments whose times are missing or wrong, and returns them by base offset.
///
/// The best available guess is the producer's timestamp on the newest record. It is clamped so that every
/// segment keeps at least part of its retention time, is never older than the preceding segment, and is never
/// newer than a later segment whose time is known.
pub(crate) fn estimates(
    segments: &[SegmentInfo],
    retention_ms: Option<u64>,
    now_ms: i64,
    is_wrong: impl Fn(Taken) -> bool,
) -> Vec<(Offset, Taken)> {
    let oldest = retention_ms.map_or(now_ms, |retention_ms| {
        let retention = as_ms(retention_ms);
        now_ms.saturating_sub(retention - retention / GRACE_PART)
    });
    let known = |segment: &SegmentInfo| segment.taken.filter(|taken| !is_wrong(*taken));
    let mut latest = now_ms;
    let mut bounds: Vec<i64> = Vec::with_capacity(segments.len());
    for segment in segments.iter().rev() {
        bounds.push(latest);
        latest = known(segment).map_or(latest, |taken| latest.min(taken.first_ms));
    }
    let mut before = i64::MIN;
    let mut found = Vec::new();
    for (segment, latest) in
        segments.iter().zip(bounds.into_iter().rev()).filter(|(segment, _)| segment.len > 0)
    {
        let taken = known(segment).unwrap_or_else(|| {
            let taken = match segment.taken {
                Some(wrong) => Taken { first_ms: wrong.first_ms.min(latest), last_ms: latest },
                None => Taken::at(segment.max_timestamp.clamp(oldest, now_ms).max(before).min(latest)),
            };
            found.push((segment.base, taken));
            taken
        });
        before = before.max(taken.last_ms);
    }
    found
}

/// Deletes a segment only if the remaining segments still total at least `retention_bytes`.
fn by_size(segments: &[SegmentInfo], config: &LogConfig) -> Option<Offset> {
    let wanted = config.retention_bytes?;
    let (_, sealed) = segments.split_last()?;
    let mut left: u64 = segments.iter().map(|segment| segment.len).sum();
    let mut found = None;
    for segment in sealed {
        left -= segment.len;
        if left < wanted {
            break;
        }
        found = Some(segment.next);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds segments of ten records and 100 bytes with the given append times. The producer timestamps are
    /// arbitrary.
    fn segments(taken: &[Option<i64>]) -> Vec<SegmentInfo> {
        let one = |(n, taken): (u64, &Option<i64>)| SegmentInfo {
            base: Offset(10 * n),
            next: Offset(10 * n + 10),
            len: 100,
            max_timestamp: if n.is_multiple_of(2) { i64::MAX } else { -1 },
            crc: 0,
            index_entries: 0,
            index_crc: 0,
            time_index_crc: 0,
            taken: taken.map(Taken::at),
            generation: 0,
        };
        (0..).zip(taken).map(one).collect()
    }

    fn ask(retention_ms: Option<u64>, retention_bytes: Option<u64>, taken: &[i64]) -> Option<u64> {
        let config = LogConfig { retention_ms, retention_bytes, ..LogConfig::default() };
        let taken: Vec<_> = taken.iter().copied().map(Some).collect();
        target(&segments(&taken), &config, Some(1000)).map(|offset| offset.0)
    }

    #[test]
    fn only_the_oldest_run_of_old_segments_goes() {
        assert_eq!(ask(Some(100), None, &[800, 899, 950, 700]), Some(20));
        assert_eq!(ask(Some(100), None, &[900, 800]), None);
        assert_eq!(ask(Some(100), None, &[800, 850]), Some(20));
        assert_eq!(ask(Some(u64::MAX), None, &[800]), None);
    }

    #[test]
    fn size_keeps_at_least_what_was_asked_for() {
        assert_eq!(ask(None, Some(200), &[0, 0, 0, 0]), Some(20));
        assert_eq!(ask(None, Some(201), &[0, 0, 0, 0]), Some(10));
        assert_eq!(ask(None, Some(0), &[0, 0, 0, 0]), Some(30));
        assert_eq!(ask(None, Some(1000), &[0, 0]), None);
        assert_eq!(ask(None, Some(0), &[]), None);
    }

    #[test]
    fn the_stricter_of_both_holds() {
        assert_eq!(ask(Some(100), Some(100), &[800, 950, 950]), Some(20));
        assert_eq!(ask(None, None, &[0]), None);
    }

    #[test]
    fn without_a_time_only_the_size_counts() {
        let config = LogConfig { retention_ms: Some(1), retention_bytes: Some(200), ..LogConfig::default() };
        assert_eq!(target(&segments(&[Some(0); 3]), &config, None), Some(Offset(10)));
        assert_eq!(target(&segments(&[None; 1]), &config, Some(i64::MAX)), None);
    }

    fn estimated(segments: &[SegmentInfo], retention_ms: Option<u64>) -> Vec<(u64, i64)> {
        let is_wrong = |taken: Taken| taken.last_ms > 10_000_000 + AHEAD_MAX_MS;
        let found = estimates(segments, retention_ms, 10_000_000, is_wrong);
        found.into_iter().map(|(base, taken)| (base.0, taken.last_ms)).collect()
    }

    #[test]
    fn segments_without_a_time_stay_for_a_while_and_not_for_ever() {
        // The newest record of odd segments is from 1969, that of even ones from the far future.
        let unknown = segments(&[None, None, Some(9_500_000)]);
        assert_eq!(estimated(&unknown, Some(800_000)), [(0, 9_500_000), (10, 9_500_000)]);
        assert_eq!(estimated(&unknown, None), [(0, 9_500_000), (10, 9_500_000)]);
        let mut honest = segments(&[None; 2]);
        (honest[0].max_timestamp, honest[1].max_timestamp) = (9_400_000, 9_900_000);
        assert_eq!(estimated(&honest, Some(800_000)), [(0, 9_400_000), (10, 9_900_000)]);
    }

    #[test]
    fn old_records_that_came_last_make_nothing_before_them_older() {
        let mut imported = segments(&[None; 3]);
        (imported[0].max_timestamp, imported[1].max_timestamp) = (9_900_000, -1);
        (imported[2].max_timestamp, imported[2].len) = (i64::MIN, 0);
        assert_eq!(estimated(&imported, Some(800_000)), [(0, 9_900_000), (10, 9_900_000)]);
    }

    #[test]
    fn a_time_that_a_wrong_clock_gave_is_taken_back() {
        let wrong = segments(&[Some(5), Some(99_000_000), Some(10_000_100)]);
        assert_eq!(estimated(&wrong, Some(100)), [(10, 10_000_000)]);
    }
}
