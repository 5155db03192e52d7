//! Adds partitions to topics whose write throughput stays above their threshold. Only the metadata leader
//! does this. Its observations are in memory, so a new leader starts new windows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::metadata::command::Command;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::TopicRole;
use engine::metadata::topic::auto_partitions::AutoPartitionPolicy;
use engine::runtime::TaskSubject;
use tokio::time::Instant;
use wire::ids::TopicId;

use crate::Api;
use crate::cluster::monitoring::throughput_history::SAMPLE_INTERVAL_MS;
use crate::topics::key_order::has_keyed_queue;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS.unsigned_abs());
/// Timeout for collecting the brokers' samples. A broker that does not respond counts as idle.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Consecutive throughput samples of one topic that were all above the threshold.
#[derive(Debug, Default)]
struct OverloadWindow {
    /// The partition count to which the samples apply.
    partitions: u64,
    samples: u64,
    /// The lowest throughput of the whole topic among the samples.
    min_bytes_per_second: u64,
}

impl OverloadWindow {
    /// Records a sample. If it completes a window, returns the new partition count: enough partitions for the
    /// sustained throughput, but at most twice the current count.
    fn record(&mut self, policy: AutoPartitionPolicy, partitions: u64, bytes_per_second: u64) -> Option<u64> {
        if bytes_per_second <= policy.bytes_per_second.saturating_mul(partitions) {
            *self = Self::default();
            return None;
        }
        if self.partitions != partitions {
            *self = Self { partitions, samples: 0, min_bytes_per_second: u64::MAX };
        }
        self.samples += 1;
        self.min_bytes_per_second = self.min_bytes_per_second.min(bytes_per_second);
        if self.samples < policy.window_ms.div_ceil(SAMPLE_INTERVAL_MS.unsigned_abs()) {
            return None;
        }
        let needed = std::mem::take(self).min_bytes_per_second.div_ceil(policy.bytes_per_second.max(1));
        Some(needed.min(partitions * 2).min(policy.max_partitions)).filter(|total| *total > partitions)
    }
}

/// Returns the topic's policy if the topic can still grow. A mirror's copy has the policy of its source, but must
/// keep the source's partition count.
pub(super) fn growth_policy(image: &MetadataImage, topic: &Topic) -> Option<AutoPartitionPolicy> {
    let policy = AutoPartitionPolicy::from_overrides(&topic.overridden)?;
    let is_writable = !topic.is_restoring() && image.mirrors.role(topic.id) == TopicRole::Writable;
    (is_writable && (topic.partitions.len() as u64) < policy.max_partitions).then_some(policy)
}

/// Returns the names of the topics that could grow if no keyed queue read them.
pub(crate) fn suspended_topics(image: &MetadataImage) -> BTreeSet<String> {
    let growing = image.live_topics().filter(|topic| growth_policy(image, topic).is_some());
    growing.map(|topic| topic.name.clone()).filter(|name| has_keyed_queue(image, name)).collect()
}

impl Api {
    /// Checks the topics once per sampling interval. Never returns.
    pub(super) async fn grow_partitions(&self) {
        let mut windows = BTreeMap::new();
        loop {
            // Check in the middle of an interval, when every broker has taken the same sample.
            let elapsed_ms = (self.access.now_ms() + SAMPLE_INTERVAL_MS / 2).rem_euclid(SAMPLE_INTERVAL_MS);
            tokio::time::sleep(SAMPLE_INTERVAL - Duration::from_millis(elapsed_ms.unsigned_abs())).await;
            if self.access.controller() == Some(self.access.broker_id) {
                self.check_partition_load(&mut windows).await;
            } else {
                windows.clear();
            }
        }
    }

    async fn check_partition_load(&self, windows: &mut BTreeMap<TopicId, OverloadWindow>) {
        let image = self.access.deps().metadata.image();
        let topics: Vec<_> =
            image.live_topics().filter_map(|topic| Some((topic, growth_policy(&image, topic)?))).collect();
        let mut previous = std::mem::take(windows);
        if topics.is_empty() {
            return;
        }
        let mut written: BTreeMap<String, u64> = BTreeMap::new();
        for broker in self.collect_traffic(Instant::now() + COLLECT_TIMEOUT).await {
            for topic in broker.topics {
                *written.entry(topic.name).or_default() += topic.bytes_in;
            }
        }
        for (topic, policy) in topics {
            let bytes_per_second =
                written.get(&topic.name).map_or(0, |bytes| bytes / SAMPLE_INTERVAL.as_secs());
            let mut window = previous.remove(&topic.id).unwrap_or_default();
            let total = window.record(policy, topic.partitions.len() as u64, bytes_per_second);
            windows.insert(topic.id, window);
            let Some(total) = total.and_then(|total| u32::try_from(total).ok()) else { continue };
            // A queue may have been created while the samples were collected.
            if has_keyed_queue(&self.access.deps().metadata.image(), &topic.name) {
                tracing::warn!(topic = %topic.name, bytes_per_second, "added no partitions despite sustained load, because a keyed queue reads the topic");
                continue;
            }
            let command = Command::AddPartitions { id: topic.id, total };
            let result = self.access.propose_metadata(command, Instant::now() + SAMPLE_INTERVAL).await;
            self.access.task_failures().record_slow(
                "adding partitions",
                TaskSubject::Topic(topic.id),
                Duration::from_millis(policy.window_ms),
                &result,
            );
            match result {
                Ok(_) => {
                    tracing::info!(topic = %topic.name, partitions = total, bytes_per_second, "added partitions because of sustained load")
                }
                Err(error) => {
                    tracing::warn!(topic = %topic.name, partitions = total, %error, "failed to add partitions to a topic under sustained load")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds samples of (partitions, throughput) to a window of three samples with a threshold of 100.
    fn decisions(samples: &[(u64, u64)]) -> Vec<Option<u64>> {
        let policy = AutoPartitionPolicy { max_partitions: 10, bytes_per_second: 100, window_ms: 15_000 };
        let mut window = OverloadWindow::default();
        samples.iter().map(|(partitions, rate)| window.record(policy, *partitions, *rate)).collect()
    }

    #[test]
    fn topic_grows_for_the_lowest_throughput_of_a_window() {
        assert_eq!(decisions(&[(4, 9_000), (4, 550), (4, 9_000)]), [None, None, Some(6)]);
    }

    #[test]
    fn growth_is_limited_to_twice_the_count_and_to_the_maximum() {
        assert_eq!(decisions(&[(2, 9_000); 3]), [None, None, Some(4)]);
        assert_eq!(decisions(&[(8, 9_000); 3]), [None, None, Some(10)]);
        assert_eq!(decisions(&[(10, 9_000); 3]), [None; 3]);
    }

    #[test]
    fn low_sample_or_new_partition_count_restarts_the_window() {
        assert_eq!(decisions(&[(2, 900), (2, 900), (2, 200), (2, 900), (2, 900)]), [None; 5]);
        assert_eq!(decisions(&[(2, 900), (2, 900), (3, 900), (3, 900)]), [None; 4]);
        assert_eq!(decisions(&[(2, 900); 5]), [None, None, Some(4), None, None]);
    }
}
