//! Consumer group lag in `/metrics`. Each broker reports only the partitions that it leads, so the metrics of
//! all brokers together cover the cluster and no RPC is needed.

use std::collections::BTreeMap;

use engine::group::Loss;
use engine::metadata::image::MetadataImage;
use engine::partition::Isolation;
use wire::ids::{Offset, TopicIdPartition};

use crate::groups::ConsumerGroups;
use crate::groups::bounds::age;
use crate::groups::describe::partitions_of;
use crate::groups::description::Lag;
use crate::metrics::{GroupLabels, GroupMetrics};

/// Maximum number of (group, topic) series that are exported. Those with the highest time lag take priority.
const SERIES_MAX: usize = 1_000;

impl ConsumerGroups {
    /// Updates the group and transaction gauges, including the lag of every group in the partitions that this
    /// broker leads.
    pub(crate) async fn measure_groups(&self, metrics: &GroupMetrics) {
        let image = self.parts().metadata.image();
        let groups = image.consumer_groups.all();
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        metrics.groups.set(count(groups.len()));
        metrics.members.set(count(groups.values().map(|entry| entry.members()).sum()));
        show_transactions(metrics, &image, self.now_ms());
        let mut lags: BTreeMap<GroupLabels, Lag> = BTreeMap::new();
        for (id, entry) in groups {
            let losses = image.losses(id);
            for at in partitions_of(&image, entry) {
                let begins = image.is_later(id, at).then_some(Offset(0));
                let next = entry.committed(at).map(|committed| committed.offset).or(begins);
                let loss = losses.get(&at).copied().unwrap_or_default();
                let Some(lag) = self.lag_here(next, at, &loss).await else { continue };
                let Some(topic) = super::assignment::topic_name(&image, at.topic) else { continue };
                let known = lags.entry(GroupLabels { group: id.0.clone(), topic }).or_default();
                *known = known.with(lag);
            }
        }
        show(metrics, lags);
    }

    /// The lag in one partition where `next` is the next offset to consume. Returns `None` unless this broker
    /// leads the partition.
    async fn lag_here(&self, next: Option<Offset>, at: TopicIdPartition, loss: &Loss) -> Option<Lag> {
        let replica = self.parts().partitions.get(at.topic, at.partition).filter(|one| one.is_leader())?;
        let (start, end) = (replica.log_start(), replica.readable_end(Isolation::Uncommitted));
        let next = next.unwrap_or(start);
        let age_ms = age(self, &replica, next.max(start), end).await.ok().flatten();
        Some(Lag::of(next.0, start.0, end.0, age_ms).with_loss(loss, next, start))
    }
}

fn show_transactions(metrics: &GroupMetrics, image: &MetadataImage, now_ms: i64) {
    let mut open = image.transactions.open().filter_map(|(_, one)| one.state.began_ms()).peekable();
    let oldest_ms = open.peek().map_or(0, |began_ms| now_ms.saturating_sub(*began_ms));
    metrics.transaction_seconds.set(seconds(u64::try_from(oldest_ms).unwrap_or(0)));
    metrics.open_transactions.set(i64::try_from(open.count()).unwrap_or(i64::MAX));
}

#[expect(clippy::cast_precision_loss, reason = "a gauge needs no more than 52 bits of precision")]
fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

fn show(metrics: &GroupMetrics, lags: BTreeMap<GroupLabels, Lag>) {
    metrics.lag_messages.clear();
    metrics.lag_seconds.clear();
    metrics.lost_messages.clear();
    let mut lags: Vec<_> = lags.into_iter().collect();
    lags.sort_by_key(|(_, lag)| std::cmp::Reverse((lag.ms, lag.records, lag.lost)));
    let count = |records: u64| i64::try_from(records).unwrap_or(i64::MAX);
    for (labels, lag) in lags.into_iter().take(SERIES_MAX) {
        metrics.lag_seconds.get_or_create(&labels).set(seconds(lag.ms));
        metrics.lag_messages.get_or_create(&labels).set(count(lag.records));
        metrics.lost_messages.get_or_create(&labels).set(count(lag.lost));
    }
}
