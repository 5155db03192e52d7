//! Partition health metrics, and per-topic metrics for traffic, disk usage and compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use disk::locked;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Maximum number of topics with per-topic metrics. Further topics count only toward the broker's totals
/// until others are deleted.
const TOPICS_MAX: usize = 1_000;

/// Traffic counters and disk usage of one topic on this broker.
#[derive(Debug, Default)]
pub(crate) struct TopicTrafficAndDiskStats {
    stored_records: AtomicU64,
    stored_bytes: AtomicU64,
    fetched_bytes: AtomicU64,
    pub(crate) size_bytes: AtomicU64,
    /// `None` if the topic is not compacted.
    compaction: Mutex<Option<TopicCompactionStats>>,
}

/// Compaction statistics of a topic on this broker.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicCompactionStats {
    pub(crate) dirty_bytes: u64,
    /// Time since the last compaction, as the maximum over all partitions.
    pub(crate) age_seconds: u64,
    pub(crate) records: u64,
    pub(crate) freed_bytes: u64,
}

impl TopicTrafficAndDiskStats {
    fn compaction(&self) -> Option<TopicCompactionStats> {
        *locked(&self.compaction)
    }
}

fn counter_value(counter_value: &AtomicU64) -> Option<u64> {
    Some(counter_value.load(Ordering::Relaxed))
}

/// Partition and topic metrics. Clones share the same values.
#[derive(Debug, Clone, Default)]
pub(crate) struct TopicMetrics {
    pub(crate) leaderless: Gauge,
    pub(crate) under_replicated: Gauge,
    counters: CountersByTopic,
}

#[derive(Debug, Clone, Default)]
struct CountersByTopic(Arc<RwLock<BTreeMap<String, TopicTrafficAndDiskStats>>>);

impl TopicMetrics {
    /// Registers the metrics with `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "altair_partitions_leaderless",
            "Offline partitions, which have no leader and reject writes (cluster-wide)",
            self.leaderless.clone(),
        );
        registry.register(
            "altair_partitions_under_replicated",
            "Partitions with fewer in-sync replicas than their replication factor (cluster-wide)",
            self.under_replicated.clone(),
        );
        registry.register_collector(Box::new(self.counters.clone()));
    }

    /// Counts acknowledged records and the size of their batches.
    pub(crate) fn record_stored(&self, topic: &str, records: u64, bytes: u64) {
        self.counters.update(topic, |counters| {
            counters.stored_records.fetch_add(records, Ordering::Relaxed);
            counters.stored_bytes.fetch_add(bytes, Ordering::Relaxed);
        });
    }

    /// Counts the size of the batches sent to consumers.
    pub(crate) fn record_fetched(&self, topic: &str, bytes: u64) {
        self.counters.update(topic, |counters| {
            counters.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
        });
    }
}

impl TopicMetrics {
    /// Sets a topic's disk usage and compaction statistics on this broker.
    pub(crate) fn set_storage(&self, topic: &str, bytes: u64, compaction: Option<TopicCompactionStats>) {
        self.counters.update(topic, |counters| {
            counters.size_bytes.store(bytes, Ordering::Relaxed);
            *locked(&counters.compaction) = compaction;
        });
    }

    /// Removes the metrics of all topics except `names`.
    pub(crate) fn retain(&self, names: &BTreeSet<&str>) {
        self.counters.write().retain(|topic, _| names.contains(topic.as_str()));
    }
}

impl CountersByTopic {
    fn update(&self, topic: &str, apply: impl Fn(&TopicTrafficAndDiskStats)) {
        {
            let topics = self.read();
            match topics.get(topic) {
                Some(counters) => return apply(counters),
                // This runs for every produce and fetch, so a topic beyond the limit must not take the write
                // lock.
                None if topics.len() >= TOPICS_MAX => return,
                None => {}
            }
        }
        let mut topics = self.write();
        if topics.len() < TOPICS_MAX || topics.contains_key(topic) {
            apply(topics.entry(topic.to_owned()).or_default());
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<String, TopicTrafficAndDiskStats>> {
        // Poisoning can be ignored, because no code panics while holding the lock.
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<String, TopicTrafficAndDiskStats>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Collector for CountersByTopic {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        type Value = fn(&TopicTrafficAndDiskStats) -> Option<u64>;
        let descriptors: [(&str, &str, MetricType, Value); 8] = [
            (
                "altair_topic_stored_records",
                "Records acknowledged to producers, per topic.",
                MetricType::Counter,
                |counters| counter_value(&counters.stored_records),
            ),
            (
                "altair_topic_stored_bytes",
                "Size of the acknowledged batches, per topic.",
                MetricType::Counter,
                |counters| counter_value(&counters.stored_bytes),
            ),
            (
                "altair_topic_fetched_bytes",
                "Size of the batches sent to consumers, per topic.",
                MetricType::Counter,
                |counters| counter_value(&counters.fetched_bytes),
            ),
            (
                "altair_topic_size_bytes",
                "Disk usage of the topic on this broker.",
                MetricType::Gauge,
                |counters| counter_value(&counters.size_bytes),
            ),
            (
                "altair_topic_dirty_bytes",
                "Data written to a compacted topic since its last compaction.",
                MetricType::Gauge,
                |counters| counters.compaction().map(|compaction| compaction.dirty_bytes),
            ),
            (
                "altair_topic_compaction_age_seconds",
                "Longest time since this broker compacted a partition of the topic.",
                MetricType::Gauge,
                |counters| counters.compaction().map(|compaction| compaction.age_seconds),
            ),
            (
                "altair_topic_compacted_records",
                "Records kept by the latest compaction of each partition, per topic.",
                MetricType::Gauge,
                |counters| counters.compaction().map(|compaction| compaction.records),
            ),
            (
                "altair_topic_compaction_freed_bytes",
                "Space freed by compaction since startup, per topic.",
                MetricType::Counter,
                |counters| counters.compaction().map(|compaction| compaction.freed_bytes),
            ),
        ];
        let topics = self.read();
        for (name, help, kind, value) in descriptors {
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            for (topic, counters) in topics.iter() {
                let Some(value) = value(counters) else { continue };
                let labels = [("topic", topic.as_str())];
                let mut series = metric.encode_family(&labels)?;
                match kind {
                    MetricType::Counter => series.encode_counter::<NoLabelSet, _, u64>(&value, None)?,
                    _ => series.encode_gauge(&value)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn topics_beyond_limit_are_omitted_while_tracked_topics_keep_counting() {
        let (metrics, mut registry) = (TopicMetrics::default(), Registry::default());
        metrics.register(&mut registry);
        for n in 0..=TOPICS_MAX {
            metrics.record_stored(&format!("t{n}"), 1, 10);
        }
        metrics.record_stored("t0", 2, 20);
        metrics.record_fetched("t0", 7);
        metrics.set_storage(
            "t0",
            5,
            Some(TopicCompactionStats { records: 3, ..TopicCompactionStats::default() }),
        );
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            "altair_topic_stored_records_total{topic=\"t0\"} 3\n",
            "altair_topic_stored_bytes_total{topic=\"t0\"} 30\n",
            "altair_topic_fetched_bytes_total{topic=\"t0\"} 7\n",
            "altair_topic_size_bytes{topic=\"t0\"} 5\n",
            "altair_topic_compacted_records{topic=\"t0\"} 3\n",
        ] {
            assert!(text.contains(line), "{line} is missing");
        }
        assert_eq!(text.matches("altair_topic_stored_records_total{").count(), TOPICS_MAX);
        assert_eq!(
            text.matches("altair_topic_compacted_records{").count(),
            1,
            "the other topics are not compacted"
        );
    }
}
