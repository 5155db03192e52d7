//! In-memory time series of the last hour in 10-second steps. Used to detect trends and to draw charts
//! without an external monitoring system.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::metadata::image::MetadataImage;

/// Duration of one step, in milliseconds.
pub(super) const STEP_MS: i64 = 10_000;
/// Time after the end of a step until every broker has added its last sample.
const SAMPLE_DELAY_MS: i64 = 1_000;
/// Number of steps retained (one hour).
pub(super) const STEPS: usize = 360;
/// Maximum number of topics that are tracked, and likewise of groups. At the limit, entries that were idle
/// for the whole hour are evicted.
const KEPT_MAX: usize = 1_000;
/// Maximum number of events retained.
const EVENTS_MAX: usize = 500;
/// Marks a step for which no sample was taken.
const UNKNOWN: u32 = u32::MAX;
/// Byte counts are stored in units of this size, so that the counts of a busy broker fit in a `u32`.
const BYTES: u64 = 16;

/// Returns the unit in which the values of the named series are stored.
fn unit(name: &str) -> u64 {
    if name.starts_with("bytes") { BYTES } else { 1 }
}

/// The entity that a set of time series describes.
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
    /// Returns the names of the series that are recorded for this scope.
    pub(super) fn names(&self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &["records_in", "bytes_in", "records_out", "bytes_out"],
            Self::Topic(_) => &["records_in", "bytes_in"],
            Self::Group(_) => &["written", "committed", "lag"],
        }
    }

    /// Returns the kind and name that identify this scope in RPCs between brokers.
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

/// The values of one metric over the last hour.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Series {
    /// The name of the metric.
    pub name: String,
    /// The end of the newest step, as the number of steps since the Unix epoch.
    pub last: u64,
    /// One value per step, oldest first. `None` if no sample was taken in that step.
    pub counts: Vec<Option<u64>>,
}

/// An event on the timeline, such as a broker or a group member joining or leaving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// When the event was observed, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The id of the client involved; empty if there is none.
    pub client: String,
    /// A human-readable description of the event.
    pub text: String,
}

/// The series of one scope, interleaved: all values of a step are adjacent in `counts`.
#[derive(Debug, Default)]
struct Counted {
    last: u64,
    counts: VecDeque<u32>,
}

/// The time series and events that this broker has recorded during the last hour.
#[derive(Debug, Default)]
pub(crate) struct Hour(Mutex<Kept>);

#[derive(Debug, Default)]
pub(super) struct Kept {
    counted: BTreeMap<HourOf, Counted>,
    /// The metadata image at the time of the previous sample.
    pub(super) before: Option<Arc<MetadataImage>>,
    events: VecDeque<(HourOf, Event)>,
}

impl Hour {
    pub(super) fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the series that this broker has recorded for `scope`.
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

    /// Returns the events of `scope`, oldest first.
    pub(crate) fn events(&self, of: &HourOf) -> Vec<Event> {
        let kept = self.kept();
        kept.events.iter().filter(|(known, _)| known == of).map(|(_, event)| event.clone()).collect()
    }
}

impl Kept {
    /// Adds `counts` to the values of `step`. The last value of a group (its lag) is a gauge, so it replaces
    /// the stored value instead.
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

    /// Returns true if another scope of this kind can be tracked. At the limit, evicts one that was idle for
    /// the whole hour, if there is one.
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

/// Sums the series that several brokers recorded for the same scope.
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
