//! Queue metrics and health conditions. Each broker reports on the partitions that it leads.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use diagnostics::{Code, HealthCondition};
use engine::metadata::image::MetadataImage;
use engine::runtime::MemoryUse;
use wire::ids::{GroupId, Offset, TopicPartition};
use wire::topic_name::INTERNAL_PREFIX;

use crate::groups::oldest_unread_age_ms;
use crate::metrics::{QueueLabel, QueueMetrics};
use crate::queues::runtime::delayed_record_delivery;
use crate::queues::{LeaderQueueReport, QueueLayer, QueueReportOptions};

/// Maximum number of queues that get metric series. Queues with the oldest unacknowledged records take
/// priority.
const SERIES_MAX: usize = 1_000;
/// Longer than an ordinary isolation and the worker's rest after it.
const MAX_SUSPECT_STALL_MS: i64 = 300_000;
/// A busy queue at its memory limit reads again as soon as some of its jobs have finished.
const MAX_MEMORY_STALL_MS: i64 = 5_000;

impl QueueLayer {
    /// Reports the first queue or schedule that the memory limit has stopped. It names only the topic, because
    /// conditions are redacted by topic.
    pub(crate) fn memory_condition(&self) -> Option<HealthCondition> {
        let cutoff_ms = self.access.now_ms() - MAX_MEMORY_STALL_MS;
        let tasks = self.registry.queue_tasks();
        let stalled = tasks
            .values()
            .find(|task| task.handle.memory_limited_since_ms.load(Ordering::Relaxed) < cutoff_ms)?;
        let (_, topic, _) = stalled.led.first()?;
        let effect = match stalled.queue.id {
            delayed_record_delivery::SCHEDULE_QUEUE_ID => {
                "the broker holds only some delayed records in memory, so the others are not listed and may be late"
            }
            _ => "a queue has stopped reading a partition, so its newer jobs are not tried",
        };
        let (budget, mib) = (&self.registry.memory.budget, |bytes: usize| bytes.div_ceil(1 << 20));
        let message = format!(
            "{effect}: their share of the broker's memory for queues is used up ({} of {} MiB in use)",
            mib(budget.used(MemoryUse::QueueState)),
            mib(budget.limit(MemoryUse::QueueState)),
        );
        Some(HealthCondition::warning(Code::QueueMemoryFull, message).with_topic(topic, None))
    }

    /// Reports the first queue whose crash suspects no worker runs. It names only the topic, because conditions are
    /// redacted by topic.
    pub(crate) fn suspect_condition(&self) -> Option<HealthCondition> {
        let cutoff_ms = self.access.now_ms() - MAX_SUSPECT_STALL_MS;
        let tasks = self.registry.queue_tasks();
        let stalled = tasks.values().find(|task| {
            task.queue.settings.paused.is_none()
                && task.handle.stalled_since_ms.load(Ordering::Relaxed) < cutoff_ms
        })?;
        let (_, topic, _) = stalled.led.first()?;
        let message = "no worker has run the crash suspects of a queue for 5 minutes";
        let condition = HealthCondition::warning(Code::SuspectsWaiting, message);
        Some(condition.with_topic(topic, None))
    }

    /// Updates the queue metrics from the partitions that this broker leads.
    pub(crate) async fn update_queue_metrics(&self, metrics: &QueueMetrics) {
        let queues = self.registry.active_queues();
        let to_gauge = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        let (mut samples, mut ages) = (Vec::new(), BTreeMap::new());
        for queue in queues {
            let report = self.local_queue_report(&queue, &QueueReportOptions::default()).await;
            let statuses = report.partitions.values().map(|(status, _)| status);
            let (backlog, leased) = statuses
                .fold((0, 0), |(backlog, leased), status| (backlog + status.backlog, leased + status.leased));
            if queue.name == GroupId(delayed_record_delivery::SCHEDULE_TOPIC.to_owned()) {
                metrics.scheduled.set(to_gauge(backlog));
            }
            if !queue.name.0.starts_with(INTERNAL_PREFIX) {
                let oldest_ms = self.oldest_age_ms(&report, &mut ages).await;
                samples.push((
                    oldest_ms,
                    queue.name.0.clone(),
                    backlog,
                    leased,
                    report.dead_lettered,
                    report.discarded,
                    report.partitions.values().map(|(status, _)| status.lost).sum::<u64>(),
                ));
            }
        }
        samples.sort_by_key(|(oldest_ms, ..)| std::cmp::Reverse(*oldest_ms));
        metrics.backlog.clear();
        metrics.leased.clear();
        metrics.oldest_age_seconds.clear();
        metrics.dead_lettered.clear();
        metrics.discarded.clear();
        metrics.lost.clear();
        metrics.members.clear();
        if self.groups.coordinator() == Some(self.access.broker_id) {
            for (group, size) in self.registry.share_members().group_sizes().take(SERIES_MAX) {
                metrics
                    .members
                    .get_or_create(&QueueLabel { group: group.clone() })
                    .set(to_gauge(size as u64));
            }
        }
        for (oldest_ms, group, backlog, leased, dead, discarded, lost) in samples.into_iter().take(SERIES_MAX)
        {
            let label = QueueLabel { group };
            #[expect(clippy::cast_precision_loss, reason = "52 bits of precision are enough for a metric")]
            let seconds = oldest_ms as f64 / 1_000.0;
            metrics.oldest_age_seconds.get_or_create(&label).set(seconds);
            metrics.backlog.get_or_create(&label).set(to_gauge(backlog));
            // A queue without known members reports 0.
            drop(metrics.members.get_or_create(&label));
            metrics.leased.get_or_create(&label).set(to_gauge(leased));
            metrics.dead_lettered.get_or_create(&label).set(to_gauge(dead));
            metrics.lost.get_or_create(&label).set(to_gauge(lost));
            metrics.discarded.get_or_create(&label).inner().store(discarded, Ordering::Relaxed);
        }
    }

    /// Age in milliseconds of the oldest unacknowledged record in the reported partitions. `ages` caches
    /// lookups across queues.
    async fn oldest_age_ms(
        &self,
        report: &LeaderQueueReport,
        ages: &mut BTreeMap<(TopicPartition, u64), u64>,
    ) -> u64 {
        let image = self.access.deps().metadata.image();
        let mut oldest = 0;
        for (tp, (status, _)) in report.partitions.iter().filter(|(_, (status, _))| status.backlog > 0) {
            let position = (tp.clone(), status.floor);
            let age_ms = match ages.get(&position) {
                Some(cached) => *cached,
                None => {
                    let age_ms = self.record_age_ms(&image, tp, status.floor).await.unwrap_or_default();
                    ages.insert(position, age_ms);
                    age_ms
                }
            };
            oldest = oldest.max(age_ms);
        }
        oldest
    }

    async fn record_age_ms(&self, image: &MetadataImage, tp: &TopicPartition, offset: u64) -> Option<u64> {
        let replica = self.routing.replica(image, image.topic(&tp.topic)?, tp.partition).ok()?;
        oldest_unread_age_ms(
            &self.groups,
            &replica,
            Offset(offset).max(replica.log_start()),
            replica.last_stable_offset(),
        )
        .await
        .ok()?
    }
}
