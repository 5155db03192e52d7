//! An approximate index from offset to append time (when the cluster received the record), using a few
//! hundred entries. A record's age is measured from its append time, because the timestamp in the record is
//! set by the producer and cannot be trusted.
//!
//! Records that were appended close together share a [`TimeBucket`]. Older buckets may span more time, so
//! every record's age is known to within 10%, and a continuously written log needs no more than a few hundred
//! buckets.

use crate::state::SegmentInfo;
use crate::taken::{SegmentTimes, Taken};

/// A bucket spans at most its age divided by this number.
const PARTS_OF_AGE: i64 = 10;
/// Maximum time span of a new bucket, in milliseconds.
const NEWEST_MS: i64 = 1_000;
/// Buckets are not merged while there are fewer than this many.
const FEW: usize = 64;
/// Offset bit that distinguishes buckets from segments in the file `segments.taken`. No segment has such a
/// large base offset.
const SPELL: u64 = 1 << 63;

/// A run of records that were appended close together: the first offset, and the range of their append times.
type Spell = (u64, Taken);

/// Maps offsets to approximate append times, using time buckets sorted by offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arrivals {
    spells: Vec<Spell>,
    /// Number of buckets that remained after the last merge.
    joined: usize,
}

impl Arrivals {
    /// Restores the index from the persisted buckets below offset `next_offset`. Records before the first
    /// bucket use the append times of their segment.
    pub(crate) fn open(recorded: &SegmentTimes, segments: &[SegmentInfo], next: u64) -> Self {
        let noted = recorded.range(SPELL..).map(|(first, taken)| (first ^ SPELL, *taken));
        let noted: Vec<Spell> = noted.filter(|(first, _)| *first < next).collect();
        let from = noted.first().map_or(next, |(first, _)| *first);
        let before = segments.iter().filter(|segment| segment.base.0 < from);
        let mut spells: Vec<Spell> =
            before.filter_map(|segment| Some((segment.base.0, segment.taken?))).chain(noted).collect();
        // The file is not rewritten on every flush, so extend the last bucket to the segment's last append
        // time.
        let latest = segments.last().and_then(|segment| segment.taken);
        if let (Some((_, last)), Some(latest)) = (spells.last_mut(), latest) {
            last.last_ms = last.last_ms.max(latest.last_ms);
        }
        Self { joined: spells.len(), spells }
    }

    /// Returns the segment times extended with the buckets, in the form that is stored in the file.
    pub(crate) fn with(&self, mut times: SegmentTimes) -> SegmentTimes {
        times.extend(self.spells.iter().map(|(first, taken)| (first | SPELL, *taken)));
        times
    }

    /// Records that the batch starting at `offset` was appended at `time_ms`.
    pub(crate) fn note(&mut self, offset: u64, time_ms: i64, log_start: u64) {
        match self.spells.last_mut() {
            Some((_, taken)) if time_ms < taken.first_ms.saturating_add(NEWEST_MS) => {
                *taken = taken.and(time_ms);
            }
            _ => self.spells.push((offset, Taken::at(time_ms))),
        }
        if self.spells.len() >= FEW.max(2 * self.joined) {
            self.join(time_ms, log_start);
        }
    }

    /// Returns the append time range of the record at `offset`, or `None` if it is unknown.
    pub(crate) fn of(&self, offset: u64) -> Option<Taken> {
        let behind = self.spells.partition_point(|(first, _)| *first <= offset);
        behind.checked_sub(1).and_then(|at| self.spells.get(at)).map(|(_, taken)| *taken)
    }

    /// Resets the buckets whose times came from a wrong clock to `now_ms`, the latest time at which their
    /// records can have been appended.
    pub(crate) fn correct(&mut self, is_wrong: impl Fn(Taken) -> bool, now_ms: i64) {
        let wrong = self.spells.iter_mut().filter(|(_, taken)| is_wrong(*taken));
        wrong.for_each(|(_, taken)| *taken = Taken::at(now_ms));
    }

    fn join(&mut self, now_ms: i64, log_start: u64) {
        let removed = self.spells.partition_point(|(first, _)| *first <= log_start).saturating_sub(1);
        self.spells.drain(..removed);
        let mut joined: Vec<Spell> = Vec::with_capacity(self.spells.len());
        for (first, taken) in self.spells.drain(..) {
            match joined.last_mut() {
                Some((_, before)) if may_join(*before, taken, now_ms) => *before = before.and(taken.last_ms),
                _ => joined.push((first, taken)),
            }
        }
        (self.joined, self.spells) = (joined.len(), joined);
    }
}

fn may_join(before: Taken, next: Taken, now_ms: i64) -> bool {
    let length = next.last_ms.saturating_sub(before.first_ms);
    length <= now_ms.saturating_sub(next.last_ms) / PARTS_OF_AGE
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
            taken: None,
            generation: 0,
        }
    }

    /// A record's age is known to within 10% however old it is, from a small number of buckets, including
    /// after a restart.
    #[test]
    fn the_age_of_every_record_is_known_to_a_tenth() {
        let (mut arrivals, mut time_ms) = (Arrivals::default(), 1_000_000_i64);
        let mut times = Vec::new();
        for offset in 0..60_000_u64 {
            // A busy hour, and then a quiet one.
            time_ms += if offset % 20_000 < 19_900 { 180 } else { 36_000 };
            times.push(time_ms);
            arrivals.note(offset, time_ms, 0);
        }
        assert!(arrivals.spells.len() < 400, "{} buckets", arrivals.spells.len());
        let again = Arrivals::open(&arrivals.with(SegmentTimes::new()), &[], 60_000);
        for (offset, came_ms) in (0..).zip(times) {
            let taken = again.of(offset).unwrap();
            assert!((taken.first_ms..=taken.last_ms).contains(&came_ms), "{offset}: {came_ms}, {taken:?}");
            let off = taken.last_ms - taken.first_ms;
            assert!(off <= ((time_ms - came_ms) / PARTS_OF_AGE).max(NEWEST_MS), "{offset}: {off}");
        }
    }

    #[test]
    fn what_is_not_in_the_file_came_by_the_last_known_time() {
        let mut arrivals = Arrivals::default();
        assert_eq!(arrivals.of(0), None);
        [(3, 5_000), (4, 9_000)].into_iter().for_each(|(offset, ms)| arrivals.note(offset, ms, 0));
        assert_eq!((arrivals.of(2), arrivals.of(3)), (None, Some(Taken::at(5_000))));
        let whole = Taken { first_ms: 1_000, last_ms: 20_000 };
        let segment = SegmentInfo { taken: Some(whole), ..segment() };
        let file = arrivals.with([(0, whole)].into());
        let again = Arrivals::open(&file, &[segment], 9);
        let behind = Taken { first_ms: 9_000, last_ms: 20_000 };
        assert_eq!(
            (again.of(2), again.of(3), again.of(8)),
            (Some(whole), Some(Taken::at(5_000)), Some(behind))
        );
        assert_eq!(
            Arrivals::open(&file, &[], 4).of(8),
            Some(Taken::at(5_000)),
            "buckets past the log end should be dropped"
        );
    }

    #[test]
    fn a_time_that_was_wrong_is_no_reason_to_give_records_up() {
        let mut arrivals = Arrivals::default();
        [(0, 5_000), (1, 90_000), (2, 8_000)].into_iter().for_each(|(at, ms)| arrivals.note(at, ms, 0));
        arrivals.correct(|taken| taken.last_ms > 50_000, 9_000);
        assert_eq!((arrivals.of(0), arrivals.of(1)), (Some(Taken::at(5_000)), Some(Taken::at(9_000))));
    }
}
