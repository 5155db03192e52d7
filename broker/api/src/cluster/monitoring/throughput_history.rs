//! Throughput samples of the last ten minutes, for live views. Use `/metrics` for longer-term monitoring.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use wire::ids::RaftGroupId;

/// The interval that one sample covers, in milliseconds.
pub(crate) const SAMPLE_INTERVAL_MS: i64 = 5_000;
const SAMPLES_PER_MINUTE: usize = 12;
/// Number of samples retained (ten minutes).
pub(super) const MAX_SAMPLES: usize = 120;
/// Maximum number of topics reported. Topics with the most new records come first.
const TOPICS_MAX: usize = 500;

/// The recent throughput of the cluster or of one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecentThroughput {
    /// The five-second samples of the last ten minutes, oldest first.
    pub history: Vec<TrafficSample>,
    /// The latest sample of each of the busiest topics.
    pub topics: Vec<TopicTraffic>,
}

/// The throughput during one five-second interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficSample {
    /// The end of the interval, as Unix time in milliseconds.
    pub time_ms: i64,
    /// Number of records produced.
    pub records_in: u64,
    /// Size of the produced batches, in bytes.
    pub bytes_in: u64,
    /// Number of records in the batches that consumers fetched.
    pub records_out: u64,
    /// Size of the fetched batches, in bytes.
    pub bytes_out: u64,
    /// Number of open client connections at the end of the interval.
    pub connections: u64,
}

/// The throughput of one topic during a five-second interval.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicTraffic {
    /// The topic name.
    pub name: String,
    /// Number of records produced to the topic.
    pub records_in: u64,
    /// Bytes produced, estimated from the average record size in the segments that were written.
    pub bytes_in: u64,
    /// Size of the topic's segments on the partition leaders, in bytes.
    pub size_bytes: u64,
}

/// Cumulative counters since the broker started: records in, bytes in, records out and bytes out.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TrafficTotals(pub(super) [u64; 4]);

/// Stores this broker's throughput samples and per-partition rates.
#[derive(Debug, Default)]
pub(crate) struct ThroughputHistory(Mutex<ThroughputHistoryState>);

#[derive(Debug, Default)]
pub(super) struct ThroughputHistoryState {
    pub(super) history: VecDeque<TrafficSample>,
    pub(super) totals: TrafficTotals,
    /// The end offset of each partition that this broker led at the previous sample.
    pub(super) end_offsets: BTreeMap<RaftGroupId, u64>,
    /// The rates of those of these partitions that this broker has led for a whole interval.
    pub(super) rates: BTreeMap<RaftGroupId, PartitionRate>,
    pub(super) topics: Vec<TopicTraffic>,
}

/// The rate of appends to a partition, averaged over about one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartitionRate {
    bytes_per_second: u64,
    records_per_minute: u64,
    /// The number of intervals in the average, up to a minute's worth.
    intervals: u64,
}

impl PartitionRate {
    /// The rate of a partition that did not exist during the last minute.
    pub(super) const NEW_PARTITION: Self =
        Self { bytes_per_second: 0, records_per_minute: 0, intervals: SAMPLES_PER_MINUTE as u64 };

    /// Adds the appends of one interval. A new leader averages only the intervals that it has measured. Otherwise
    /// its partitions would look idle, and the balancer would give its broker more of them.
    pub(super) fn with_interval(self, records: u64, bytes: u64) -> Self {
        let intervals = (self.intervals + 1).min(SAMPLES_PER_MINUTE as u64);
        let average = |previous: u64, amount: u64, unit_ms: u64| {
            let current = amount.saturating_mul(unit_ms) / SAMPLE_INTERVAL_MS.unsigned_abs();
            (previous * (intervals - 1) + current) / intervals
        };
        Self {
            bytes_per_second: average(self.bytes_per_second, bytes, 1_000),
            records_per_minute: average(self.records_per_minute, records, 60_000),
            intervals,
        }
    }
}

impl ThroughputHistory {
    pub(super) fn lock(&self) -> MutexGuard<'_, ThroughputHistoryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes per second appended to a partition that this broker leads.
    pub(crate) fn bytes_per_second(&self, group: RaftGroupId) -> u64 {
        self.lock().rates.get(&group).map_or(0, |rate| rate.bytes_per_second)
    }

    /// Returns the records per minute appended to a partition that this broker leads.
    pub(crate) fn records_per_minute(&self, group: RaftGroupId) -> u64 {
        self.lock().rates.get(&group).map_or(0, |rate| rate.records_per_minute)
    }

    /// Returns up to `limit` partitions with the highest byte rate, busiest first.
    pub(crate) fn busiest_partitions(&self, limit: usize) -> Vec<RaftGroupId> {
        let state = self.lock();
        let mut busy: Vec<_> = state.rates.iter().filter(|(_, rate)| rate.bytes_per_second > 0).collect();
        busy.sort_by_key(|(_, rates)| std::cmp::Reverse(**rates));
        busy.into_iter().take(limit).map(|(group, _)| *group).collect()
    }

    /// Returns the bytes produced to this broker during the last minute.
    pub(crate) fn bytes_in_last_minute(&self) -> u64 {
        let state = self.lock();
        state.history.iter().rev().take(SAMPLES_PER_MINUTE).map(|sample| sample.bytes_in).sum()
    }
}

impl TrafficTotals {
    pub(super) fn since(self, before: Self) -> [u64; 4] {
        let mut counts = self.0;
        counts.iter_mut().zip(before.0).for_each(|(now, before)| *now = now.saturating_sub(before));
        counts
    }
}

pub(super) fn busiest_topics(mut topics: Vec<TopicTraffic>) -> Vec<TopicTraffic> {
    topics.sort_by(|a, b| (b.records_in, b.size_bytes, &a.name).cmp(&(a.records_in, a.size_bytes, &b.name)));
    topics.truncate(TOPICS_MAX);
    topics
}

/// Sums the samples that several brokers took for the same intervals.
pub(super) fn merge_traffic(all: Vec<RecentThroughput>) -> RecentThroughput {
    let mut history: BTreeMap<i64, TrafficSample> = BTreeMap::new();
    let mut topics: BTreeMap<String, TopicTraffic> = BTreeMap::new();
    for traffic in all {
        for sample in traffic.history {
            let sum = history.entry(sample.time_ms).or_default();
            *sum = TrafficSample {
                time_ms: sample.time_ms,
                records_in: sum.records_in + sample.records_in,
                bytes_in: sum.bytes_in + sample.bytes_in,
                records_out: sum.records_out + sample.records_out,
                bytes_out: sum.bytes_out + sample.bytes_out,
                connections: sum.connections + sample.connections,
            };
        }
        for topic in traffic.topics {
            let sum = topics.entry(topic.name.clone()).or_default();
            *sum = TopicTraffic {
                name: topic.name,
                records_in: sum.records_in + topic.records_in,
                bytes_in: sum.bytes_in + topic.bytes_in,
                size_bytes: sum.size_bytes + topic.size_bytes,
            };
        }
    }
    let history: Vec<TrafficSample> = history.into_values().collect();
    let excess = history.len().saturating_sub(MAX_SAMPLES);
    RecentThroughput {
        history: history[excess..].to_vec(),
        topics: busiest_topics(topics.into_values().collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_reports_the_full_rate_after_one_interval() {
        let mut rate = PartitionRate::default();
        for _ in 0..30 {
            rate = rate.with_interval(50, 6_000);
            assert_eq!((rate.records_per_minute, rate.bytes_per_second), (600, 1_200));
        }
        assert_eq!(rate.with_interval(0, 0).bytes_per_second, 1_100);
        assert_eq!(PartitionRate::NEW_PARTITION.with_interval(50, 6_000).records_per_minute, 50);
    }

    #[test]
    fn samples_of_the_same_interval_are_summed() {
        let traffic = |time_ms, records_in, name: &str| RecentThroughput {
            history: vec![TrafficSample { time_ms, records_in, ..Default::default() }],
            topics: vec![TopicTraffic { name: name.into(), records_in, ..Default::default() }],
        };
        let all =
            merge_traffic(vec![traffic(5_000, 3, "a"), traffic(10_000, 4, "b"), traffic(10_000, 5, "a")]);
        let history: Vec<_> = all.history.iter().map(|sample| (sample.time_ms, sample.records_in)).collect();
        assert_eq!(history, [(5_000, 3), (10_000, 9)]);
        let topics: Vec<_> = all.topics.iter().map(|topic| (topic.name.as_str(), topic.records_in)).collect();
        assert_eq!(topics, [("a", 8), ("b", 4)]);
    }
}
