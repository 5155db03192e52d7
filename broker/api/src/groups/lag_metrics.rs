//! Consumer group lag in `/metrics`. Each broker reports only the partitions that it leads, so the metrics of
//! all brokers together cover the cluster and no RPC is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::{Isolation, Replica};
use tokio::time::Instant;
use wire::ids::{Offset, TopicIdPartition};

use crate::groups::ConsumerGroupLayer;
use crate::groups::describe::group_topics;
use crate::groups::description_types::ConsumerLag;
use crate::groups::leader_offset_ranges::oldest_unread_age_ms;
use crate::metrics::{GroupLabels, GroupMetrics};

/// Maximum number of (group, topic) series for groups in use, and likewise for the others. Those with
/// the highest time lag take priority.
const SERIES_MAX: usize = 1_000;
/// The lag is computed for this many groups without members.
const MAX_EMPTY_GROUPS: usize = 10_000;
/// A group counts as in use for this long after its last member or commit.
const IN_USE_MS: i64 = 15 * 60 * 1000;

/// The lag gauges are reused for one second for every this many (group, partition) pairs that they cover, so
/// that frequent scrapes of a large cluster cost a bounded share of the CPU.
const PAIRS_PER_REUSE_SECOND: u64 = 10_000;
const MAX_REUSE_SECONDS: u64 = 30;

/// A partition that this broker leads, as of one scrape.
struct LedPartition {
    id: TopicIdPartition,
    replica: Arc<Replica>,
    start: Offset,
    end: Offset,
    /// The age of the oldest unread record by committed offset. Finding it reads the log.
    ages_ms: BTreeMap<Offset, Option<u64>>,
}

impl ConsumerGroupLayer {
    /// Updates the group and transaction gauges, including the lag of every group in the partitions that this
    /// broker leads.
    pub(crate) async fn update_group_metrics(&self, metrics: &GroupMetrics) {
        let image = self.access.deps().metadata.image();
        let groups = &image.consumer_groups;
        let to_gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        metrics.groups.set(to_gauge(groups.all().len()));
        metrics.members.set(to_gauge(groups.with_members().map(|(_, entry)| entry.member_count()).sum()));
        set_transaction_gauges(metrics, &image, self.access.now_ms());
        // Concurrent scrapes wait here and then share the result.
        let mut reuse_until = metrics.reuse_lag_until.lock().await;
        if reuse_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let (lags, pairs) = self.lags_local(&image).await;
        let (mut in_use, cutoff_ms) =
            (groups.recently_active(MAX_EMPTY_GROUPS), self.access.now_ms() - IN_USE_MS);
        in_use.retain(|(_, entry)| entry.idle_since_ms().is_none_or(|since_ms| since_ms > cutoff_ms));
        set_lag_gauges(metrics, lags, &in_use.iter().map(|(id, _)| id.0.as_str()).collect());
        *reuse_until = Some(Instant::now() + reuse_period(pairs));
    }

    /// Returns the lag of every group in the partitions that this broker leads, and the number of (group,
    /// partition) pairs that it covers. Each partition is looked up once.
    async fn lags_local(&self, image: &MetadataImage) -> (BTreeMap<GroupLabels, ConsumerLag>, u64) {
        let (mut lags, mut pairs, mut led_by_topic) = (BTreeMap::new(), 0, BTreeMap::new());
        for (id, entry) in image.consumer_groups.recently_active(MAX_EMPTY_GROUPS) {
            let losses = image.losses(id);
            for (topic_id, topic) in group_topics(image, entry) {
                let led = led_by_topic.entry(topic_id).or_insert_with(|| self.led_partitions(topic));
                if led.is_empty() {
                    continue;
                }
                let mut total = ConsumerLag::default();
                for partition in led {
                    let default_offset = || {
                        image
                            .is_new_partition(id, partition.id, &self.access.deps().config.groups)
                            .then_some(topic.first_offset(partition.start))
                    };
                    let committed = entry.committed(partition.id).map(|committed| committed.offset);
                    let (start, end) = (partition.start, partition.end);
                    let next = committed.or_else(default_offset).unwrap_or(start);
                    let age_ms = partition.unread_age_ms(self, next.max(start)).await;
                    let loss = losses.get(&partition.id).copied().unwrap_or_default();
                    let gaps = image.offset_gaps(partition.id);
                    let lag = ConsumerLag::from_offsets(next.0, start.0, end.0, age_ms, gaps);
                    total = total.merge(lag.with_loss(&loss, next, start, gaps));
                    pairs += 1;
                }
                if let Some(topic) = super::member_assignment_view::topic_name(image, topic_id) {
                    lags.insert(GroupLabels { group: id.0.clone(), topic }, total);
                }
            }
        }
        (lags, pairs)
    }

    fn led_partitions(&self, topic: &Topic) -> Vec<LedPartition> {
        let mut led = Vec::new();
        for partition in &topic.partitions {
            let replica = self.access.deps().partitions.get(topic.id, partition.index);
            led.extend(replica.filter(|replica| replica.is_leader()).map(|replica| LedPartition {
                id: TopicIdPartition { topic: topic.id, partition: partition.index },
                start: replica.log_start(),
                end: replica.readable_end(Isolation::Uncommitted),
                replica,
                ages_ms: BTreeMap::new(),
            }));
        }
        led
    }
}

impl LedPartition {
    async fn unread_age_ms(&mut self, api: &ConsumerGroupLayer, next: Offset) -> Option<u64> {
        if let Some(age_ms) = self.ages_ms.get(&next) {
            return *age_ms;
        }
        let age_ms = oldest_unread_age_ms(api, &self.replica, next, self.end).await.ok().flatten();
        self.ages_ms.insert(next, age_ms);
        age_ms
    }
}

fn reuse_period(pairs: u64) -> Duration {
    Duration::from_secs((pairs / PAIRS_PER_REUSE_SECOND).min(MAX_REUSE_SECONDS))
}

fn set_transaction_gauges(metrics: &GroupMetrics, image: &MetadataImage, now_ms: i64) {
    let mut open =
        image.transactions.open().filter_map(|(_, transaction)| transaction.state.began_ms()).peekable();
    let oldest_ms = open.peek().map_or(0, |began_ms| now_ms.saturating_sub(*began_ms));
    metrics.transaction_seconds.set(ms_to_seconds(u64::try_from(oldest_ms).unwrap_or(0)));
    metrics.open_transactions.set(i64::try_from(open.count()).unwrap_or(i64::MAX));
}

#[expect(clippy::cast_precision_loss, reason = "a gauge needs no more than 52 bits of precision")]
fn ms_to_seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

fn set_lag_gauges(
    metrics: &GroupMetrics,
    lags: BTreeMap<GroupLabels, ConsumerLag>,
    groups_in_use: &BTreeSet<&str>,
) {
    metrics.lag_messages.clear();
    metrics.lag_seconds.clear();
    metrics.lost_messages.clear();
    let mut lags: Vec<_> = lags.into_iter().collect();
    lags.sort_by_key(|(_, lag)| std::cmp::Reverse((lag.ms, lag.records, lag.lost)));
    let to_gauge = |records: u64| i64::try_from(records).unwrap_or(i64::MAX);
    let (in_use, idle): (Vec<_>, Vec<_>) =
        lags.into_iter().partition(|(labels, _)| groups_in_use.contains(labels.group.as_str()));
    for (labels, lag) in [in_use, idle].into_iter().flat_map(|lags| lags.into_iter().take(SERIES_MAX)) {
        metrics.lag_seconds.get_or_create(&labels).set(ms_to_seconds(lag.ms));
        metrics.lag_messages.get_or_create(&labels).set(to_gauge(lag.records));
        metrics.lost_messages.get_or_create(&labels).set(to_gauge(lag.lost));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_results_are_always_fresh_and_large_ones_are_reused() {
        let seconds = [0, 9_999, 50_000, 1_000_000].map(|pairs| reuse_period(pairs).as_secs());
        assert_eq!(seconds, [0, 0, 5, 30]);
    }
}
