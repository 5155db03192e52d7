//! Partition and topic gauges for `/metrics`: leaderless and under-replicated partitions, and disk usage and
//! compaction per topic.

use std::collections::BTreeSet;

use engine::partition::CompactionStatus;

use crate::Api;
use crate::metrics::{TopicCompactionStats, TopicMetrics};
use crate::routing::describe_brokers;

impl Api {
    /// Updates the partition gauges from this broker's metadata, and the per-topic gauges from its local
    /// replicas.
    pub(crate) fn update_topic_metrics(&self, metrics: &TopicMetrics) {
        let image = self.access.deps().metadata.image();
        let unusable = self.routing.listed_unusable_brokers(&image);
        let (mut leaderless, mut under_replicated) = (0, 0);
        let mut names = BTreeSet::new();
        for topic in image.live_topics() {
            names.insert(topic.name.as_str());
            let mut size_bytes = None;
            let mut compacted = topic.is_compacted().then(TopicCompactionStats::default);
            for partition in &topic.partitions {
                leaderless += i64::from(unusable.usable_leader(partition).is_none());
                under_replicated += i64::from(describe_brokers::is_under_replicated(topic, partition));
                if let Some(replica) = self.access.deps().partitions.get(topic.id, partition.index) {
                    *size_bytes.get_or_insert(0) += replica.size_bytes();
                    compacted = compacted.map(|sum| sum.add_replica(&replica.compaction_status()));
                }
            }
            if let Some(bytes) = size_bytes {
                metrics.set_storage(&topic.name, bytes, compacted);
            }
        }
        metrics.leaderless.set(leaderless);
        metrics.under_replicated.set(under_replicated);
        metrics.retain(&names);
    }
}

impl TopicCompactionStats {
    fn add_replica(self, replica: &CompactionStatus) -> Self {
        let age_seconds = replica.stats.last_finished.map_or(0, |last| last.elapsed().as_secs());
        Self {
            dirty_bytes: self.dirty_bytes + replica.dirty_bytes,
            age_seconds: self.age_seconds.max(age_seconds),
            records: self.records + replica.stats.retained_records,
            freed_bytes: self.freed_bytes + replica.stats.freed_bytes,
        }
    }
}
