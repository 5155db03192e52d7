//! In-memory time series of the last hour in 10-second steps. Used to detect trends and to draw charts
//! without an external monitoring system.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::metadata::image::MetadataImage;

/// Duration of one step, in milliseconds.
pub(super) const STEP_MS: i64 = 10_000;
/// Time after the end of a step until every broker has added its last sample.
const SAMPLE_DELAY_MS: i64 = 1_000;
/// Number of steps retained (one hour).
pub(super) const MAX_STEPS: usize = 360;
/// Maximum number of topics that are tracked, and likewise of groups. At the limit, entries that were idle
/// for the whole hour are evicted.
pub(super) const MAX_TRACKED_PER_KIND: usize = 1_000;
/// Maximum number of events retained.
const EVENTS_MAX: usize = 500;
/// Marks a step for which no sample was taken.
const NO_SAMPLE: u32 = u32::MAX;
/// Byte counts are stored in units of this size, so that the counts of a busy broker fit in a `u32`.
const BYTE_UNIT: u64 = 16;

/// Returns the unit in which the values of the named series are stored.
fn storage_unit(name: &str) -> u64 {
    if name.starts_with("bytes") { BYTE_UNIT } else { 1 }
}

/// The entity that a set of time series describes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeSeriesScope {
    /// All brokers together.
    Cluster,
    /// A topic.
    Topic(String),
    /// A consumer group.
    Group(String),
}

impl TimeSeriesScope {
    /// Returns the names of the series that are recorded for this scope.
    pub(super) fn series_names(&self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &["records_in", "bytes_in", "records_out", "bytes_out"],
            Self::Topic(_) => &["records_in", "bytes_in"],
            Self::Group(_) => &["written", "committed", "lag"],
        }
    }

    /// Returns the kind and name that identify this scope in RPCs between brokers.
    pub(crate) fn kind_and_name(&self) -> (&'static str, &str) {
        match self {
            Self::Cluster => ("cluster", ""),
            Self::Topic(name) => ("topic", name),
            Self::Group(name) => ("group", name),
        }
    }

    pub(crate) fn from_kind_and_name(kind: &str, name: String) -> Option<Self> {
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
pub struct TimeSeries {
    /// The name of the metric.
    pub name: String,
    /// The end of the newest step, as the number of steps since the Unix epoch.
    pub last_step: u64,
    /// One value per step, oldest first. `None` if no sample was taken in that step.
    pub counts: Vec<Option<u64>>,
}

/// An event on the timeline, such as a broker or a group member joining or leaving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineEvent {
    /// When the event was observed, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The id of the client involved; empty if there is none.
    pub client: String,
    /// A human-readable description of the event.
    pub text: String,
}

/// The series of one scope, interleaved: all values of a step are adjacent in `counts`.
#[derive(Debug, Default)]
struct InterleavedSeries {
    last_step: u64,
    counts: VecDeque<u32>,
}

/// The time series and events that this broker has recorded during the last hour.
#[derive(Debug, Default)]
pub(crate) struct TimeSeriesStore(Mutex<TimeSeriesState>);

#[derive(Debug, Default)]
pub(super) struct TimeSeriesState {
    by_scope: BTreeMap<TimeSeriesScope, InterleavedSeries>,
    /// The metadata image at the time of the previous sample.
    pub(super) previous_image: Option<Arc<MetadataImage>>,
    events: VecDeque<(TimeSeriesScope, TimelineEvent)>,
}

impl TimeSeriesStore {
    pub(super) fn lock(&self) -> MutexGuard<'_, TimeSeriesState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the series that this broker has recorded for `scope`.
    pub(crate) fn series(&self, scope: &TimeSeriesScope) -> Vec<TimeSeries> {
        let state = self.lock();
        let Some(stored) = state.by_scope.get(scope) else { return Vec::new() };
        let names = scope.series_names();
        let series = |(index, name): (usize, &&str)| {
            let values = stored.counts.iter().skip(index).step_by(names.len());
            let counts = values
                .map(|count| (*count != NO_SAMPLE).then_some(u64::from(*count) * storage_unit(name)))
                .collect();
            TimeSeries { name: (**name).to_owned(), last_step: stored.last_step, counts }
        };
        names.iter().enumerate().map(series).collect()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.lock().by_scope.values().map(|stored| stored.counts.capacity() * size_of::<u32>()).sum()
    }

    /// Returns the events of `scope`, oldest first.
    pub(crate) fn events(&self, scope: &TimeSeriesScope) -> Vec<TimelineEvent> {
        let state = self.lock();
        state.events.iter().filter(|(other, _)| other == scope).map(|(_, event)| event.clone()).collect()
    }
}

impl TimeSeriesState {
    /// Adds `counts` to the values of `step`. The last value of a group (its lag) is a gauge, so it replaces
    /// the stored value instead.
    pub(super) fn add(&mut self, scope: TimeSeriesScope, step: u64, counts: &[u64]) {
        let is_idle = counts.iter().all(|count| *count == 0);
        if !self.by_scope.contains_key(&scope) && (is_idle || !self.try_make_space(&scope, step)) {
            return;
        }
        let units: Vec<u64> = scope.series_names().iter().map(|name| storage_unit(name)).collect();
        let ends_with_gauge = matches!(scope, TimeSeriesScope::Group(_));
        let width = scope.series_names().len();
        let stored = self.by_scope.entry(scope).or_default();
        if stored.counts.is_empty() {
            stored.counts.reserve_exact(width * (MAX_STEPS + 1));
            stored.last_step = step.saturating_sub(1);
        }
        let missed = step.saturating_sub(stored.last_step);
        if missed > u64::try_from(MAX_STEPS).unwrap_or(u64::MAX) {
            stored.counts.clear();
            stored.last_step = step.saturating_sub(1);
        }
        while stored.last_step < step {
            stored.last_step += 1;
            let initial = if stored.last_step == step { 0 } else { NO_SAMPLE };
            stored.counts.extend(std::iter::repeat_n(initial, width));
        }
        let from = stored.counts.len().saturating_sub(width);
        let counts = counts.iter().zip(units).map(|(count, unit)| count.saturating_add(unit / 2) / unit);
        for (index, (slot, count)) in stored.counts.range_mut(from..).zip(counts).enumerate() {
            let count = u32::try_from(count).unwrap_or(NO_SAMPLE - 1);
            *slot = if ends_with_gauge && index + 1 == width {
                count
            } else {
                slot.saturating_add(count).min(NO_SAMPLE - 1)
            };
        }
        let excess = stored.counts.len().saturating_sub(width * MAX_STEPS);
        stored.counts.drain(..excess);
    }

    /// Returns true if another scope of this kind can be tracked. At the limit, evicts one that was idle for
    /// the whole hour, if there is one.
    fn try_make_space(&mut self, scope: &TimeSeriesScope, step: u64) -> bool {
        let is_same_kind =
            |other: &TimeSeriesScope| std::mem::discriminant(other) == std::mem::discriminant(scope);
        if self.by_scope.keys().filter(|other| is_same_kind(other)).count() < MAX_TRACKED_PER_KIND {
            return true;
        }
        let window_start = step.saturating_sub(u64::try_from(MAX_STEPS).unwrap_or(u64::MAX));
        let is_idle = |stored: &InterleavedSeries| {
            stored.last_step < window_start
                || stored.counts.iter().all(|count| matches!(*count, 0 | NO_SAMPLE))
        };
        let idle = self.by_scope.iter().find(|(other, stored)| is_same_kind(other) && is_idle(stored));
        let idle = idle.map(|(other, _)| other.clone());
        idle.is_some_and(|idle| self.by_scope.remove(&idle).is_some())
    }

    /// Drops the series of deleted topics and of all but these `groups`, which would take the places of new ones for an hour.
    pub(super) fn remove_unused(&mut self, image: &MetadataImage, groups: &BTreeSet<&str>) {
        self.by_scope.retain(|scope, _| match scope {
            TimeSeriesScope::Cluster => true,
            TimeSeriesScope::Topic(name) => image.topic(name).is_some(),
            TimeSeriesScope::Group(name) => groups.contains(name.as_str()),
        });
    }

    pub(super) fn record_event(&mut self, scope: TimeSeriesScope, event: TimelineEvent) {
        if self.events.len() >= EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((scope, event));
    }
}

impl TimeSeries {
    /// Removes the steps that brokers may still add to. A partly filled step would look like a drop in the rate.
    pub(super) fn without_open_steps(mut self, now_ms: i64) -> Self {
        let closed = u64::try_from(now_ms.saturating_sub(SAMPLE_DELAY_MS) / STEP_MS).unwrap_or(0);
        let open = usize::try_from(self.last_step.saturating_sub(closed)).unwrap_or(usize::MAX);
        self.counts.truncate(self.counts.len().saturating_sub(open));
        self.last_step = self.last_step.min(closed);
        self
    }
}

/// Sums the series that several brokers recorded for the same scope.
pub(super) fn sum_series(all: impl IntoIterator<Item = TimeSeries>) -> Vec<TimeSeries> {
    let mut sums: BTreeMap<String, BTreeMap<u64, u64>> = BTreeMap::new();
    let mut order = Vec::new();
    for TimeSeries { name, last_step, counts } in all {
        if !sums.contains_key(&name) {
            order.push(name.clone());
        }
        let first = last_step.saturating_sub(u64::try_from(counts.len()).unwrap_or(0));
        let sum = sums.entry(name).or_default();
        for (step, count) in (first + 1..).zip(counts) {
            if let Some(count) = count {
                *sum.entry(step).or_default() += count;
            }
        }
    }
    let last_step =
        sums.values().filter_map(|sum| sum.last_key_value()).map(|(step, _)| *step).max().unwrap_or(0);
    let first =
        sums.values().filter_map(|sum| sum.first_key_value()).map(|(step, _)| *step).min().unwrap_or(1);
    let first = first.max(last_step.saturating_sub(u64::try_from(MAX_STEPS).unwrap_or(0)) + 1);
    let series = |name: String| {
        let sum = sums.remove(&name).unwrap_or_default();
        TimeSeries {
            name,
            last_step,
            counts: (first..=last_step).map(|step| sum.get(&step).copied()).collect(),
        }
    };
    order.into_iter().map(series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_summed_and_gaps_are_preserved() {
        let store = TimeSeriesStore::default();
        let topic = || TimeSeriesScope::Topic("orders".into());
        store.lock().add(topic(), 9, &[0, 0]);
        assert!(store.series(&topic()).is_empty(), "an idle topic must not be tracked");
        for (step, count) in [(10, 1), (10, 2), (13, 4)] {
            store.lock().add(topic(), step, &[count, 100]);
        }
        let series = store.series(&topic());
        assert_eq!((series[0].name.as_str(), series[0].last_step), ("records_in", 13));
        assert_eq!(series[0].counts, [Some(3), None, None, Some(4)]);
        let other = TimeSeries { name: "records_in".into(), last_step: 12, counts: vec![Some(5), Some(6)] };
        let sums = sum_series(series.into_iter().chain([other]));
        assert_eq!(sums[0].counts, [Some(3), Some(5), Some(6), Some(4)]);
        for step in 14..1_000 {
            store.lock().add(topic(), step, &[1, 1]);
        }
        assert_eq!(store.series(&topic())[0].counts.len(), MAX_STEPS);
    }

    #[test]
    fn step_is_reported_only_when_complete() {
        let series =
            TimeSeries { name: "records_in".into(), last_step: 12, counts: vec![Some(400), Some(200)] };
        for (now_ms, last_step, steps) in
            [(105_000, 10, 0), (115_500, 11, 1), (120_100, 11, 1), (121_000, 12, 2)]
        {
            let reported = series.clone().without_open_steps(now_ms);
            assert_eq!(
                (reported.last_step, &reported.counts[..]),
                (last_step, &series.counts[..steps]),
                "{now_ms}"
            );
        }
    }

    #[test]
    fn group_lag_is_a_gauge_and_only_idle_scopes_are_evicted() {
        let store = TimeSeriesStore::default();
        for lag in [50, 70] {
            store.lock().add(TimeSeriesScope::Group("billing".into()), 5, &[10, 8, lag]);
        }
        let counts: Vec<_> = store
            .series(&TimeSeriesScope::Group("billing".into()))
            .into_iter()
            .map(|series| series.counts[0])
            .collect();
        assert_eq!(counts, [Some(20), Some(16), Some(70)]);
        for number in 0..MAX_TRACKED_PER_KIND + 5 {
            store.lock().add(TimeSeriesScope::Topic(number.to_string()), 5, &[1, 1]);
        }
        let extra_topic = |number: usize| TimeSeriesScope::Topic((MAX_TRACKED_PER_KIND + number).to_string());
        assert!(store.series(&extra_topic(1)).is_empty());
        store.lock().add(extra_topic(1), 400, &[1, 8_000_000_000]);
        let series = store.series(&extra_topic(1));
        assert_eq!(
            series[1].counts,
            [Some(8_000_000_000)],
            "a topic that was idle for an hour must be evicted"
        );
    }
}
