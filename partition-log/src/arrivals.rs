//! When the cluster took each record, as closely as a few hundred numbers can tell. Where a record's age counts, this is its time:
//! the one in the record is its producer's word.
//!
//! Records that came one soon after the other share a [`Spell`]. The older a spell is, the longer it may be, so that the age of every
//! record is known to a tenth, and a log that is written all the time has no more than some hundred spells.

use crate::state::SegmentInfo;
use crate::taken::{SegmentTimes, Taken};

/// A spell lasts no longer than its age divided by this.
const PARTS_OF_AGE: i64 = 10;
/// The newest ones last up to this. Unit: ms.
const NEWEST_MS: i64 = 1_000;
/// So few are not worth a look whether some can be joined.
const FEW: usize = 64;
/// Marks spells in the file `segments.taken`: no segment begins at such an offset.
const SPELL: u64 = 1 << 63;

/// Records that came one soon after the other: the first offset, and the times of their entries.
type Spell = (u64, Taken);

/// The spells of a log, by offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arrivals {
    spells: Vec<Spell>,
    /// How many there were when the last ones were joined.
    joined: usize,
}

impl Arrivals {
    /// Goes on from what the file has of the records below `next`. Of others it is known when those of their segment came.
    pub(crate) fn open(recorded: &SegmentTimes, segments: &[SegmentInfo], next: u64) -> Self {
        let noted = recorded.range(SPELL..).map(|(first, taken)| (first ^ SPELL, *taken));
        let noted: Vec<Spell> = noted.filter(|(first, _)| *first < next).collect();
        let from = noted.first().map_or(next, |(first, _)| *first);
        let before = segments.iter().filter(|segment| segment.base.0 < from);
        let mut spells: Vec<Spell> =
            before.filter_map(|segment| Some((segment.base.0, segment.taken?))).chain(noted).collect();
        // The file is not written at every flush.
        let latest = segments.last().and_then(|segment| segment.taken);
        if let (Some((_, last)), Some(latest)) = (spells.last_mut(), latest) {
            last.last_ms = last.last_ms.max(latest.last_ms);
        }
        Self { joined: spells.len(), spells }
    }

    /// The times of segments and the spells, as the file has them.
    pub(crate) fn with(&self, mut times: SegmentTimes) -> SegmentTimes {
        times.extend(self.spells.iter().map(|(first, taken)| (first | SPELL, *taken)));
        times
    }

    /// Records from this offset on came at this time.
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

    /// When the record came; `None` if nobody knows.
    pub(crate) fn of(&self, offset: u64) -> Option<Taken> {
        let behind = self.spells.partition_point(|(first, _)| *first <= offset);
        behind.checked_sub(1).and_then(|at| self.spells.get(at)).map(|(_, taken)| *taken)
    }

    /// Sets times right that a wrong clock gave: the records came by now.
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

    /// Goal: a record's age is known to a tenth however long ago it came, from few numbers, also after a restart.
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
