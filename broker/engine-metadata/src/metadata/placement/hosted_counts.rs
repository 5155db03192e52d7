//! The number of replicas and preferred leaders on each broker, kept up to date without a full count.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::ids::{BrokerId, TopicId};

use crate::chunked_map::ChunkedMap;
use crate::metadata::image::Topic;
use crate::metadata::placement::even::PlacementCounts;

type Topics = Arc<ChunkedMap<TopicId, Arc<Topic>>>;

/// A cache of the counts over all topics. The result depends only on the current topics, never on the history
/// of the cache (I8).
#[derive(Debug, Clone, Default)]
pub(crate) struct HostedCountsCache {
    counted: Topics,
    counts: BTreeMap<BrokerId, PlacementCounts>,
}

impl HostedCountsCache {
    /// Counts the topics that changed since the last call. Replicas that are being added are included.
    pub(crate) fn refresh(&mut self, topics: &Topics) {
        let counted = std::mem::replace(&mut self.counted, topics.clone());
        for change in topics.changes_since(&counted, Arc::ptr_eq) {
            if let Some(topic) = change.before {
                self.update(topic, |count| *count -= 1);
            }
            if let Some(topic) = change.after {
                self.update(topic, |count| *count += 1);
            }
        }
    }

    /// Returns a broker's counts as of the last refresh.
    pub(crate) fn get(&self, broker: BrokerId) -> PlacementCounts {
        self.counts.get(&broker).copied().unwrap_or_default()
    }

    fn update(&mut self, topic: &Topic, change: fn(&mut u64)) {
        for partition in &topic.partitions {
            for replica in partition.all_replicas() {
                change(&mut self.counts.entry(replica.broker).or_default().replicas);
            }
            if let Some(preferred) = partition.replica(partition.preferred) {
                change(&mut self.counts.entry(preferred.broker).or_default().leaders);
            }
        }
    }
}
