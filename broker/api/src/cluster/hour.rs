//! The last hour in steps of ten seconds, in memory: for trends, and for people who look without another program that keeps figures.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::metadata::image::MetadataImage;

/// Time of one step. Unit: ms.
pub(super) const STEP_MS: i64 = 10_000;
/// Time after the end of a step until every broker has added its last sample.
const SAMPLE_DELAY_MS: i64 = 1_000;
/// Steps that are kept: an hour.
pub(super) const STEPS: usize = 360;
/// Topics of which counts are kept, and groups. Those without any in the hour make room.
const KEPT_MAX: usize = 1_000;
/// Events that are kept.
const EVENTS_MAX: usize = 500;
/// A step in which nobody looked.
const UNKNOWN: u32 = u32::MAX;
/// Bytes are counted in so many, or a quick broker's would not fit.
const BYTES: u64 = 16;

/// How much each count of a number stands for.
fn unit(name: &str) -> u64 {
    if name.starts_with("bytes") { BYTES } else { 1 }
}

/// What is counted of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HourOf {
    /// All brokers together.
    Cluster,
    /// A topic.
    Topic(String),
    /// A consumer group.
    Group(String),
}

impl HourOf {
    /// Names of its numbers.
    pub(super) fn names(&self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &["records_in", "bytes_in", "records_out", "bytes_out"],
            Self::Topic(_) => &["records_in", "bytes_in"],
            Self::Group(_) => &["written", "committed", "lag"],
        }
    }

    /// How its kind is called between brokers, and its name.
    pub(super) fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Cluster => ("cluster", ""),
            Self::Topic(name) => ("topic", name),
            Self::Group(name) => ("group", name),
        }
    }

    pub(super) fn from_parts(kind: &str, name: String) -> Option<Self> {
        Some(match kind {
            "cluster" => Self::Cluster,
            "topic" => Self::Topic(name),
            "group" => Self::Group(name),
            _ => return None,
        })
    }
}

/// One number over the hour.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Series {
    /// What is counted.
    pub name: String,
    /// When the newest step ended, in steps since 1970.
    pub last: u64,
    /// Oldest first; `None` = nobody looked.
    pub counts: Vec<Option<u64>>,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// When it was seen. Unit: ms since 1970.
    pub time_ms: i64,
    /// The client that it is about; empty for none.
    pub client: String,
    /// What happened.
    pub text: String,
}

/// Counts of one thing: all its numbers of a step stand beside each other.
#[derive(Debug, Default)]
struct Counted {
    last: u64,
    counts: VecDeque<u32>,
}

/// What one broker keeps.
#[derive(Debug, Default)]
pub(crate) struct Hour(Mutex<Kept>);

#[derive(Debug, Default)]
pub(super) struct Kept {
    counted: BTreeMap<HourOf, Counted>,
    /// The metadata at the last look.
    pub(super) before: Option<Arc<MetadataImage>>,
    events: VecDeque<(HourOf, Event)>,
}

impl Hour {
    pub(super) fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The numbers of one thing as this broker counted them.
    pub(crate) fn series(&self, of: &HourOf) -> Vec<Series> {
        let kept = self.kept();
        let Some(counted) = kept.counted.get(of) else { return Vec::new() };
        let names = of.names();
        let series = |(at, name): (usize, &&str)| {
            let own = counted.counts.iter().skip(at).step_by(names.len());
            let counts =
                own.map(|count| (*count != UNKNOWN).then_some(u64::from(*count) * unit(name))).collect();
            Series { name: (**name).to_owned(), last: counted.last, counts }
        };
        names.iter().enumerate().map(series).collect()
    }

    /// What happened to one thing, oldest first.
    pub(crate) fn events(&self, of: &HourOf) -> Vec<Event> {
        let kept = self.kept();
        kept.events.iter().filter(|(known, _)| known == of).map(|(_, event)| event.clone()).collect()
    }
}

impl Kept {
    /// Adds to the numbers of a step. Of a group the last one is a level, which counts as it is.
    pub(super) fn add(&mut self, of: HourOf, step: u64, counts: &[u64]) {
        let is_idle = counts.iter().all(|count| *count == 0);
        if !self.counted.contains_key(&of) && (is_idle || !self.has_room(&of, step)) {
            return;
        }
        let units: Vec<u64> = of.names().iter().map(|name| unit(name)).collect();
        let is_level = matches!(of, HourOf::Group(_));
        let width = of.names().len();
        let counted = self.counted.entry(of).or_default();
        if counted.counts.is_empty() {
            counted.counts.reserve_exact(width * (STEPS + 1));
            counted.last = step.saturating_sub(1);
        }
        let missed = step.saturating_sub(counted.last);
        if missed > u64::try_from(STEPS).unwrap_or(u64::MAX) {
            counted.counts.clear();
            counted.last = step.saturating_sub(1);
        }
        while counted.last < step {
            counted.last += 1;
            let begun = if counted.last == step { 0 } else { UNKNOWN };
            counted.counts.extend(std::iter::repeat_n(begun, width));
        }
        let from = counted.counts.len().saturating_sub(width);
        let counts = counts.iter().zip(units).map(|(count, unit)| count.saturating_add(unit / 2) / unit);
        for (at, (place, count)) in counted.counts.range_mut(from..).zip(counts).enumerate() {
            let count = u32::try_from(count).unwrap_or(UNKNOWN - 1);
            *place = if is_level && at + 1 == width {
                count
            } else {
                place.saturating_add(count).min(UNKNOWN - 1)
            };
        }
        let too_many = counted.counts.len().saturating_sub(width * STEPS);
        counted.counts.drain(..too_many);
    }

    /// Room for one more, if something of its kind had nothing to count all the hour.
    fn has_room(&mut self, of: &HourOf, step: u64) -> bool {
        let same = |known: &HourOf| std::mem::discriminant(known) == std::mem::discriminant(of);
        if self.counted.keys().filter(|known| same(known)).count() < KEPT_MAX {
            return true;
        }
        let begin = step.saturating_sub(u64::try_from(STEPS).unwrap_or(u64::MAX));
        let is_idle = |counted: &Counted| {
            counted.last < begin || counted.counts.iter().all(|count| matches!(*count, 0 | UNKNOWN))
        };
        let idle = self.counted.iter().find(|(known, counted)| same(known) && is_idle(counted));
        let idle = idle.map(|(known, _)| known.clone());
        idle.is_some_and(|idle| self.counted.remove(&idle).is_some())
    }

    pub(super) fn happened(&mut self, of: HourOf, event: Event) {
        if self.events.len() >= EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((of, event));
    }
}

impl Series {
    /// Removes the steps that brokers may still add to. A partly filled step would look like a drop in the rate.
    pub(super) fn without_open_steps(mut self, now_ms: i64) -> Self {
        let closed = u64::try_from(now_ms.saturating_sub(SAMPLE_DELAY_MS) / STEP_MS).unwrap_or(0);
        let open = usize::try_from(self.last.saturating_sub(closed)).unwrap_or(usize::MAX);
        self.counts.truncate(self.counts.len().saturating_sub(open));
        self.last = self.last.min(closed);
        self
    }
}

/// Adds up what several brokers counted of the same thing.
pub(super) fn sum(all: impl IntoIterator<Item = Series>) -> Vec<Series> {
    let mut sums: BTreeMap<String, BTreeMap<u64, u64>> = BTreeMap::new();
    let mut order = Vec::new();
    for Series { name, last, counts } in all {
        if !sums.contains_key(&name) {
            order.push(name.clone());
        }
        let first = last.saturating_sub(u64::try_from(counts.len()).unwrap_or(0));
        let sum = sums.entry(name).or_default();
        for (step, count) in (first + 1..).zip(counts) {
            if let Some(count) = count {
                *sum.entry(step).or_default() += count;
            }
        }
    }
    let last = sums.values().filter_map(|sum| sum.last_key_value()).map(|(step, _)| *step).max().unwrap_or(0);
    let first =
        sums.values().filter_map(|sum| sum.first_key_value()).map(|(step, _)| *step).min().unwrap_or(1);
    let first = first.max(last.saturating_sub(u64::try_from(STEPS).unwrap_or(0)) + 1);
    let series = |name: String| {
        let sum = sums.remove(&name).unwrap_or_default();
        Series { name, last, counts: (first..=last).map(|step| sum.get(&step).copied()).collect() }
    };
    order.into_iter().map(series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_add_up_and_a_gap_stays_one() {
        let hour = Hour::default();
        let topic = || HourOf::Topic("orders".into());
        hour.kept().add(topic(), 9, &[0, 0]);
        assert!(hour.series(&topic()).is_empty(), "an idle topic must not be tracked");
        for (step, count) in [(10, 1), (10, 2), (13, 4)] {
            hour.kept().add(topic(), step, &[count, 100]);
        }
        let found = hour.series(&topic());
        assert_eq!((found[0].name.as_str(), found[0].last), ("records_in", 13));
        assert_eq!(found[0].counts, [Some(3), None, None, Some(4)]);
        let other = Series { name: "records_in".into(), last: 12, counts: vec![Some(5), Some(6)] };
        let sums = sum(found.into_iter().chain([other]));
        assert_eq!(sums[0].counts, [Some(3), Some(5), Some(6), Some(4)]);
        for step in 14..1_000 {
            hour.kept().add(topic(), step, &[1, 1]);
        }
        assert_eq!(hour.series(&topic())[0].counts.len(), STEPS);
    }

    #[test]
    fn a_step_is_reported_only_when_it_is_complete() {
        let series = Series { name: "records_in".into(), last: 12, counts: vec![Some(400), Some(200)] };
        for (now_ms, last, steps) in [(105_000, 10, 0), (115_500, 11, 1), (120_100, 11, 1), (121_000, 12, 2)]
        {
            let reported = series.clone().without_open_steps(now_ms);
            assert_eq!((reported.last, &reported.counts[..]), (last, &series.counts[..steps]), "{now_ms}");
        }
    }

    #[test]
    fn the_lag_of_a_group_is_a_level_and_the_busy_keep_their_place() {
        let hour = Hour::default();
        for lag in [50, 70] {
            hour.kept().add(HourOf::Group("billing".into()), 5, &[10, 8, lag]);
        }
        let counts: Vec<_> =
            hour.series(&HourOf::Group("billing".into())).into_iter().map(|one| one.counts[0]).collect();
        assert_eq!(counts, [Some(20), Some(16), Some(70)]);
        for number in 0..KEPT_MAX + 5 {
            hour.kept().add(HourOf::Topic(number.to_string()), 5, &[1, 1]);
        }
        let later = |number: usize| HourOf::Topic((KEPT_MAX + number).to_string());
        assert!(hour.series(&later(1)).is_empty());
        hour.kept().add(later(1), 400, &[1, 8_000_000_000]);
        let found = hour.series(&later(1));
        assert_eq!(
            found[1].counts,
            [Some(8_000_000_000)],
            "a topic that was idle for an hour must be evicted"
        );
    }
}
