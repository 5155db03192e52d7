//! Consumer group lag in `/metrics`. Each broker reports only the partitions that it leads, so the metrics of
//! all brokers together cover the cluster and no RPC is needed.

use std::collections::BTreeMap;

use engine::group::UnconsumedRecordLoss;
use engine::metadata::image::MetadataImage;
use engine::partition::Isolation;
use wire::ids::{Offset, TopicIdPartition};

use crate::groups::ConsumerGroupLayer;
use crate::groups::describe::group_partitions;
use crate::groups::description_types::ConsumerLag;
use crate::groups::leader_offset_ranges::oldest_unread_age_ms;
use crate::metrics::{GroupLabels, GroupMetrics};

/// Maximum number of (group, topic) series that are exported. Those with the highest time lag take priority.
const SERIES_MAX: usize = 1_000;

impl ConsumerGroupLayer {
    /// Updates the group and transaction gauges, including the lag of every group in the partitions that this
    /// broker leads.
    pub(crate) async fn update_group_metrics(&self, metrics: &GroupMetrics) {
        let image = self.access.deps().metadata.image();
        let groups = image.consumer_groups.all();
        let to_gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        metrics.groups.set(to_gauge(groups.len()));
        metrics.members.set(to_gauge(groups.values().map(|entry| entry.member_count()).sum()));
        set_transaction_gauges(metrics, &image, self.access.now_ms());
        let mut lags: BTreeMap<GroupLabels, ConsumerLag> = BTreeMap::new();
        for (id, entry) in groups {
            let losses = image.losses(id);
            for partition_id in group_partitions(&image, entry) {
                let default_offset = image.is_newer_than_group(id, partition_id).then_some(Offset(0));
                let next = entry.committed(partition_id).map(|committed| committed.offset).or(default_offset);
                let loss = losses.get(&partition_id).copied().unwrap_or_default();
                let Some(lag) = self.lag_local(next, partition_id, &loss).await else { continue };
                let Some(topic) = super::member_assignment_view::topic_name(&image, partition_id.topic)
                else {
                    continue;
                };
                let total = lags.entry(GroupLabels { group: id.0.clone(), topic }).or_default();
                *total = total.merge(lag);
            }
        }
        set_lag_gauges(metrics, lags);
    }

    /// The lag in one partition where `next` is the next offset to consume. Returns `None` unless this broker
    /// leads the partition.
    async fn lag_local(
        &self,
        next: Option<Offset>,
        partition_id: TopicIdPartition,
        loss: &UnconsumedRecordLoss,
    ) -> Option<ConsumerLag> {
        let replica = self
            .access
            .deps()
            .partitions
            .get(partition_id.topic, partition_id.partition)
            .filter(|replica| replica.is_leader())?;
        let (start, end) = (replica.log_start(), replica.readable_end(Isolation::Uncommitted));
        let next = next.unwrap_or(start);
        let age_ms = oldest_unread_age_ms(self, &replica, next.max(start), end).await.ok().flatten();
        Some(ConsumerLag::from_offsets(next.0, start.0, end.0, age_ms).with_loss(loss, next, start))
    }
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

fn set_lag_gauges(metrics: &GroupMetrics, lags: BTreeMap<GroupLabels, ConsumerLag>) {
    metrics.lag_messages.clear();
    metrics.lag_seconds.clear();
    metrics.lost_messages.clear();
    let mut lags: Vec<_> = lags.into_iter().collect();
    lags.sort_by_key(|(_, lag)| std::cmp::Reverse((lag.ms, lag.records, lag.lost)));
    let to_gauge = |records: u64| i64::try_from(records).unwrap_or(i64::MAX);
    for (labels, lag) in lags.into_iter().take(SERIES_MAX) {
        metrics.lag_seconds.get_or_create(&labels).set(ms_to_seconds(lag.ms));
        metrics.lag_messages.get_or_create(&labels).set(to_gauge(lag.records));
        metrics.lost_messages.get_or_create(&labels).set(to_gauge(lag.lost));
    }
}
